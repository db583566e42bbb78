"""Keeps a backup's objects in an S3 bucket, through obstore."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Final

import obstore.store
from obstore.exceptions import AlreadyExistsError, BaseError

from exactlog.backup.errors import BackupUnavailableError, BackupUrlError

_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_CREDENTIAL_VARIABLES: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)
_REQUEST_TIMEOUT: Final = timedelta(seconds=60)
_CONNECT_TIMEOUT: Final = timedelta(seconds=5)
_RETRY_TIMEOUT: Final = timedelta(seconds=15)
_RETRIES_MAX: Final = 4
_S3_ERROR: Final = re.compile(r"<Code>(.*?)</Code>\s*<Message>(.*?)</Message>", re.DOTALL)
_REASON_LENGTH_MAX: Final = 400


class S3Store:
    """An `ObjectStore` below a prefix of a bucket. The `AWS_*` environment variables say how to reach it.

    Raises:
        BackupUrlError: the variables name no credentials, or are invalid.
    """

    def __init__(self, bucket: str, prefix: str) -> None:
        self.url = f"s3://{bucket}/{prefix}".removesuffix("/")
        self._prefix = f"{prefix}/" if prefix else ""
        _require_credentials(self.url, os.environ)
        endpoint = next((os.environ[name] for name in _ENDPOINT_VARIABLES if os.environ.get(name)), "")
        if endpoint and not re.fullmatch(r"https?://[^\s/]+(/\S*)?", endpoint):
            raise BackupUrlError(
                f"cannot use {self.url}: the endpoint {endpoint!r} is not an HTTP URL",
                hint="Set AWS_ENDPOINT_URL to a URL such as http://127.0.0.1:9000.",
            )
        try:
            self._store = obstore.store.S3Store(
                bucket,
                config={"endpoint": endpoint} if endpoint else None,
                client_options={
                    "allow_http": endpoint.startswith("http://"),
                    "timeout": _REQUEST_TIMEOUT,
                    "connect_timeout": _CONNECT_TIMEOUT,
                },
                retry_config={"max_retries": _RETRIES_MAX, "retry_timeout": _RETRY_TIMEOUT},
            )
        except (BaseError, ValueError) as error:
            raise BackupUrlError(
                f"cannot use {self.url}: {_reason(error)}", hint="Check the AWS_* environment variables."
            ) from error

    def create(self, name: str, content: bytes) -> bool:
        with self._reporting("write", name), suppress(AlreadyExistsError):
            self._store.put(self._prefix + name, content, mode="create", use_multipart=False)
            return True
        return False

    def read(self, name: str, span: range | None = None) -> bytes | None:
        key = self._prefix + name
        with self._reporting("read", name), suppress(FileNotFoundError):
            if span is None:
                return bytes(self._store.get(key).bytes())
            try:
                return bytes(self._store.get_range(key, start=span.start, end=span.stop))
            except BaseError as error:
                if "InvalidRange" not in str(error):
                    raise
                return b""
        return None

    def exists(self, name: str) -> bool:
        with self._reporting("read", name), suppress(FileNotFoundError):
            self._store.head(self._prefix + name)
            return True
        return False

    def sizes(self, folder: str) -> dict[str, int]:
        prefix = f"{self._prefix}{folder}/"
        with self._reporting("list", folder):
            pages = self._store.list(prefix, chunk_size=1_000)
            return {found["path"].rpartition("/")[2]: found["size"] for page in pages for found in page}

    def is_empty(self) -> bool:
        with self._reporting("list", ""):
            # Some tools represent a folder as an empty object with its name.
            folder = self._prefix.removesuffix("/")
            return all(found["path"] == folder for page in self._store.list(self._prefix or None) for found in page)

    def delete(self, names: Sequence[str]) -> None:
        if names:
            with self._reporting("delete from", ""):
                self._store.delete([self._prefix + name for name in names])

    @contextmanager
    def _reporting(self, action: str, name: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise BackupUnavailableError(
                f"cannot {action} {self.url}/{name}: {_reason(error)}",
                hint="Check that the bucket exists and is reachable, and the AWS_* environment variables.",
            ) from error


def _require_credentials(url: str, environment: Mapping[str, str]) -> None:
    """Fail early without credentials, because the client would spend minutes looking for a metadata service."""
    uses_instance_role = environment.get("AWS_EC2_METADATA_DISABLED", "").lower() == "false"
    if not uses_instance_role and not any(environment.get(name) for name in _CREDENTIAL_VARIABLES):
        raise BackupUrlError(
            f"cannot use {url}: the environment has no S3 credentials",
            hint="Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. To use the role of an EC2 instance, set "
            "AWS_EC2_METADATA_DISABLED=false.",
        )


def _reason(error: Exception) -> str:
    """Return the server's error if there is one, and otherwise the client's without its debugging details."""
    text = str(error)
    if found := _S3_ERROR.search(text):
        return f"{found[1]}: {found[2]}"
    return " ".join(text.partition("\n\nDebug source")[0].split())[:_REASON_LENGTH_MAX]
