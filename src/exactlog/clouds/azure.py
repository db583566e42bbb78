"""The settings of Azure Blob Storage and Data Lake Storage, from the address and the `AZURE_*` variables."""

import re
from functools import lru_cache
from os import environ
from typing import TYPE_CHECKING, Any, ClassVar, Final
from urllib.parse import urlsplit

from msgspec import Struct

from exactlog.clouds.settings import (
    ATTEMPTS_DEFAULT,
    Timeouts,
    delta_retries,
    is_plain_http,
    obstore_arguments,
)
from exactlog.core.model.errors import ConfigError
from exactlog.secret_text import note_secrets

if TYPE_CHECKING:
    from obstore.store import AzureStore
    from pyarrow.fs import FileSystem

_PUBLIC_CLOUD: Final = "core.windows.net"
_HOST: Final = re.compile(r"(?P<account>[a-z0-9]+)(?:\.(?:dfs|blob)\.core\.windows\.net)?")
_IDENTITY_VARIABLES: Final = ("AZURE_CLIENT_ID", "AZURE_CREDENTIAL_TYPE", "AZURE_USE_AZURE_CLI", "IDENTITY_ENDPOINT")


class AzureSettings(Struct, frozen=True, kw_only=True):
    """The `StoreSettings` of one storage account.

    Attributes:
        endpoint: the URL of its Blob service. That of an emulator has the account as its path.
        has_identity: whether the variables name a login that each library finds itself.
        has_other_identity: whether that login is not a managed identity, even if it has a `client_id`.
    """

    hint: ClassVar[str] = "Check that the container exists, the storage account, and the login in AZURE_* variables."
    lists_directories: ClassVar[bool] = True

    account: str
    endpoint: str
    account_key: str | None = None
    sas_token: str | None = None
    tenant_id: str | None = None
    client_id: str | None = None
    client_secret: str | None = None
    has_identity: bool = False
    has_other_identity: bool = False
    attempts_max: int = ATTEMPTS_DEFAULT

    def __repr__(self) -> str:
        return f"AzureSettings(endpoint={self.endpoint!r})"

    @property
    def deletes_in_bulk(self) -> bool:
        return bool(self.login() or self.has_identity)

    def url(self, path: str) -> str:
        """Use the long form, because Iceberg stores it and Java's readers know no other."""
        container, slash, key = path.partition("/")
        return f"abfss://{container}@{self.account}.dfs.{_PUBLIC_CLOUD}{slash}{key}"

    def require_credentials(self) -> None:
        if not (self.login() or self.has_identity):
            raise ConfigError(
                "the environment has no Azure credentials",
                hint="Set AZURE_STORAGE_CONNECTION_STRING, AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN. To use the "
                "identity of a virtual machine, set AZURE_CREDENTIAL_TYPE=managed_identity.",
            )

    def arrow_filesystem(self) -> "FileSystem":
        return _arrow_filesystem(self)

    def delta_options(self) -> dict[str, str]:
        allow_http = str(is_plain_http(self.endpoint)).lower()
        return self._rust_config() | delta_retries(self.attempts_max) | {"allow_http": allow_http}

    def object_store(
        self, bucket: str, *, attempts_max: int | None = None, timeouts: Timeouts | None = None
    ) -> "AzureStore":
        from obstore.store import AzureStore  # noqa: PLC0415  optional dependency

        config: Any = self._rust_config()
        arguments = obstore_arguments(self.endpoint, attempts_max or self.attempts_max, timeouts)
        return AzureStore(bucket, config=config, **arguments)

    def login(self) -> dict[str, str]:
        """Return one kind of credentials, under the names that all three libraries take."""
        note_secrets(self.account_key, self.client_secret)
        if self.account_key:
            return {"account_key": self.account_key}
        if self.sas_token:
            return {"sas_token": f"?{self.sas_token.removeprefix('?')}"}  # Arrow appends it to the URL as it is.
        if self.tenant_id and self.client_id and self.client_secret:
            return {"tenant_id": self.tenant_id, "client_id": self.client_id, "client_secret": self.client_secret}
        if self.client_id and not self.has_other_identity:
            return {"client_id": self.client_id}  # A user-assigned identity. Arrow does not read the variable.
        return {}

    def _rust_config(self) -> dict[str, str]:
        """Return the settings of Rust's object_store, on which obstore and delta-rs are built."""
        config = {"account_name": self.account, "azure_storage_endpoint": self.endpoint, **self.login()}
        if urlsplit(self.endpoint).path:
            # Azurite cannot start a listing at a name. The library allows for that only in its emulator mode, in which
            # it takes the address from this variable alone.
            environ["AZURITE_BLOB_STORAGE_URL"] = self.endpoint.removesuffix(f"/{self.account}")
            config["use_emulator"] = "true"
        return config


