"""Errors of the command line."""

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError


class InvalidUsageError(ExactlogError):
    """The arguments or the input are invalid."""

    code = "usage"


class NotAvailableError(ExactlogError):
    """The requested feature is not supported."""

    code = "not-available"


class OperatingSystemError(ExactlogError):
    """An operating system call failed, for example because permission was denied or the disk is full."""

    code = "os-error"


class InternalError(ExactlogError):
    """The command failed in a way that it does not expect."""

    code = "internal-error"


class ProgramError(ExactlogError):
    """The user's own code has raised an exception, whose traceback is in the log."""

    code = "program-failed"


class VersionConflictError(ExactlogError):
    """The partition is not at the expected delta version. Nothing was appended."""

    code = "version-conflict"
    kafka_error = ErrorCode.INVALID_UPDATE_VERSION


class PayloadDiffersError(ExactlogError):
    """The idempotency key was already used with different records. Nothing was appended."""

    code = "payload-differs"


class PartlyDoneError(ExactlogError):
    """The command partly succeeded. The hint, the Kafka error and `retryable` come from the cause."""

    code = "partly-done"

    def __init__(self, message: str, cause: ExactlogError) -> None:
        super().__init__(message, hint=cause.hint)
        self.retryable = cause.retryable
        self.kafka_error = cause.kafka_error


class SchemaIncompatibleError(ExactlogError):
    """A subject's compatibility level rejects the schema. Nothing was registered."""

    code = "schema-incompatible"


class RegistryDeniedError(ExactlogError):
    """A schema registry rejected the login, or the user lacks a permission."""

    code = "not-allowed"
