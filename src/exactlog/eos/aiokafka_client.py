"""The transaction adapter for aiokafka.

It closes three gaps in aiokafka:

- A failed delivery does not fail the commit. The adapter checks every delivery future.
- Offsets are sent without the member's generation (aiokafka issue 844). The adapter sends a heartbeat after the
  offsets are pending and before it commits.
- Reading committed offsets does not wait for a commit that is still completing. The adapter remembers its last commit.
"""

import asyncio
from collections.abc import Awaitable, Iterator, Mapping, MutableMapping
from contextlib import suppress
from importlib import import_module
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

from exactlog.core.model.errors import ConfigError
from exactlog.eos.client import Membership, Message, PartitionKey
from exactlog.eos.errors import RebalancedError, TransactionError, code_of, error_of

Result = TypeVar("Result")

_committed_last: Final[MutableMapping[Any, tuple[Membership, dict[PartitionKey, int]]]] = WeakKeyDictionary()
"""For each consumer, the offsets last committed and the membership that they belong to."""


class AiokafkaClient:
    """Wraps a started `aiokafka.AIOKafkaProducer` and an optional started `AIOKafkaConsumer`.

    Raises:
        ConfigError: the consumer has no group, or has auto-commit enabled.
    """

    def __init__(self, producer: Any, consumer: Any) -> None:  # noqa: ANN401  the user's own objects
        self._kafka = import_module("aiokafka")  # installed, because the caller's objects come from it
        self._errors = import_module("aiokafka.errors")
        self._producer = producer
        self._consumer = consumer
        self._deliveries = _Deliveries()
        self._pending: tuple[Membership, dict[PartitionKey, int]] | None = None
        self.has_consumer = consumer is not None
        if self.has_consumer:
            self._check_consumer()

    def _check_consumer(self) -> None:
        if self._consumer._group_id is None:  # noqa: SLF001  aiokafka has no public accessor
            raise ConfigError("the consumer has no group, so there are no offsets to commit", hint="give it a group_id")
        if self._consumer._enable_auto_commit:  # noqa: SLF001
            raise ConfigError(
                "the consumer has auto-commit enabled, so it would commit offsets of aborted transactions",
                hint="create it with enable_auto_commit=False",
            )

    async def begin(self, *, timeout_s: float) -> None:
        """See `TransactionalClient`."""
        self._deliveries = _Deliveries()
        self._pending = None
        await self._transition(self._producer.begin_transaction(), timeout_s)

    async def send(self, message: Message, *, timeout_s: float) -> None:
        """See `TransactionalClient`."""
        sending = self._producer.send(
            message.topic, message.value, key=message.key, partition=message.partition, headers=message.headers
        )
        self._deliveries.add(await self._with_timeout(sending, timeout_s))

    async def deliver(self, *, timeout_s: float) -> None:
        """See `TransactionalClient`."""
        await self._deliveries.settled(timeout_s)

    async def membership(self) -> Membership:
        """Return the member's generation, id and partitions."""
        coordinator = self._consumer._coordinator  # noqa: SLF001
        generation = (coordinator.generation, coordinator.member_id)
        return Membership(
            generation, frozenset(tuple(topic_partition) for topic_partition in self._consumer.assignment())
        )

    async def positions(self, *, timeout_s: float) -> Mapping[PartitionKey, int]:
        """Return the next offset of each partition, except those that are already committed."""
        known = self._remembered(await self.membership())
        found: dict[PartitionKey, int] = {}
        for topic_partition in self._consumer.assignment():
            position = await self._with_timeout(self._consumer.position(topic_partition), timeout_s)
            if known.get(tuple(topic_partition)) != position:
                found[tuple(topic_partition)] = position
        return found

    async def send_offsets(
        self, offsets: Mapping[PartitionKey, int], membership: Membership, *, timeout_s: float
    ) -> None:
        """Send the offsets, then confirm with a heartbeat that the consumer is still a member.

        A member that gets these partitions after the heartbeat sees the offsets as pending.
        """
        topic_partitions = {
            self._kafka.TopicPartition(*topic_partition): offset for topic_partition, offset in offsets.items()
        }
        coordinator = self._consumer._coordinator  # noqa: SLF001
        sending = self._producer.send_offsets_to_transaction(topic_partitions, coordinator.group_id)
        await self._with_timeout(sending, timeout_s)
        self._pending = (membership, dict(offsets))
        if coordinator.member_id:  # empty with manual assignment
            is_alive = await self._with_timeout(coordinator._do_heartbeat(), timeout_s)  # noqa: SLF001
            if await self.membership() != membership:
                raise RebalancedError("the group reassigned this consumer's partitions")
            if not is_alive:
                raise self._errors.GroupCoordinatorNotAvailableError

    async def commit(self, *, timeout_s: float) -> None:
        """Commit, and remember the committed offsets."""
        await self._transition(self._producer.commit_transaction(), timeout_s)
        if self._pending is not None:
            membership, offsets = self._pending
            _committed_last[self._consumer] = (membership, self._remembered(membership) | offsets)

    def _remembered(self, membership: Membership) -> dict[PartitionKey, int]:
        as_member, offsets = _committed_last.get(self._consumer, (None, {}))
        return offsets if as_member == membership else {}

    async def abort(self, *, timeout_s: float) -> None:
        """See `TransactionalClient`."""
        await self._transition(self._producer.abort_transaction(), timeout_s)

    async def rewind(self, *, timeout_s: float) -> None:
        """Seek to the committed offsets. `auto_offset_reset` applies to a partition without one."""
        known = self._remembered(await self.membership())
        for topic_partition in self._consumer.assignment():
            committed = await self._with_timeout(self._consumer.committed(topic_partition), timeout_s)
            offset = max(-1 if committed is None else committed, known.get(tuple(topic_partition), -1))
            if topic_partition not in self._consumer.assignment():
                continue  # revoked meanwhile; a new assignment starts at the committed offset
            if offset >= 0:
                self._consumer.seek(topic_partition, offset)
            elif self._consumer._auto_offset_reset == "earliest":  # noqa: SLF001
                await self._with_timeout(self._consumer.seek_to_beginning(topic_partition), timeout_s)
            else:
                await self._with_timeout(self._consumer.seek_to_end(topic_partition), timeout_s)

    async def pause(self, seconds: float) -> None:
        """See `TransactionalClient`."""
        await asyncio.sleep(seconds)

    async def _transition(self, call: Awaitable[None], timeout_s: float) -> None:
        """Run a state transition, turning aiokafka's assertion about a wrong state into `IllegalOperation`."""
        try:
            await self._with_timeout(call, timeout_s)
        except AssertionError as error:
            raise self._errors.IllegalOperation(f"{error}; a producer runs one transaction at a time") from None

    async def _with_timeout(self, call: Awaitable[Result], timeout_s: float) -> Result:
        return await asyncio.wait_for(call, timeout_s)

    def typed(self, error: Exception, *, doing: str) -> TransactionError | None:
        """Classify an error by the producer's state, then by the error and its causes.

        A failed delivery is fatal, because it has used sequence numbers and later records would be out of order.
        """
        cause = self._sender_error()
        is_of_producer = isinstance(error, self._errors.KafkaError | self._errors.IllegalOperation | TimeoutError)
        if cause is None and not is_of_producer:
            return None
        chain = list(_chain(cause or error))
        if any(isinstance(link, self._errors.ProducerFenced) for link in chain):
            fenced = self._errors.InvalidProducerEpoch
            return error_of(f"{doing}: {chain[0]}", kafka_error=code_of(fenced.errno))
        reported = next((link for link in chain if isinstance(link, self._errors.BrokerResponseError)), chain[-1])
        is_spent = error is self._deliveries.error or isinstance(reported, self._errors.IllegalOperation)
        is_late = isinstance(reported, TimeoutError | self._errors.KafkaTimeoutError)
        return error_of(
            f"{doing}: {str(reported) or type(reported).__name__}",
            kafka_error=code_of(getattr(reported, "errno", None)),
            is_fatal=is_spent or cause is not None,
            is_retriable=is_late or getattr(reported, "retriable", False),
        )

    def _sender_error(self) -> BaseException | None:
        """Return the error that stopped the sender task, or None. Afterwards aiokafka only raises assertions."""
        with suppress(AttributeError, asyncio.InvalidStateError, asyncio.CancelledError):
            error: BaseException | None = self._producer._sender.sender_task.exception()  # noqa: SLF001
            if error is not None:
                self._producer._txn_manager.wait_for_transaction_end().exception()  # noqa: SLF001  marks it as retrieved
            return error
        return None


class _Deliveries:
    """The in-flight records of one transaction, and the first delivery error."""

    def __init__(self) -> None:
        self._unfinished: set[asyncio.Future[Any]] = set()
        self.error: BaseException | None = None

    def add(self, delivery: asyncio.Future[Any]) -> None:
        self._unfinished.add(delivery)
        delivery.add_done_callback(self._finished)

    def _finished(self, delivery: asyncio.Future[Any]) -> None:
        self._unfinished.discard(delivery)
        if not delivery.cancelled() and (error := delivery.exception()) is not None:
            self.error = self.error or error

    async def settled(self, timeout_s: float) -> None:
        """Wait for all deliveries. Raise the first delivery error, or `TimeoutError` if some are still in flight."""
        if self._unfinished:
            await asyncio.wait(self._unfinished, timeout=timeout_s)
        if self.error is not None:
            raise self.error
        if self._unfinished:
            raise TimeoutError(f"{len(self._unfinished)} records are still in flight")


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and its causes, stopping at the cancellation that a timeout produces."""
    while isinstance(error, Exception):
        yield error
        error = error.__cause__
