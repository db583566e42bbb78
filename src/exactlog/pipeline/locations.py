"""The addresses that jobs read from and write to: local paths, and prefixes of S3 buckets.

The driver resolves an address and its `AWS_*` variables once, and sends the result to the tasks. Workers therefore need
no S3 settings of their own.
"""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote, urlsplit

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.errors import InvalidOptionError

if TYPE_CHECKING:
    from pyarrow.fs import FileInfo, FileSystem

_SCHEME: Final = re.compile(r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*):(?P<rest>/.*)", re.DOTALL)
_BUCKET: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]+")
_REGION_DEFAULT: Final = "us-east-1"
_S3_HINT: Final = (
    "Check that the bucket exists, and the variables AWS_ENDPOINT_URL, AWS_REGION, AWS_ACCESS_KEY_ID and "
    "AWS_SECRET_ACCESS_KEY."
)


class StorageError(ExactlogError):
    """A file or an object could not be read or written."""

    code = "storage-failed"


class S3Settings(Struct, frozen=True):
    """How to reach a bucket. Without keys, each machine uses the default credentials of the AWS libraries."""

    endpoint: str | None = None
    region: str = _REGION_DEFAULT
    access_key: str | None = None
    secret_key: str | None = None
    session_token: str | None = None

    def __repr__(self) -> str:
        return f"S3Settings(endpoint={self.endpoint!r}, region={self.region!r})"


class Location(Struct, frozen=True):
    """A file or a directory, on a local disk or in a bucket.

    Attributes:
        path: its name in `filesystem()`: an absolute path, or `bucket/key`.
        s3: the bucket's settings, or None for a local path.
    """

    path: str
    s3: S3Settings | None = None

    def __str__(self) -> str:
        return self.url

    @property
    def is_local(self) -> bool:
        return self.s3 is None

    @property
    def url(self) -> str:
        """Return the absolute path, or `s3://bucket/key`."""
        return self.path if self.is_local else f"s3://{self.path}"

    @property
    def name(self) -> str:
        return self.path.rpartition("/")[2]

    def child(self, name: str) -> "Location":
        return replace(self, path=f"{self.path.rstrip('/')}/{name}")

    def filesystem(self) -> "FileSystem":
        return _filesystem(self.s3)

    def info(self) -> "FileInfo":
        """Return the type, size and time of the file. A missing file has the type `NotFound`."""
        with self.errors("read"):
            return self.filesystem().get_file_info(self.path)

    def require_bucket(self) -> None:
        """Raise `StorageError` if the bucket is missing. This needs only the right to list the location."""
        from pyarrow.fs import FileSelector  # noqa: PLC0415  optional dependency

        try:
            self.filesystem().get_file_info(FileSelector(self.path))
        except OSError as error:
            if "NO_SUCH_BUCKET" in str(error):
                raise StorageError(f"the bucket of {self} does not exist", hint=_S3_HINT) from error

    def list_files(self, *, recursive: bool = True) -> "list[FileInfo]":
        """List the files in the directory, sorted by path. A missing directory has none."""
        return [each for each in self.list_entries(recursive=recursive) if each.is_file]

    def list_entries(self, *, recursive: bool = False) -> "list[FileInfo]":
        """List the files and directories in the directory, sorted by path. A missing directory has none."""
        from pyarrow.fs import FileSelector  # noqa: PLC0415  optional dependency

        with self.errors("list"):
            found = self.filesystem().get_file_info(FileSelector(self.path, allow_not_found=True, recursive=recursive))
        return sorted(found, key=lambda each: each.path)

    def read(self) -> bytes | None:
        """Return the contents of the file, or None if it is missing."""
        with self.errors("read"):
            try:
                with self.filesystem().open_input_file(self.path) as file:
                    return bytes(file.read())
            except FileNotFoundError:
                return None

    def delete(self) -> None:
        """Delete the file, unless it is missing."""
        with self.errors("delete"):
            try:
                self.filesystem().delete_file(self.path)
            except FileNotFoundError:
                return

    @contextmanager
    def errors(self, action: str) -> Iterator[None]:
        """Turn an `OSError` into a `StorageError` that says "cannot <action> <address>"."""
        try:
            yield
        except OSError as error:
            reason = str(error).partition("\n")[0]
            raise StorageError(f"cannot {action} {self}: {reason}", hint="" if self.is_local else _S3_HINT) from error


