"""Lets a transaction's writes into partitions that the coordinator knows to be part of it, in the order they came.

The first write into a partition asks the coordinator, which makes the partition part of the transaction or knows it to
be one already. While that is open, later writes of the same producer into the same partition queue behind it: none
overtakes another. Once there is data of the transaction in the partition nobody need be asked; but while it is not
committed that the partition is part of the transaction, whatever goes there waits for that.

Where the epoch stays the same over transactions, what comes while the one before is about to end cannot be told from
what belongs to that: the coordinator is asked, or it has to come again.

Where that never will be committed the data is aborted, and until it is the partition takes nothing of this producer:
else a resend would be answered as if it were part of the transaction, which could commit without it. So too where
nobody can tell yet whether what the producer has open there is part of a transaction.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol, TypeAlias

from msgspec import Struct

from exactlog.broker.coordinator.transaction_fault_points import ADD_AFTER_DATA, ADD_BEFORE_DATA
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.waiters import WaitFunction

_logger = logging.getLogger(__name__)

_FAILED: Final = "a write of a transaction failed"


class Writer(Struct, frozen=True, kw_only=True, gc=False):
    """Who writes.

    Attributes:
        may_add: whether the write itself makes partitions part of the transaction (KIP-890); else they must be.
    """

    transactional_id: str
    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    may_add: bool


class Write(Protocol):
    """One write into a partition."""

    @property
    def partition(self) -> PartitionLog:
        """Where it goes."""

    def go(self) -> None:
        """Is called once to append it now; the coordinator knows that it is part of the transaction."""

    def is_joined(self, error: ErrorCode) -> None:
        """Is called once after `go`, when what makes it part of the transaction is committed, or never will be."""

    def refuse(self, error: ErrorCode) -> None:
        """Is called instead of `go`, with the coordinator's error as the newest versions tell it."""


BlockedProducer: TypeAlias = tuple[PartitionLog, ProducerId]
"""A partition that takes nothing of a producer for now."""


AddCallback: TypeAlias = Callable[[ErrorCode, WaitFunction], None]
"""Is told whether partitions are part of a transaction, and how to wait until what has been decided is committed."""


class Coordinator(Protocol):
    """What is asked of the coordinator."""

    def add_for_write(self, writer: Writer, partitions: tuple[TopicPartition, ...], then: AddCallback) -> None:
        """Makes partitions part of the transaction, or verifies that they are, and tells `then` once."""

    def is_ending(self, transactional_id: str) -> bool:
        """Whether the id's transaction is about to end, so that what comes now is no part of it."""

    def abort_orphans(self, blocked: Sequence[BlockedProducer], then: Callable[[BlockedProducer], None]) -> None:
        """Is told of data of which the coordinator may not know: it has lost the record of it, or cannot be asked.

        Args:
            then: called for each once nothing of it is left open that no transaction is going to end; never where all
                stops.
        """


_Key = tuple[TopicPartition, ProducerId]


class TransactionWrites:
    """The writes of transactions on their way into partitions. It belongs to the event loop."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._queues: dict[_Key, list[Callable[[], None]]] = {}
        """What waits behind a write that the coordinator has been asked about."""
        self._joining: dict[_Key, list[Write]] = {}
        """What has gone, while it is not committed that its partition is part of the transaction."""
        self._blocked: set[_Key] = set()
        """Where there may be data that is part of no transaction, until that is settled."""

    def write(self, writer: Writer, writes: Sequence[Write]) -> None:
        """Carries writes out: each now, or when the coordinator has answered, or never."""
        producer_id, may_add = writer.producer_id, writer.may_add
        requested: dict[_Key, Write] = {}
        partitions: list[TopicPartition] = []
        for write in writes:
            partition = write.partition
            key = (partition.topic_partition, producer_id)
            queue = self._queues.get(key)
            if queue is not None:
                if not may_add and self._coordinator.is_ending(writer.transactional_id):
                    write.refuse(ErrorCode.CONCURRENT_TRANSACTIONS)
                else:
                    queue.append(partial(self.write, writer, (write,)))
            elif key in self._blocked:
                write.refuse(ErrorCode.NOT_COORDINATOR)
            elif partition.has_open_transaction(producer_id, writer.producer_epoch):
                self._append_to_open_transaction(writer, key, write)
            else:
                self._queues[key] = []
                requested[key] = write
                partitions.append(partition.topic_partition)
        if requested:
            self._coordinator.add_for_write(writer, tuple(partitions), partial(self._on_add_result, writer, requested))

    def _append_to_open_transaction(self, writer: Writer, key: _Key, write: Write) -> None:
        """The transaction is open in the partition."""
        if not writer.may_add and self._coordinator.is_ending(writer.transactional_id):
            write.refuse(ErrorCode.CONCURRENT_TRANSACTIONS)
            return
        write.go()
        joining = self._joining.get(key)
        if joining is None:
            write.is_joined(NO_ERROR)
        else:
            joining.append(write)

    def block_producers(self, blocked: Sequence[BlockedProducer]) -> None:
        """Partitions may have data of producers that is part of no transaction: they take no more until it is settled.

        What comes is refused, and may be tried again.
        """
        self._blocked.update([(partition.topic_partition, producer_id) for partition, producer_id in blocked])
        self._coordinator.abort_orphans(blocked, self._unblock)

    def _unblock(self, blocked: BlockedProducer) -> None:
        partition, producer_id = blocked
        self._blocked.discard((partition.topic_partition, producer_id))

    def _on_add_result(
        self, writer: Writer, requested: Mapping[_Key, Write], error: ErrorCode, when_committed: WaitFunction
    ) -> None:
        try:
            if error is NO_ERROR:
                ADD_BEFORE_DATA.reach()
        except OSError as fault:
            _logger.error("a write of a transaction is not appended: %s", fault)
            error = ErrorCode.KAFKA_STORAGE_ERROR
        if error is NO_ERROR:
            joining = list(requested.values())
            for key, write in requested.items():
                self._joining[key] = joining
                try:
                    write.go()
                except Exception:  # as `_safely`, which would be one call more for each write
                    _logger.exception(_FAILED)
            try:
                ADD_AFTER_DATA.reach()
            except Exception:
                _logger.exception(_FAILED)
            when_committed(partial(self._on_joined, writer, requested, joining))
        else:
            for write in requested.values():
                _safely(partial(write.refuse, error))
        for key in requested:
            for queued in self._queues.pop(key):
                _safely(queued)

    def _on_joined(
        self, writer: Writer, requested: Mapping[_Key, Write], joining: Sequence[Write], error: ErrorCode
    ) -> None:
        for key in requested:
            # Else a later one has asked again, since what was there had not been stored.
            if self._joining.get(key) is joining:
                del self._joining[key]
        if error is not NO_ERROR:
            self.block_producers([(write.partition, writer.producer_id) for write in requested.values()])
        for write in joining:
            try:
                write.is_joined(error)
            except Exception:
                _logger.exception(_FAILED)


def _safely(work: Callable[[], None]) -> None:
    try:
        work()
    except Exception:  # the others of the same answer, and those behind them, must go on
        _logger.exception(_FAILED)
