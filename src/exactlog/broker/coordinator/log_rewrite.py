"""Rewrites a coordinator's live records at the end of its log, a few at a time.

Each step writes the values that its keys have at that moment, so other decisions can be made between two steps. When
the last step is committed, every live key has a record after the start of the rewrite, and the older log is obsolete.

Transactions that were open at the start keep their original records, because their order decides which offset wins.
A replay from there may not know a key's earlier value, and would take its rewritten value for a new one that supersedes
the pending offsets. Each step therefore repeats the pending records of its keys.
"""

from collections import defaultdict
from itertools import islice
from typing import Final

from exactlog.broker.coordinator.machine import Machine
from exactlog.broker.coordinator.pending_records import DecidedRecord, encode_records
from exactlog.core.model.decisions import CoordinatorRecord, ProducerIdentity
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerId, TimestampMs
from exactlog.core.record.rewrite_header_format import REWRITE_HEADER, CompletedRewrite, encode_rewrite
from exactlog.storage.partition.partition_log import PartitionLog

STEP_RECORDS_MAX = 1_000  # about 10 ms of the event loop
_STEP_BYTES: Final = 512 * 1024  # keeps a batch below the size that readers fetch by default
_RECORD_OVERHEAD_BYTES: Final = 9

NO_PRODUCER: Final = ProducerIdentity(NO_PRODUCER_ID, NO_PRODUCER_EPOCH)

Batch = tuple[ProducerIdentity, list[DecidedRecord]]


class LogRewrite:
    """One rewrite in progress. Discard it if the machine is reset.

    Attributes:
        kept_from: the offset at which the log may start once the last step is committed.
        live_bytes: the approximate size of the records of the steps so far.
        is_finished: whether the last step has been taken.
    """

    def __init__(self, machine: Machine, partition: PartitionLog) -> None:
        self._machine = machine
        self._partition = partition
        self._live = iter(machine.live_records())
        starts = (entry.txn_start_offset or 0 for entry in partition.open_transactions())
        self.kept_from = min(starts, default=partition.next_offset)
        self.live_bytes = 0
        self.is_finished = False

    def take_step(self, *, now_ms: TimestampMs) -> list[Batch]:
        """Return the next batches. The caller must append them immediately, after all decided records."""
        live = self._next_live(now_ms)
        if not live:
            return []
        batches = [(NO_PRODUCER, live), *self._pending_after(live, now_ms)]
        self.live_bytes += sum(_size_of(record) for _, records in batches for record in records)
        if self.is_finished:  # The header is on the very last record, because a crash can keep only some batches.
            header = (REWRITE_HEADER, encode_rewrite(CompletedRewrite(self.kept_from, self.live_bytes)))
            _, records = batches[-1]
            last = records[-1]
            records[-1] = DecidedRecord(last.value, last.key, last.timestamp_ms, last.decided, (header,))
        return batches

    def _next_live(self, now_ms: TimestampMs) -> list[DecidedRecord]:
        live: list[DecidedRecord] = []
        size_bytes = 0
        for record in self._live:
            live += encode_records((record,), now_ms=now_ms)
            size_bytes += _size_of(live[-1])
            if len(live) >= STEP_RECORDS_MAX or size_bytes >= _STEP_BYTES:
                return live
        self.is_finished = True
        # If the previous step took the last key, any live record can carry the header.
        return live or encode_records(list(islice(self._machine.live_records(), 1)), now_ms=now_ms)

    def _pending_after(self, live: list[DecidedRecord], now_ms: TimestampMs) -> list[Batch]:
        pending: defaultdict[ProducerId, list[CoordinatorRecord]] = defaultdict(list)
        for producer_id, record in self._machine.pending_records([each.decided for each in live]):
            pending[producer_id].append(record)
        return [(self._identity(each), encode_records(found, now_ms=now_ms)) for each, found in pending.items()]

    def _identity(self, producer_id: ProducerId) -> ProducerIdentity:
        entry = self._partition.pending_producer(producer_id)
        if entry is None or entry.txn_start_offset is None:
            raise InvariantError(f"producer {producer_id} has pending records but no open transaction")
        return ProducerIdentity(producer_id, entry.producer_epoch)


def _size_of(record: DecidedRecord) -> int:
    return _RECORD_OVERHEAD_BYTES + len(record.key) + len(record.value or b"")
