"""Rewrites a coordinator's live records at the end of its log, a few at a time.

Each step writes the values that its keys have at that moment, so other decisions can be made between two steps. When
the last step is committed, every live key has a record after the start of the rewrite, and the older log is obsolete.

Transactions that were open at the start keep their original records, because their order decides which offset wins.
A replay from there may not know a key's earlier value, and would take its rewritten value for a new one that supersedes
the pending offsets. Each step therefore repeats the pending records of its keys.
"""

from collections import defaultdict
from typing import Final

from exactlog.broker.coordinator.machine import Machine
from exactlog.broker.coordinator.pending_records import DecidedRecord, encode_records
from exactlog.core.model.decisions import CoordinatorRecord, ProducerIdentity
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerId, TimestampMs
from exactlog.storage.partition.partition_log import PartitionLog

STEP_RECORDS_MAX = 1_000  # about 10 ms of the event loop
_STEP_BYTES: Final = 512 * 1024  # keeps a batch below the size that readers fetch by default

NO_PRODUCER: Final = ProducerIdentity(NO_PRODUCER_ID, NO_PRODUCER_EPOCH)

Batch = tuple[ProducerIdentity, list[DecidedRecord]]


class LogRewrite:
    """One rewrite in progress. Discard it if the machine is reset.

    Attributes:
        kept_from: the offset at which the log may start once the last step is committed.
        is_finished: whether the last step has been taken.
    """

    def __init__(self, machine: Machine, partition: PartitionLog) -> None:
        self._machine = machine
        self._partition = partition
        self._live = iter(machine.live_records())
        starts = (entry.txn_start_offset or 0 for entry in partition.open_transactions())
        self.kept_from = min(starts, default=partition.next_offset)
        self.is_finished = False

    def take_step(self, *, now_ms: TimestampMs) -> list[Batch]:
        """Return the next batches. The caller must append them immediately, after all decided records."""
        live: list[DecidedRecord] = []
        size_bytes = 0
        for record in self._live:
            live += encode_records((record,), now_ms=now_ms)
            size_bytes += len(live[-1].key or b"") + len(live[-1].value or b"")
            if len(live) >= STEP_RECORDS_MAX or size_bytes >= _STEP_BYTES:
                break
        else:
            self.is_finished = True
        if not live:
            return []
        pending: defaultdict[ProducerId, list[CoordinatorRecord]] = defaultdict(list)
        for producer_id, record in self._machine.pending_records([each.decided for each in live]):
            pending[producer_id].append(record)
        repeated = [(self._identity(each), encode_records(found, now_ms=now_ms)) for each, found in pending.items()]
        return [(NO_PRODUCER, live), *repeated]

    def _identity(self, producer_id: ProducerId) -> ProducerIdentity:
        entry = self._partition.pending_producer(producer_id)
        if entry is None or entry.txn_start_offset is None:
            raise InvariantError(f"producer {producer_id} has pending records but no open transaction")
        return ProducerIdentity(producer_id, entry.producer_epoch)
