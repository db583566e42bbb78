"""Keeps a backup's objects in a bucket of any cloud, through obstore."""

import logging
import random
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from time import sleep
from typing import Final, TypeVar

from obstore.exceptions import AlreadyExistsError, BaseError

from exactlog.backup.errors import BackupUnavailableError, MissingBucketError
from exactlog.backup.object_store import PAGE
from exactlog.clouds.addresses import BucketAddress
from exactlog.core.model.backoff import Backoff
from exactlog.core.model.errors import ConfigError
from exactlog.secret_text import safe_cause, without_secrets

_logger = logging.getLogger(__name__)

T = TypeVar("T")

_BACKOFF_S: Final = Backoff(first=0.25, longest=10.0)
_ATTEMPTS_BEFORE_WARNING: Final = 3
_ATTEMPTS_BEFORE_CONTACT: Final = 6
"""A server that has never accepted a connection is probably the wrong one, so that error comes sooner."""

# obstore has no attributes for these facts, so they are read from its messages.
_SERVER_ERROR: Final = re.compile(r"<Code>(.*?)</Code>\s*<Message>(.*?)</Message>", re.DOTALL)
_TRANSIENT: Final = re.compile(
    r"status code: (408|409|429|5(?!01)\d\d)|HTTP error|RequestTimeout|SlowDown|InternalError"
)
_PAST_THE_END: Final = re.compile(r"InvalidRange|status code: 416")
_CERTIFICATE_ERROR: Final = re.compile(r"InvalidCertificate\(\s*(\w+)")
_SYSTEM_ERROR: Final = re.compile(r'(?:message|error): "(.+)"|(TimedOut)')
_REASON_LENGTH_MAX: Final = 400


class BucketStore:
    """An `ObjectStore` at `bucket/prefix`. Creating it raises `ConfigError` if its settings are unusable."""

    def __init__(self, address: BucketAddress) -> None:
        settings = address.settings()
        settings.require_credentials()
        self.url = settings.url(address.path)
        bucket, _, self._prefix = f"{address.path}/".partition("/")
        self._hint = settings.hint
        self._attempts_max = settings.attempts_max
        self._has_contact = False
        try:
            self._store = settings.object_store(bucket, attempts_max=1)
        except (BaseError, OSError, ValueError) as error:
            raise ConfigError(_reason(error), hint=self._hint) from safe_cause(error)

    def create(self, name: str, content: bytes) -> bool:
        def put() -> bool:
            try:
                self._store.put(self._prefix + name, content, mode="create", use_multipart=False)
            except AlreadyExistsError as error:
                # obstore also raises this for a 409, with which S3 rejects a write that may be repeated.
                if "status code: 409" in str(error) and not self.exists(name):
                    raise
                return False
            return True

        return self._retry("write", name, put)

    def read(self, name: str, span: range | None = None) -> bytes | None:
        def get() -> bytes | None:
            try:
                if span is None:
                    return bytes(self._store.get(self._prefix + name).bytes())
                return bytes(self._store.get_range(self._prefix + name, start=span.start, end=span.stop))
            except FileNotFoundError:
                return None
            except BaseError as error:
                if not _PAST_THE_END.search(str(error)):
                    raise
                return b""

        return self._retry("read", name, get)

    def exists(self, name: str) -> bool:
        return self.read(name, range(1)) is not None  # The response to a HEAD would not say why it failed.

    def sizes(self, folder: str, after: str = "", limit: int | None = None) -> dict[str, int]:
        return self._retry("list", folder, lambda: self._list(f"{self._prefix}{folder}/", after, limit))

    def is_empty(self) -> bool:
        names = self._retry("list", "", lambda: self._list(self._prefix, "", 2))
        # Some tools represent a folder as an empty object with its name.
        return names.keys() <= {self._prefix.removesuffix("/")}

    def delete(self, names: Sequence[str]) -> None:
        if names:
            self._retry("delete from", "", lambda: self._delete([self._prefix + name for name in names]))

    def _delete(self, keys: Sequence[str]) -> None:
        try:
            self._store.delete(keys)
        except FileNotFoundError:  # Unlike S3, Azure and Google report a missing object, which ends the whole call.
            for key in keys:
                with suppress(FileNotFoundError):
                    self._store.delete(key)

    def _list(self, prefix: str, after: str, limit: int | None) -> dict[str, int]:
        found: list[tuple[str, int]] = []
        for page in self._store.list(prefix or None, offset=prefix + after if after else None, chunk_size=PAGE):
            found += [(each["path"].removeprefix(prefix), each["size"]) for each in page]
            if limit is not None and len(found) >= limit and found == sorted(found):  # S3 Express lists in no order.
                break
        return dict(sorted(found)[:limit])

    def _retry(self, action: str, name: str, request: Callable[[], T]) -> T:
        """Repeat a request after transient errors. obstore would repeat neither a 409 nor an interrupted write."""
        attempts = 0
        while True:
            attempts += 1
            try:
                result = request()
            except (BaseError, OSError, ValueError) as error:
                problem = f"cannot {action} {self.url}/{name}: {_reason(error)}"
                if _reason(error).startswith(("NoSuchBucket:", "ContainerNotFound:")):
                    raise MissingBucketError(problem, hint=self._hint) from safe_cause(error)
                if attempts >= self._attempts_for(str(error)):
                    raise BackupUnavailableError(problem, hint=self._hint) from safe_cause(error)
                if attempts == _ATTEMPTS_BEFORE_WARNING:
                    _logger.warning("%s; trying again", problem)
            else:
                self._has_contact = True
                return result
            sleep(_BACKOFF_S.pause_after(attempts) * random.uniform(1, 1.5))  # noqa: S311  jitter

    def _attempts_for(self, error: str) -> int:
        if _CERTIFICATE_ERROR.search(error) or not _TRANSIENT.search(error):
            return 1
        if "kind: Connect" in error and not self._has_contact:
            return min(self._attempts_max, _ATTEMPTS_BEFORE_CONTACT)
        return self._attempts_max


def _reason(error: Exception) -> str:
    """Return the server's error if there is one, and otherwise the client's with its innermost cause."""
    text, _, details = without_secrets(str(error)).partition("\n\nDebug source")
    if found := _SERVER_ERROR.search(text):
        return f"{found[1]}: {' '.join(found[2].split())}"
    if found := _CERTIFICATE_ERROR.search(details):
        return f"the server's certificate is not trusted ({found[1]}); AWS_CA_BUNDLE can name a private authority"
    reason = " ".join(text.split())[:_REASON_LENGTH_MAX]
    if found := _SYSTEM_ERROR.search(details):
        return f"{reason}: {found[1] or found[2]}"
    return reason
