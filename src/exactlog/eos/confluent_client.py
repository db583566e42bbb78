"""The transaction adapter for confluent-kafka. Its calls block, so async code runs them in a thread."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from importlib import import_module
from time import monotonic, sleep
from typing import Any, Final

from exactlog.core.model.error_code import ErrorCode
from exactlog.eos.client import Membership, Message, PartitionKey
from exactlog.eos.errors import TransactionError, code_of, error_of

Call = Callable[..., Awaitable[Any]]
"""Runs a blocking function, either directly or in a thread."""

_ROOM_POLL_S: Final = 0.1


class ConfluentClient:
    """Wraps a `confluent_kafka.Producer` and an optional `Consumer`."""

    def __init__(self, producer: Any, consumer: Any, call: Call) -> None:  # noqa: ANN401  the user's own objects
        self._kafka = import_module("confluent_kafka")  # installed, because the caller's objects come from it
        self._producer = producer
        self._consumer = consumer
        self._call = call
        self._delivery_errors: list[Any] = []
        self.has_consumer = consumer is not None

    async def begin(self, *, timeout_s: float) -> None:
        """Begin a transaction, calling `init_transactions` first if the producer needs it."""
        self._delivery_errors = []  # late reports of an aborted transaction go to the old list
        try:
            self._producer.begin_transaction()
        except self._kafka.KafkaException as rejection:
            if rejection.args[0].code() != self._kafka.KafkaError._STATE:  # noqa: SLF001  a public client-side code
                raise
            if not await self._was_initialised(timeout_s):
                raise
            self._producer.begin_transaction()

    async def _was_initialised(self, timeout_s: float) -> bool:
        """Initialize the producer. Return False if it was already initialized."""
        try:
            await self._call(self._producer.init_transactions, timeout_s)
        except self._kafka.KafkaException as error:
            if error.args[0].code() != self._kafka.KafkaError._STATE:  # noqa: SLF001
                raise
            return False
        return True

    async def send(self, message: Message, *, timeout_s: float) -> None:
        """See `TransactionalClient`."""
        optional: dict[str, Any] = {"key": message.key, "headers": message.headers, "partition": message.partition}
        given = {name: value for name, value in optional.items() if value is not None}
        given["on_delivery"] = partial(_note_error, self._delivery_errors)
        deadline = monotonic() + timeout_s
        while True:
            try:
                self._producer.produce(message.topic, message.value, **given)
            except BufferError:
                if monotonic() >= deadline:
                    raise self._timed_out("the producer's queue stayed full until the timeout") from None
                await self._call(self._producer.poll, _ROOM_POLL_S)
            else:
                self._producer.poll(0)
                return

    async def deliver(self, *, timeout_s: float) -> None:
        """See `TransactionalClient`."""
        left = await self._call(self._producer.flush, timeout_s)
        if self._delivery_errors:
            raise self._kafka.KafkaException(self._delivery_errors[0])
        if left:
            raise self._timed_out(f"{left} records are still in flight")

    def _timed_out(self, reason: str) -> Exception:
        timed_out = self._kafka.KafkaError._TIMED_OUT  # noqa: SLF001
        error: Exception = self._kafka.KafkaException(self._kafka.KafkaError(timed_out, reason, retriable=True))
        return error

    async def membership(self) -> Membership:
        """Return librdkafka's opaque group metadata (generation and member id) and the assigned partitions."""
        partitions = frozenset(
            (topic_partition.topic, topic_partition.partition) for topic_partition in self._consumer.assignment()
        )
        return Membership(self._consumer.consumer_group_metadata(), partitions)

    async def positions(self, *, timeout_s: float) -> Mapping[PartitionKey, int]:  # noqa: ARG002  sends no request
        """See `TransactionalClient`."""
        return {
            (topic_partition.topic, topic_partition.partition): topic_partition.offset
            for topic_partition in self._read_from()
        }

    def _read_from(self) -> list[Any]:
        return [
            topic_partition
            for topic_partition in self._consumer.position(self._consumer.assignment())
            if topic_partition.offset >= 0
        ]

    async def send_offsets(
        self, offsets: Mapping[PartitionKey, int], membership: Membership, *, timeout_s: float
    ) -> None:
        """Send offsets with the generation that they were read in, which the coordinator checks (KIP-447)."""
        topic_partitions = [
            self._kafka.TopicPartition(topic, partition, offset) for (topic, partition), offset in offsets.items()
        ]
        await self._call(self._producer.send_offsets_to_transaction, topic_partitions, membership.generation, timeout_s)

    async def commit(self, *, timeout_s: float) -> None:
        """See `TransactionalClient`."""
        await self._call(self._producer.commit_transaction, timeout_s)

    async def abort(self, *, timeout_s: float) -> None:
        """See `TransactionalClient`."""
        await self._call(self._producer.abort_transaction, timeout_s)

    async def rewind(self, *, timeout_s: float) -> None:
        """Seek to the committed offsets. `auto.offset.reset` applies to a partition without one.

        A read_committed consumer, which is the default, waits here for a commit that is still completing.
        """
        read_from = self._read_from()
        if not read_from:
            return
        for topic_partition in await self._call(self._consumer.committed, read_from, timeout_s):
            if topic_partition.error is not None:
                raise self._kafka.KafkaException(topic_partition.error)
            beginning = self._kafka.TopicPartition(
                topic_partition.topic, topic_partition.partition, topic_partition.offset
            )
            await self._call(self._consumer.seek, beginning)

    async def pause(self, seconds: float) -> None:
        """See `TransactionalClient`."""
        await self._call(sleep, seconds)

    def typed(self, error: Exception, *, doing: str) -> TransactionError | None:
        """Classify an error by librdkafka's own flags as fatal, retriable or abortable."""
        if not isinstance(error, self._kafka.KafkaException):
            return None
        reported = error.args[0]
        if reported.code() == self._kafka.KafkaError._FATAL:  # noqa: SLF001
            reported = self._first_fatal_error() or reported
        return error_of(
            f"{doing}: {reported.str()}",
            kafka_error=self._code_of(reported.code()),
            is_fatal=reported.fatal() or reported.code() in self._misuse(),
            is_retriable=reported.retriable(),
        )

    def _first_fatal_error(self) -> Any:  # noqa: ANN401  KafkaError | None
        """Return the producer's original fatal error, which any transactional call raises again."""
        try:
            self._producer.begin_transaction()
        except self._kafka.KafkaException as error:
            return error.args[0]
        return None

    def _misuse(self) -> frozenset[int]:
        names = self._kafka.KafkaError
        return frozenset({names._STATE, names._NOT_CONFIGURED, names._CONFLICT})  # noqa: SLF001

    def _code_of(self, number: int) -> ErrorCode | None:
        names = self._kafka.KafkaError
        local = {
            names._FENCED: ErrorCode.PRODUCER_FENCED,  # noqa: SLF001
            names._TIMED_OUT: ErrorCode.REQUEST_TIMED_OUT,  # noqa: SLF001
            names._MSG_TIMED_OUT: ErrorCode.REQUEST_TIMED_OUT,  # noqa: SLF001
        }
        return local.get(number) or code_of(number)


def _note_error(errors: list[Any], error: object, _message: object) -> None:
    """Record the first delivery error."""
    if error is not None and not errors:
        errors.append(error)


async def called(function: Callable[..., Any], *arguments: object) -> Any:  # noqa: ANN401  the function's result
    """Call a function directly, for use without an event loop."""
    return function(*arguments)