def azure_settings(host: str = "") -> AzureSettings:
    """Read the variables. `host` is the part of the address that names the account, if any. Raises `ConfigError`."""
    stated = _connection_string()
    configured = stated.get("accountname") or _variable("ACCOUNT_NAME", "ACCOUNT")
    endpoint = stated.get("blobendpoint") or _variable("ENDPOINT", "SERVICE_ENDPOINT")
    if endpoint and not configured:
        parts = urlsplit(endpoint)
        configured = parts.path.strip("/") or parts.netloc.partition(".")[0]
    account = _account(host or configured)
    key = stated.get("accountkey") if stated else _variable("ACCOUNT_KEY", "ACCESS_KEY", "KEY")
    token = stated.get("sharedaccesssignature") if stated else _variable("SAS_TOKEN", "SAS_KEY")
    if configured not in {None, account} and (key or token or endpoint):
        raise ConfigError(
            f"the address names the storage account {account}, but the AZURE_STORAGE_* variables are for another",
            hint="Correct the address or the variables.",
        )
    if key and not re.fullmatch(r"[A-Za-z0-9+/]+={0,2}", key):
        raise ConfigError("the key of the Azure storage account is not base64", hint="Copy it again, without quotes.")
    endpoint = (endpoint or f"https://{account}.blob.{stated.get('endpointsuffix', _PUBLIC_CLOUD)}").rstrip("/")
    if not re.fullmatch(rf"https?://({account}\.[^\s/?@]+|[^\s/?@]+/{account})", endpoint):
        raise ConfigError(f"the Azure endpoint must be https://{account}.DOMAIN, or http://HOST:PORT/{account}")
    return AzureSettings(
        account=account,
        endpoint=endpoint,
        account_key=key,
        sas_token=token,
        tenant_id=environ.get("AZURE_TENANT_ID") or _variable("TENANT_ID"),
        client_id=environ.get("AZURE_CLIENT_ID") or _variable("CLIENT_ID"),
        client_secret=environ.get("AZURE_CLIENT_SECRET") or _variable("CLIENT_SECRET"),
        has_identity=any(map(environ.get, _IDENTITY_VARIABLES)),
        has_other_identity=_has_other_identity(),
    )


def _has_other_identity() -> bool:
    """Return whether the variables select a workload identity, a certificate or `az login`."""
    if (kind := environ.get("AZURE_CREDENTIAL_TYPE") or "auto") != "auto":
        return kind != "managed_identity"
    uses_cli = environ.get("AZURE_USE_AZURE_CLI", "").lower() in {"1", "true", "on", "yes", "y"}
    return uses_cli or any(map(environ.get, ("AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_CERTIFICATE_PATH")))


def _account(host: str | None) -> str:
    named = _HOST.fullmatch(host or "")
    if named is None:
        raise ConfigError(
            "the name of the Azure storage account is missing or malformed",
            hint=f"Write abfss://CONTAINER@ACCOUNT.dfs.{_PUBLIC_CLOUD}/PREFIX, or set AZURE_STORAGE_ACCOUNT.",
        )
    return named["account"]


def _variable(*names: str) -> str | None:
    """Return the first of these `AZURE_STORAGE_*` variables that is not empty."""
    return next(filter(None, (environ.get(f"AZURE_STORAGE_{name}", "").strip() for name in names)), None)


def _connection_string() -> dict[str, str]:
    """Return the parts of the connection string, by their names in lower case."""
    pairs = (part.partition("=") for part in (_variable("CONNECTION_STRING") or "").split(";") if part.strip())
    parts = {name.strip().lower(): value.strip() for name, _, value in pairs}
    if parts and not parts.keys() & {"accountname", "blobendpoint"}:
        raise ConfigError(
            "AZURE_STORAGE_CONNECTION_STRING has neither an AccountName nor a BlobEndpoint",
            hint="Quote the whole string in the shell. For Azurite, give its full connection string.",
        )
    return parts


@lru_cache(maxsize=8)
def _arrow_filesystem(azure: AzureSettings) -> "FileSystem":
    from pyarrow.fs import AzureFileSystem  # noqa: PLC0415  optional dependency

    url = urlsplit(azure.endpoint)
    # Arrow puts the account before an authority that starts with a dot, and after any other.
    authority = url.netloc if url.path else url.netloc.removeprefix(azure.account)
    return AzureFileSystem(
        azure.account,
        blob_storage_scheme=url.scheme,
        blob_storage_authority=authority,
        dfs_storage_scheme=url.scheme,
        dfs_storage_authority=authority.replace(".blob.", ".dfs.", 1),
        **azure.login(),
    )
