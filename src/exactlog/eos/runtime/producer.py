"""The transactional producer of a processor or a relay, and the meaning of its errors."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from time import monotonic
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException, Message, Producer, cimpl

from exactlog.eos.confluent_client import MASKS_OF_FATAL_ERRORS, reported_error
from exactlog.eos.errors import FatalError, code_of, naming_permission
from exactlog.eos.runtime.certificates import CertificateWatch
from exactlog.eos.runtime.output import Output, output_bytes

_FLUSH_STEP_S: Final = 0.1
_ABORT_TIMEOUT_S: Final = 1.0
_BATCH_BYTES_DEFAULT: Final = 1_000_000
_FRAMING_BYTES_MAX: Final = 100

# The errors have librdkafka's names. A leading underscore means that the client itself reports the error.
TOO_LARGE: Final = ("MSG_SIZE_TOO_LARGE", "RECORD_LIST_TOO_LARGE")
BAD_RECORD: Final = frozenset(
    {
        *(*TOO_LARGE, "INVALID_RECORD", "INVALID_MSG", "INVALID_TIMESTAMP"),
        *("TOPIC_EXCEPTION", "_UNKNOWN_PARTITION", "_INVALID_ARG"),
    }
)
MISSING_TOPIC: Final = frozenset({"UNKNOWN_TOPIC_OR_PART", "_UNKNOWN_TOPIC"})
PERMANENT: Final = frozenset(
    {
        *(f"{resource}_AUTHORIZATION_FAILED" for resource in ("TOPIC", "GROUP", "CLUSTER", "TRANSACTIONAL_ID")),
        *("INVALID_TRANSACTION_TIMEOUT", "INVALID_SESSION_TIMEOUT", "INVALID_GROUP_ID", "INCONSISTENT_GROUP_PROTOCOL"),
        *("GROUP_MAX_SIZE_REACHED", "POLICY_VIOLATION", "UNSUPPORTED_VERSION", "UNSUPPORTED_COMPRESSION_TYPE"),
        *("TOPIC_EXCEPTION", "_BAD_COMPRESSION", "_BAD_MSG", "_NOT_IMPLEMENTED"),
    }
)


class OutputProducer:
    """Sends output in transactions, and keeps the first cause of a failure. Its calls raise `KafkaException`.

    A tracing agent replaces confluent-kafka's public class, and would add a second `traceparent` from an unrelated
    trace. With `is_traced`, the output already has its own, so the client is one that no agent has patched.

    Attributes:
        client: confluent-kafka's producer.
        reports: what its callbacks have reported.
    """

    def __init__(self, settings: dict[str, Any], certificates: CertificateWatch, *, is_traced: bool) -> None:
        self._settings = settings
        self._is_traced = is_traced
        self.reports = _ProducerCallbacks(certificates.watching(settings)["error_cb"])
        self.replace_client()

    def replace_client(self) -> None:
        """Create a client, which has yet to initialize its transactions."""
        callbacks = {"error_cb": self.reports.on_error, "on_delivery": self.reports.on_delivery}
        self.client: Any = (cimpl.Producer if self._is_traced else Producer)(self._settings | callbacks)

    def try_to_initialize(self, timeout_s: float) -> KafkaError | None:
        """Fence the previous producer and end its transaction. Return the reason if that must be tried again."""
        try:
            self.client.init_transactions(timeout_s)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            self.client.poll(0)
            reason: KafkaError = self.reports.connection_error or error.args[0]
            return reason
        return None

    def begin(self) -> None:
        self.reports.undelivered, self.reports.has_discarded = None, False
        self.client.begin_transaction()

    def reported_error(self, error: Exception | KafkaError) -> KafkaError | None:
        """Return the client's error behind an exception, or None if it does not come from confluent-kafka."""
        if isinstance(error, KafkaError):  # confluent-kafka unwraps its own exception when it passes through a callback
            error = KafkaException(error)
        reported: KafkaError | None = reported_error(error, self.client)
        return reported

    def flush(self, deadline: float) -> bool:
        """Wait for the deliveries, and return whether all have ended.

        A failure ends the wait, because later records then stay queued until the abort.
        """
        while queued := self.client.flush(_FLUSH_STEP_S):
            if self.reports.undelivered is not None or monotonic() >= deadline:
                break
        return not queued

    def produce(self, outputs: Sequence[Output]) -> None:
        # No local variable refers to the producer, because a traceback would then keep it connected after `close`.
        for topic, value, key, partition, timestamp_ms, headers in outputs:
            while True:
                try:
                    if headers or timestamp_ms:
                        self.client.produce(topic, value, key, partition, timestamp=timestamp_ms, headers=headers)
                    else:
                        self.client.produce(topic, value, key, partition)  # keyword arguments are slow to parse
                    break
                except (BufferError, KafkaException, TypeError, ValueError, OverflowError) as error:
                    self._wait_for_room(topic, error)

    def _wait_for_room(self, topic: str, error: Exception) -> None:
        """Return if `produce` failed only because the queue was full. Otherwise raise a `KafkaException`."""
        if isinstance(error, BufferError) and len(self.client):
            self.client.flush(_FLUSH_STEP_S)
            return
        self.client.poll(0)  # an earlier record's error is the cause of this one
        invalid = KafkaError(KafkaError._INVALID_ARG, str(error))  # noqa: SLF001  a public client-side code
        reported = error.args[0] if isinstance(error, KafkaException) else invalid
        self.reports.note(topic, reported)
        raise KafkaException(reported) from error

    def abortable_error(self) -> KafkaError | None:
        """Return the error for which librdkafka requires an abort. `produce` hides it, but this call repeats it."""
        try:
            self.client.begin_transaction()
        except KafkaException as error:
            reason: KafkaError = error.args[0]
            return reason if reason.txn_requires_abort() else None
        return None

    def shrink_batches(self, topic: str | None, outputs: Sequence[Output]) -> bool:
        """Lower `batch.size` for the next client, and return True, unless that cannot help.

        A topic's limit applies to a record batch, and librdkafka does not split one. Once no batch can be larger than
        the largest record, that record is the cause. This needs no permission to read the topic's settings.
        """
        sizes = [output_bytes(output) for output in outputs if output[0] == topic]
        limit = int(self._settings.get("batch.size", _BATCH_BYTES_DEFAULT))
        if len(sizes) <= 1 or limit <= max(*sizes, 1):
            return False
        rejected_bytes = min(limit, sum(sizes) + _FRAMING_BYTES_MAX * len(sizes))
        self._settings["batch.size"] = max(*sizes, rejected_bytes // 4, 1)
        return True

    def close(self) -> None:
        """Abort any open transaction, and disconnect."""
        with suppress(KafkaException, *MASKS_OF_FATAL_ERRORS):  # usually none is open; otherwise it times out
            self.client.abort_transaction(_ABORT_TIMEOUT_S)
        with suppress(KafkaException, *MASKS_OF_FATAL_ERRORS):  # a producer reports its fatal error once more
            self.client.purge(blocking=False)
            self.client.poll(0)
        self.client = None


class _ProducerCallbacks:
    """Receives the producer's callbacks. It does not refer to the producer, which is closed by its last reference."""

    def __init__(self, next_callback: Callable[[KafkaError], object]) -> None:
        self._next_callback = next_callback
        self.connection_error: KafkaError | None = None
        self.undelivered: tuple[str | None, KafkaError] | None = None
        self.has_discarded = False

    def on_error(self, error: KafkaError) -> None:
        if error.name() != "_ALL_BROKERS_DOWN":
            self.connection_error = error
        self._next_callback(error)

    def on_delivery(self, error: KafkaError | None, message: Message) -> None:
        if error is not None:
            self.has_discarded |= error.name().startswith("_PURGE")
            self.note(message.topic(), error)

    def note(self, topic: str | None, error: KafkaError) -> None:
        """Keep the first cause. A rejection also fails the other records, whose reports can arrive before its own."""
        if self.undelivered is None or self.undelivered[1].name().startswith(("_PURGE", "_STATE")):
            self.undelivered = (topic, error)


def raise_if_unwritable(error: KafkaError, topic: str | None) -> None:
    """Raise `FatalError` if no record can be sent to the topic, whatever it holds."""
    doing = f"cannot send to {topic}"
    if error.name() in MISSING_TOPIC:
        raise FatalError(f"{doing}: {error.str()}", kafka_error=code_of(error.code()), hint="Create the topic.")
    raise_if_permanent(error, doing)


def raise_if_permanent(error: KafkaError, doing: str) -> None:
    """Raise `FatalError` if new clients would get the same error."""
    if error.name() in PERMANENT:
        raise FatalError(
            naming_permission(f"{doing}: {error.str()}", code_of(error.code())),
            kafka_error=code_of(error.code()),
            hint="Correct the settings or the permissions, and start the program again.",
        )
