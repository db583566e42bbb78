"""The base class of all exactlog errors, and the errors that `core` raises.

Expected outcomes, such as a conflict or a rejected batch, are returned as values. An exception means a mistake by the
caller, an external failure or a broken invariant.
"""

from typing import ClassVar, Final

from exactlog.core.model.error_code import ErrorCode

HINT_NOTE: Final = "hint: "


class ExactlogError(Exception):
    """The base class of every error that this package raises.

    Attributes:
        code: a stable, machine-readable name in kebab case. The command line prints it in JSON errors.
        retryable: whether a retry may succeed.
        kafka_error: the underlying Kafka error code, if any.
    """

    code: ClassVar[str] = "failed"
    retryable: bool = False
    kafka_error: ErrorCode | None = None
    _hint = ""

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint

    @property
    def hint(self) -> str:
        """Advice on what to do next, or an empty string. It is also the first note, so tracebacks show it."""
        return self._hint

    @hint.setter
    def hint(self, hint: str) -> None:
        if hint == self._hint:
            return
        notes = [note for note in getattr(self, "__notes__", ()) if note != HINT_NOTE + self._hint]
        if hint:
            notes.insert(0, HINT_NOTE + hint)
        self.__notes__ = notes
        self._hint = hint

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle the attributes. By default, Python passes the message to `__init__`, which may need other values."""
        return _without_init, (type(self), self.args), vars(self)


def _without_init(kind: type[ExactlogError], arguments: tuple[object, ...]) -> ExactlogError:
    error = kind.__new__(kind)
    error.args = arguments
    return error


class OutcomeUnknownError(ExactlogError):
    """The base class for a write that may or may not have taken effect. Repeating it blindly may duplicate it."""

    code = "outcome-unknown"


class FencedError(ExactlogError):
    """The base class for a writer that can no longer write, usually because a newer one has taken its place."""

    code = "fenced"


class DataLossError(ExactlogError):
    """The base class for records that were deleted before a reader that needs them had read them."""

    code = "records-lost"


class LogChangedError(ExactlogError):
    """The base class for a log that is not the one that a stored position refers to.

    The log was truncated, restored or repartitioned, or was deleted and created again.
    """

    code = "log-changed"


class KafkaError(ExactlogError):
    """An error with a Kafka error code. In the broker, the API handler converts it to an error response."""

    code = "kafka-error"

    def __init__(self, error_code: ErrorCode, message: str = "", *, hint: str = "") -> None:
        super().__init__(message or error_code.name, hint=hint)
        self.error_code = error_code
        self.kafka_error = error_code
        self.retryable = error_code.is_retriable


class DecodeError(ExactlogError):
    """Malformed bytes: they are truncated, or contain an invalid length or an out-of-range value."""

    code = "malformed"


class RequestLimitError(DecodeError):
    """A request is well formed, but would cause more work than one request may."""


class EncodeError(ExactlogError):
    """A message cannot be encoded in the requested version: a field is unsupported, null or out of range."""

    code = "not-encodable"


class DamageError(ExactlogError):
    """Stored data is corrupt. The message names the partition, the version and the file.

    Attributes:
        needs_backup: whether the remedy for a single broker's directory is its backup.
    """

    code = "damage"

    def __init__(self, message: str, *, hint: str = "", needs_backup: bool = False) -> None:
        super().__init__(message, hint=hint)
        self.needs_backup = needs_backup


class InvariantError(AssertionError):
    """An internal invariant is broken, which is a bug. The affected shard logs the error and stops."""


class DirectoryLockedError(ExactlogError):
    """Another process has locked the data directory."""

    code = "directory-locked"

    def __init__(self, directory: str, *, owner_pid: object = None, owner_host: object = None) -> None:
        who = f"process {owner_pid} on {owner_host}" if owner_pid else "another process"
        super().__init__(
            f"data directory {directory} is in use by {who}",
            hint="stop that process first; each broker needs its own data directory",
        )
        self.owner_pid = owner_pid
        self.owner_host = owner_host


class UnsafeDiskError(ExactlogError):
    """A sync has failed, so the data directory must not be written until its file system is mounted again."""

    code = "sync-failed"


class ConfigError(ExactlogError):
    """The configuration is invalid. The message names the key and where it was set."""

    code = "invalid-config"


class VersionExpiredError(ExactlogError):
    """The requested table version has expired, or the requested time is before the first version."""

    code = "version-expired"

    def __init__(self, table: str, *, oldest: int) -> None:
        super().__init__(
            f"{table}: the requested version has expired; the oldest readable version is {oldest}",
            hint=f"read version {oldest} or later",
        )
        self.oldest = oldest


class VersionUnknownError(ExactlogError):
    """The requested table version does not exist yet."""

    code = "version-unknown"

    def __init__(self, table: str, *, newest: int) -> None:
        super().__init__(f"{table}: the requested version does not exist; the newest version is {newest}")
        self.newest = newest


class AmbiguousTimeError(ExactlogError):
    """The state at the requested time is unknown, because the writer's clock was wrong around that time."""

    code = "usage"


class OffsetOutOfRangeError(ExactlogError):
    """The requested offsets were deleted from the table.

    Attributes:
        oldest: the first remaining offset.
        oldest_version: the oldest version that contains no deleted offsets and so can be read in full. None if the
            caller requested offsets instead of a version.
    """

    code = "offset-out-of-range"
    kafka_error = ErrorCode.OFFSET_OUT_OF_RANGE

    def __init__(self, table: str, *, oldest: int, oldest_version: int | None = None) -> None:
        super().__init__(
            f"{table}: the requested offsets were deleted; the first remaining offset is {oldest}"
            + ("" if oldest_version is None else f", and the oldest readable version is {oldest_version}"),
            hint="" if oldest_version is None else f"read version {oldest_version} or later, or from offset {oldest}",
        )
        self.oldest = oldest
        self.oldest_version = oldest_version


class UnavailableError(ExactlogError):
    """The broker is unreachable, did not respond in time, or returned retriable errors until the timeout."""

    code = "unavailable"
    retryable = True


class NotFoundError(ExactlogError):
    """The named resource does not exist."""

    code = "not-found"

    def __init__(self, message: str, *, kafka_error: ErrorCode | None = None, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.kafka_error = kafka_error


class UnsupportedError(ExactlogError):
    """The broker does not support the request, or supports no version of it that this client knows."""

    code = "unsupported"
    kafka_error = ErrorCode.UNSUPPORTED_VERSION
