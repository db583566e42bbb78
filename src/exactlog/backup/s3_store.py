"""Keeps a backup's objects in an S3 bucket, through obstore."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from obstore.exceptions import AlreadyExistsError, BaseError

from exactlog.backup.errors import BackupUnavailableError
from exactlog.core.model.errors import ConfigError
from exactlog.s3 import S3_HINT, s3_settings

_S3_ERROR: Final = re.compile(r"<Code>(.*?)</Code>\s*<Message>(.*?)</Message>", re.DOTALL)
_REASON_LENGTH_MAX: Final = 400


class S3Store:
    """An `ObjectStore` at `bucket/prefix`. Creating it raises `ConfigError` if the S3 settings are unusable."""

    def __init__(self, path: str) -> None:
        self.url = f"s3://{path}"
        bucket, _, self._prefix = f"{path}/".partition("/")
        settings = s3_settings()
        if not (settings.has_keys or settings.has_role):  # The client would search for a metadata service for minutes.
            raise ConfigError(
                "the environment has no S3 credentials",
                hint="Set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. To use the role of an EC2 "
                "instance, set AWS_EC2_METADATA_DISABLED=false.",
            )
        try:
            self._store = settings.object_store(bucket)
        except (BaseError, OSError, ValueError) as error:
            raise ConfigError(_reason(error), hint=S3_HINT) from error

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
                f"cannot {action} {self.url}/{name}: {_reason(error)}", hint=S3_HINT
            ) from error


def _reason(error: Exception) -> str:
    """Return the server's error if there is one, and otherwise the client's without its debugging details."""
    text = str(error)
    if found := _S3_ERROR.search(text):
        return f"{found[1]}: {found[2]}"
    return " ".join(text.partition("\n\nDebug source")[0].split())[:_REASON_LENGTH_MAX]
