"""Transaction errors, classified by what the caller should do next.

Each error has `kafka_error` (the broker's code, if any), `retryable` (whether a new block may succeed),
`hint` (the next step), and the client library's error as `__cause__`.
"""

from exactlog.core.model import errors
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError


class TransactionError(ExactlogError):
    """The base class for failures of the transaction itself. Errors of the block's code pass unchanged."""

    code = "transaction-failed"

    def __init__(self, message: str, *, kafka_error: ErrorCode | None = None, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.kafka_error = kafka_error


class MissingInputError(errors.ConfigError):
    """An input topic of a run with `follow=False` does not exist. Another worker's output may yet create it."""


class RetriableError(TransactionError):
    """A transient failure, such as a timeout. Nothing was committed, and the consumer was rewound."""

    code = "transaction-retriable"
    retryable = True


class AbortableError(TransactionError):
    """The transaction could not commit and was aborted. The producer remains usable.

    Attributes:
        retryable: False if the same records would be rejected again, for example because one is too large.
    """

    code = "transaction-aborted"
    retryable = True

    def __init__(self, message: str, *, kafka_error: ErrorCode | None = None, hint: str = "") -> None:
        super().__init__(message, kafka_error=kafka_error, hint=hint)
        self.retryable = kafka_error not in _PERMANENT


class RebalancedError(AbortableError):
    """The consumer's assignment changed, or the block's records are stale. Discard them and continue reading."""

    code = "group-rebalanced"


class FatalError(TransactionError):
    """The producer is unusable. Create a new one with the same transactional id."""

    code = "producer-unusable"


class FencedError(FatalError, errors.FencedError):
    """A newer producer has the transactional id, or the coordinator aborted the transaction after its timeout.

    After a takeover this process should stop, because it is the zombie that fencing protects against.
    """

    code = "producer-fenced"
    kafka_error = ErrorCode.PRODUCER_FENCED


class OutcomeUnknownError(FatalError, errors.OutcomeUnknownError):
    """The commit got no response. The transaction is atomic, but may be committed or aborted.

    The consumer was not rewound. A new producer with the same transactional id completes the transaction when it
    initializes. The group's committed offsets then show the outcome.
    """

    code = "commit-outcome-unknown"


class InputLostError(TransactionError, errors.DataLossError):
    """A block's consumer has skipped input, which was deleted or which auto-commit has passed. The block aborted.

    New clients would skip that input too, so stop the program and follow the hint.
    """

    code = "records-lost"


class RecordFailedError(ExactlogError):
    """A `Processor` stopped at a record that kept failing. The records before it are committed.

    `__cause__` is the handler's exception, or the rejection of its output.

    Attributes:
        topic: the record's topic.
        partition: its partition.
        offset: its offset.
    """

    code = "record-failed"

    def __init__(self, message: str, *, topic: str = "", partition: int = -1, offset: int = -1, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.topic = topic
        self.partition = partition
        self.offset = offset


_PERMANENT = frozenset(
    {
        ErrorCode.MESSAGE_TOO_LARGE,
        ErrorCode.OFFSET_METADATA_TOO_LARGE,
        ErrorCode.INVALID_TOPIC_EXCEPTION,
        ErrorCode.RECORD_LIST_TOO_LARGE,
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode.UNSUPPORTED_VERSION,
        ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
        ErrorCode.POLICY_VIOLATION,
        ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
        ErrorCode.INVALID_RECORD,
        ErrorCode.FENCED_INSTANCE_ID,
    }
)
"""Codes that a retry with the same records, topics and permissions would get again."""

FENCING = frozenset({ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED})
REBALANCING = frozenset(
    {
        ErrorCode.ILLEGAL_GENERATION,
        ErrorCode.UNKNOWN_MEMBER_ID,
        ErrorCode.REBALANCE_IN_PROGRESS,
        ErrorCode.STALE_MEMBER_EPOCH,
        ErrorCode.FENCED_MEMBER_EPOCH,
        ErrorCode.GROUP_ID_NOT_FOUND,
    }
)

_NEEDS: dict[ErrorCode | None, str] = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "read on the topics of its input, and write on the topics of its output",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "read on the group",
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: "write on the transactional id",
}
"""The permissions behind each denial, which the client libraries do not name."""

_CORRECT_CAUSE = "correct the cause, or the error will repeat"
_NEW_PRODUCER = "close this producer and create one with the same transactional id"


def error_of(
    message: str,
    *,
    kafka_error: ErrorCode | None,
    is_fatal: bool = False,
    is_retriable: bool = False,
) -> TransactionError:
    """Return the exception for a failure that a client library reported."""
    message = naming_permission(message, kafka_error)
    if kafka_error in FENCING:
        hint = "stop this process if another one has taken over; if its transaction timed out, create a new producer"
        return FencedError(message, kafka_error=kafka_error, hint=hint)
    if is_fatal:
        return FatalError(message, kafka_error=kafka_error, hint=fatal_hint(kafka_error))
    if kafka_error in REBALANCING:
        return RebalancedError(message, kafka_error=kafka_error, hint="the consumer was rewound; continue reading")
    if is_retriable:
        return RetriableError(message, kafka_error=kafka_error)
    if kafka_error in _PERMANENT:
        return AbortableError(message, kafka_error=kafka_error, hint=_CORRECT_CAUSE)
    is_expired = kafka_error is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    hint = "the idle producer's transactional id had expired; run the block again" if is_expired else ""
    return AbortableError(message, kafka_error=kafka_error, hint=hint)


def fatal_hint(kafka_error: ErrorCode | None) -> str:
    """Return the next step after an error that has made the producer unusable."""
    is_permanent = kafka_error in _PERMANENT
    return f"{_CORRECT_CAUSE}; then {_NEW_PRODUCER}" if is_permanent else _NEW_PRODUCER


def missing_topic_error(topic: str) -> AbortableError:
    """Return the error for an output topic that has not appeared while the client waited for it.

    Its code is not in `_PERMANENT`, because a consumer reports the same one while it waits for an input topic.
    """
    error = AbortableError(
        f"cannot send to {topic}: the topic does not exist",
        kafka_error=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        hint="create the topic, or correct its name",
    )
    error.retryable = False
    return error


def naming_permission(message: str, kafka_error: ErrorCode | None) -> str:
    """Add the missing permission to the message of a denial."""
    return f"{message} (the user needs {_NEEDS[kafka_error]})" if kafka_error in _NEEDS else message


def code_of(number: object) -> ErrorCode | None:
    """Return the Kafka error code for this number, or None if it is not one."""
    try:
        return ErrorCode(number) if isinstance(number, int) and number > 0 else None
    except ValueError:
        return None