def parse_location(address: str | Path, *, what: str = "address") -> Location:
    """Resolve a path, a `file:` URL, or an `s3://` or `s3a://` URL. This reads nothing.

    Args:
        address: the user's text.
        what: the name of the argument, for errors.

    Raises:
        InvalidOptionError: the address is empty or malformed, or has another scheme.
    """
    text = str(address)
    if not text:
        raise InvalidOptionError(f"the {what} is empty", hint="Give a path or s3://BUCKET/PREFIX.")
    match = _SCHEME.fullmatch(text)
    if match is None:
        return Location(str(Path(text).expanduser().absolute()))
    scheme, rest = match["scheme"].lower(), match["rest"]
    if scheme == "file":
        host, _, path = rest[2:].partition("/") if rest.startswith("//") else ("", "", rest[1:])
        if host not in {"", "localhost"}:
            raise InvalidOptionError(
                f"the {what} {text!r} names the host {host}", hint="Write file:///ABSOLUTE/PATH, or only the path."
            )
        return Location(str(Path(f"/{unquote(path)}")))
    if scheme not in {"s3", "s3a"}:
        raise InvalidOptionError(
            f"the {what} {text!r} has the scheme {scheme}, which is not supported",
            hint="Give s3://BUCKET/PREFIX, or a path on a file system that all machines have mounted.",
        )
    bucket, *names = rest.removeprefix("//").rstrip("/").split("/")
    if not _BUCKET.fullmatch(bucket) or {"", ".", ".."} & set(names):
        raise InvalidOptionError(
            f"the {what} is not a valid S3 address: it needs a bucket's name, and no empty, . or .. segment",
            hint="Write s3://BUCKET/PREFIX as a string, not as a Path. Keys belong in the AWS_* variables.",
        )
    return Location("/".join((bucket, *names)), s3_settings(os.environ))


def s3_settings(variables: Mapping[str, str]) -> S3Settings:
    """Read the usual `AWS_*` variables. Raises `InvalidOptionError`."""
    endpoint = variables.get("AWS_ENDPOINT_URL_S3") or variables.get("AWS_ENDPOINT_URL") or None
    if endpoint is not None and urlsplit(endpoint).scheme not in {"http", "https"}:
        raise InvalidOptionError(f"AWS_ENDPOINT_URL must start with http:// or https://, unlike {endpoint!r}")
    access_key, secret_key = variables.get("AWS_ACCESS_KEY_ID") or None, variables.get("AWS_SECRET_ACCESS_KEY") or None
    if (access_key is None) != (secret_key is None):
        raise InvalidOptionError("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set", hint="Set both.")
    return S3Settings(
        endpoint=endpoint and endpoint.rstrip("/"),
        region=variables.get("AWS_REGION") or variables.get("AWS_DEFAULT_REGION") or _REGION_DEFAULT,
        access_key=access_key,
        secret_key=secret_key,
        session_token=(variables.get("AWS_SESSION_TOKEN") or None) if access_key else None,
    )


@lru_cache(maxsize=8)
def _filesystem(s3: S3Settings | None) -> "FileSystem":
    from pyarrow import fs  # noqa: PLC0415  optional dependency

    if s3 is None:
        return fs.LocalFileSystem()
    return fs.S3FileSystem(
        access_key=s3.access_key,
        secret_key=s3.secret_key,
        session_token=s3.session_token,
        region=s3.region,
        endpoint_override=s3.endpoint,
        allow_delayed_open=True,  # A small file then takes one request, and a failed write leaves no partial upload.
        request_timeout=60,
    )
