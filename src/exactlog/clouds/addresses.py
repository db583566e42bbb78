"""Parses the addresses of local files and of objects, and finds the settings of an object's cloud."""

import re
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import unquote

from exactlog.clouds.azure import azure_settings
from exactlog.clouds.gcs import gcs_settings
from exactlog.clouds.s3 import s3_settings
from exactlog.clouds.settings import StoreSettings
from exactlog.core.model.errors import ConfigError

_S3: Final = ("s3", "s3a")
_GOOGLE: Final = ("gs",)
_AZURE: Final = ("abfss", "abfs", "az")
_URL: Final = re.compile(r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*):(?P<rest>/.*)", re.DOTALL)
_FORMS: Final = (
    "Give a path, file:///ABSOLUTE/PATH, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or "
    "abfss://CONTAINER@ACCOUNT.dfs.core.windows.net/PREFIX. Keys belong in environment variables."
)


class BucketAddress(NamedTuple):
    """An object or a prefix. `path` is `bucket/key`, and `host` is what follows the @ of an Azure URL."""

    scheme: str
    path: str
    host: str = ""

    def settings(self) -> StoreSettings:
        """Read the cloud's environment variables. Raises `ConfigError`."""
        if self.scheme in _AZURE:
            return azure_settings(self.host)
        return gcs_settings() if self.scheme in _GOOGLE else s3_settings()


def parse_address(text: str) -> Path | BucketAddress:
    """Return the absolute path of a local address, or the parts of a bucket URL. Raises `ConfigError`.

    An error does not repeat the address, which may contain a secret.
    """
    if not text.strip() or "\0" in text:
        raise ConfigError("the address is empty or has a NUL character", hint=_FORMS)
    url = _URL.fullmatch(text)
    if url is None:
        return Path(text).expanduser().absolute()
    if url["scheme"].lower() == "file":
        path = re.fullmatch(r"(?://(?:localhost)?(?=/)|(?!//))(.*)", url["rest"], re.DOTALL)
        if path is None:
            raise ConfigError("a file URL needs three slashes, and cannot name a host", hint=_FORMS)
        return Path(unquote(path[1]))
    if not is_bucket_url(text):
        raise ConfigError(f"the scheme {url['scheme']} is not supported", hint=_FORMS)
    scheme = url["scheme"].lower()
    bucket, *names = url["rest"].removeprefix("//").rstrip("/").split("/")
    host = ""
    if scheme in _AZURE:
        bucket, _, host = bucket.partition("@")
    if not re.fullmatch(r"[A-Za-z0-9._-]+", bucket) or {"", ".", ".."} & {bucket, *names}:
        raise ConfigError("the URL needs two slashes, a bucket's name, and no empty, . or .. segment", hint=_FORMS)
    if re.search(r"[?&]sig=", text) and scheme in _AZURE:
        raise ConfigError("the URL has a shared access signature", hint="Put it in AZURE_STORAGE_SAS_TOKEN.")
    if re.search(r"(?i)[?&](x-amz-|x-goog-)?signature=", text):
        raise ConfigError("the URL has a signature", hint=_FORMS)
    return BucketAddress(scheme, "/".join((bucket, *names)), host.lower())


def is_bucket_url(text: str) -> bool:
    scheme, separator, _ = text.lower().partition(":/")
    return bool(separator) and scheme in (*_S3, *_GOOGLE, *_AZURE)
