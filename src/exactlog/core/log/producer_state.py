"""What one partition knows of its producers, and what it decides by that: idempotence and transactions.

An idempotent producer numbers its records, per partition, from 0. It keeps up to five batches in flight and resends
those whose answer it missed. The partition remembers each producer's epoch and its last five batches, and so can tell:

    the batch                                               answer
    equals one of the five (epoch, first and last sequence)  Duplicate: the first answer again, nothing appended
    is transactional, its producer has no transaction open
    here at that epoch, and the coordinator was not asked    Refused: INVALID_TXN_STATE (KIP-890)
    is of a lower epoch than the last seen                  Refused: INVALID_PRODUCER_EPOCH, a zombie
    starts a higher epoch, at sequence 0                    Fresh (the producer has bumped its epoch itself)
    starts a higher epoch, at another sequence              Refused: OUT_OF_ORDER_SEQUENCE_NUMBER
    follows the last sequence; 0 follows 2^31-1             Fresh
    leaves a gap, or is an old one no longer remembered     Refused: OUT_OF_ORDER_SEQUENCE_NUMBER
    is of a producer not known here, at sequence 0          Fresh
    the same at another sequence                            Fresh: what was known has expired or was deleted (KIP-360);
                                                            but Refused where an earlier batch is still under way: the
                                                            log has never held a record (KAFKA-15591), or it came while
                                                            the coordinator was being asked (KAFKA-14920)
    is not transactional, inside the producer's transaction  Refused: INVALID_TXN_STATE

A transaction is open from its first batch here to the marker that its coordinator has written. A marker

    of a lower epoch than the last seen                      Refused: INVALID_PRODUCER_EPOCH
    of the same epoch, of a coordinator that raises it with
    each transaction, while a transaction is open            the same: it belongs to the transaction before (KIP-890)
    of the same epoch, with no transaction open              Fresh: written once more, since its answer was missed
    of a coordinator before the last seen                    Refused: TRANSACTION_COORDINATOR_FENCED

Rules and their order are Apache Kafka's (``UnifiedLog.analyzeAndValidateProducerState``, ``ProducerAppendInfo``; trunk
of August 2026). `decide` and `judge_marker` only read; `replay` and `replay_marker` alone change the state, on the live
path and in recovery alike. Entries are replaced, never changed, so that several maps can share them: the one of what is
decided, the one of what is committed, and the snapshot that is being written to a checkpoint.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, TypeAlias

import msgspec

from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import (
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    NO_TIMESTAMP,
    Offset,
    ProducerEpoch,
    ProducerId,
    TimestampMs,
)
from exactlog.core.model.limits import (
    BATCHES_REMEMBERED_PER_PRODUCER,
    OPEN_TRANSACTIONS_PER_PARTITION_MAX,
    PRODUCERS_PER_PARTITION_MAX,
)
from exactlog.core.model.sequences import add_to_sequence, sequence_after
from exactlog.core.record.batch_format import CONTROL_BIT, TRANSACTIONAL_BIT, BatchHeader
from exactlog.core.record.control_record_format import TransactionMarker


class RememberedBatch(msgspec.Struct, frozen=True, gc=False):
    """One of the last batches of a producer: its sequences and offsets, all inclusive, and its highest timestamp."""

    first_sequence: int
    last_sequence: int
    offset_start: Offset
    offset_end: Offset
    timestamp: TimestampMs


class ProducerEntry(msgspec.Struct, frozen=True, gc=False):
    """What a partition knows of one producer; encoded by msgspec it is an element of a checkpoint's ``producers[]``.

    ``batches`` are those of the current epoch, at most five, oldest first. ``coordinator_epoch`` is that of the last
    transaction marker. ``txn_start_offset`` is the first offset of the open transaction, None if there is none.
    """

    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    coordinator_epoch: int = -1
    last_timestamp: TimestampMs = NO_TIMESTAMP
    batches: tuple[RememberedBatch, ...] = ()
    txn_start_offset: Offset | None = None

    @property
    def last_sequence(self) -> int:
        """The last sequence of the current epoch; `NO_SEQUENCE` before its first batch."""
        return self.batches[-1].last_sequence if self.batches else NO_SEQUENCE

    @property
    def next_sequence(self) -> int:
        """The sequence that must come next in the current epoch: 0 before its first batch."""
        batches = self.batches
        return sequence_after(batches[-1].last_sequence) if batches else 0


class Fresh(msgspec.Struct, frozen=True, gc=False):
    """The batch is new and in order: append it."""


class Duplicate(msgspec.Struct, frozen=True, gc=False):
    """The batch was appended before: answer with that batch's offset and timestamp, append nothing."""

    batch: RememberedBatch


class Refused(msgspec.Struct, frozen=True, gc=False):
    """The batch must not be appended."""

    error_code: ErrorCode
    message: str


Decision: TypeAlias = Fresh | Duplicate | Refused

FRESH: Final = Fresh()

_EPOCH_BUMP: Final = 2  # the transaction version from which on a transaction ends with a raised epoch (KIP-890)
_FORGOTTEN_SHARE: Final = 8


class KnownProducers:
    """The producers of one partition, by their ids, in a map that follows one which decides."""

    __slots__ = ("_entries",)

    def __init__(self, entries: Iterable[ProducerEntry] = ()) -> None:
        """Start with the entries of a snapshot or of another map, or with none."""
        self._entries = {entry.producer_id: entry for entry in entries}

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, producer_id: ProducerId) -> ProducerEntry | None:
        """Return what is known of a producer."""
        return self._entries.get(producer_id)

    def entries(self) -> Iterable[ProducerEntry]:
        """Return all entries, for another map to start with: it shares them, and changes apart."""
        return self._entries.values()

    def snapshot(self) -> tuple[ProducerEntry, ...]:
        """Return all entries, by producer id: the ``producers[]`` of a checkpoint."""
        return tuple(self._entries[producer_id] for producer_id in sorted(self._entries))

    def adopt(self, entries: Iterable[ProducerEntry]) -> None:
        """Take in the same batches as the map did whose `replay` returned these, in its order: share the entries."""
        known = self._entries
        for entry in entries:
            producer_id = entry.producer_id
            if producer_id not in known:
                self._make_room()
            known[producer_id] = entry

    def expire(self, *, now_ms: TimestampMs, expiration_ms: int) -> int:
        """Forget the producers that have been silent for ``producer.id.expiration.ms``; return how many.

        Silence counts from the highest timestamp of the last batch, which the producer sets where the topic lets it.
        A producer with an open transaction stays.
        """
        expired = [
            entry.producer_id
            for entry in self._entries.values()
            if entry.txn_start_offset is None and now_ms - entry.last_timestamp >= expiration_ms
        ]
        for producer_id in expired:
            del self._entries[producer_id]
        return len(expired)

    def _make_room(self) -> None:
        """Forget the most silent, as if the expiration were shorter, before one comes that would be too many.

        For many at a time, since each time looks at all.
        """
        if len(self._entries) < PRODUCERS_PER_PARTITION_MAX:
            return
        silent = [entry for entry in self._entries.values() if entry.txn_start_offset is None]
        silent.sort(key=lambda entry: (entry.last_timestamp, entry.producer_id))
        for entry in silent[: PRODUCERS_PER_PARTITION_MAX // _FORGOTTEN_SHARE]:
            del self._entries[entry.producer_id]


class ProducerStates(KnownProducers):
    """The producers of one partition and their open transactions, by which is decided; to be changed by replay.

    Attributes:
        first_undecided_offset: where the oldest open transaction begins; None without one.
    """

    __slots__ = ("_open", "first_undecided_offset")

    def __init__(self, entries: Iterable[ProducerEntry] = ()) -> None:
        super().__init__(entries)
        self._open = OrderedDict(_open_transactions(self._entries.values()))  # by first offset: they begin in order
        self.first_undecided_offset = next(iter(self._open.values()), None)

    def has_open_transaction(self, producer_id: ProducerId, producer_epoch: ProducerEpoch) -> bool:
        """Whether a transaction of the producer is open, and the producer still has that epoch."""
        return producer_id in self._open and self._entries[producer_id].producer_epoch == producer_epoch

    def open_transactions(self) -> list[ProducerEntry]:
        """Return the producers with an open transaction, by its first offset."""
        return [self._entries[producer_id] for producer_id in self._open]

    # --- deciding -----------------------------------------------------------------------------------------------

    def decide(
        self,
        header: BatchHeader,
        *,
        log_is_empty_forever: bool,
        is_client: bool = True,
        is_verified: bool = False,
        first_sequence_max: int | None = None,
    ) -> Decision:
        """Decide what to do with a batch that `validate_produced` has let pass.

        Args:
            header: of the batch; its offset is not looked at.
            log_is_empty_forever: whether the partition's log has never held a record.
            is_client: false for what the coordinators write themselves: no sequences, but epochs.
            is_verified: whether the coordinator has just said that the producer's transaction is open, with this
                partition in it.
            first_sequence_max: the highest sequence that the first batch of a producer that is not known here may
                begin with; None: any. 0 where it has a new epoch in each transaction (transaction version 2), else the
                lowest one that has come and is not committed: a batch above that has overtaken another.
        """
        if header.producer_id <= NO_PRODUCER_ID:
            return FRESH
        entry = self._entries.get(header.producer_id)
        if entry is not None and is_client and _is_in_order(header, entry):  # nearly every batch: few rules are left
            is_in_transaction = entry.txn_start_offset is not None
            if not header.attributes & TRANSACTIONAL_BIT:
                return _refuse_outside(header, entry) if is_in_transaction else FRESH
            if is_in_transaction and header.producer_epoch == entry.producer_epoch:
                return FRESH
            return self._judge_beginning(header, is_verified=is_verified) or FRESH
        sequence_max = 0 if log_is_empty_forever else first_sequence_max
        return self._decide_by_rule(
            header, entry, is_client=is_client, is_verified=is_verified, first_sequence_max=sequence_max
        )

    def _decide_by_rule(
        self,
        header: BatchHeader,
        entry: ProducerEntry | None,
        *,
        is_client: bool,
        is_verified: bool,
        first_sequence_max: int | None,
    ) -> Decision:
        """Decide by one rule after the other, as they stand in the module's table."""
        if entry is not None and is_client:
            for batch in entry.batches:
                if _is_resend(header, entry, batch):
                    return Duplicate(batch)
        is_transactional = header.attributes & TRANSACTIONAL_BIT != 0
        if is_transactional and not self.has_open_transaction(header.producer_id, header.producer_epoch):
            refusal = self._judge_beginning(header, is_verified=is_verified)
            if refusal is not None:
                return refusal
        if entry is None:
            refusal = _judge_unknown_producer(header, first_sequence_max) if is_client else None
            return refusal or FRESH
        refusal = _judge_epoch(header, entry)
        if refusal is None and is_client:
            refusal = _judge_sequence(header, entry)
        if refusal is None and entry.txn_start_offset is not None and not is_transactional:
            refusal = _refuse_outside(header, entry)
        return refusal or FRESH

    def _judge_beginning(self, header: BatchHeader, *, is_verified: bool) -> Refused | None:
        """Whether the batch may begin a transaction here: unknown to its coordinator, no marker would ever end it."""
        if not is_verified:
            return Refused(
                ErrorCode.INVALID_TXN_STATE,
                f"producer {header.producer_id}, epoch {header.producer_epoch}: the batch is of no transaction that is "
                "open here",
            )
        if len(self._open) >= OPEN_TRANSACTIONS_PER_PARTITION_MAX and header.producer_id not in self._open:
            return Refused(
                ErrorCode.POLICY_VIOLATION,
                f"{len(self._open)} transactions are open here; a partition takes no more than that at once",
            )
        return None

    def judge_marker(
        self,
        *,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        coordinator_epoch: int,
        transaction_version: int,
    ) -> Fresh | Refused:
        """Decide whether a coordinator may end the producer's transaction (KIP-98, KIP-890, KAFKA-19999).

        Args:
            producer_id: whose transaction it is.
            producer_epoch: of the marker; from transaction version 2 on above that of the transaction's batches.
            coordinator_epoch: of the coordinator that decided.
            transaction_version: 2 or more: the coordinator raises the producer's epoch with each transaction.
        """
        entry = self._entries.get(producer_id)
        if entry is None:
            return FRESH
        if producer_epoch < entry.producer_epoch or (
            producer_epoch == entry.producer_epoch  # then it is of the transaction before
            and transaction_version >= _EPOCH_BUMP
            and entry.txn_start_offset is not None
        ):
            return Refused(
                ErrorCode.INVALID_PRODUCER_EPOCH,
                f"a marker of producer {producer_id} has epoch {producer_epoch}, the last one seen is "
                f"{entry.producer_epoch}",
            )
        if coordinator_epoch < entry.coordinator_epoch:
            return Refused(
                ErrorCode.TRANSACTION_COORDINATOR_FENCED,
                f"a marker of producer {producer_id} is of coordinator epoch {coordinator_epoch}, the last one seen is "
                f"{entry.coordinator_epoch}",
            )
        return FRESH

    # --- replaying ----------------------------------------------------------------------------------------------

    def replay(self, header: BatchHeader) -> ProducerEntry | None:
        """Take in a data batch of the log, its offsets assigned; the log is believed, whatever it holds.

        Return what is known of its producer now (None: it has no producer id), for a map that follows to `adopt`.
        """
        attributes = header.attributes
        if attributes & CONTROL_BIT:
            raise InvariantError(f"the control batch at offset {header.base_offset} was replayed as data")
        producer_id, producer_epoch = header.producer_id, header.producer_epoch
        if producer_id <= NO_PRODUCER_ID:
            return None
        known = self._entries.get(producer_id)
        batches: tuple[RememberedBatch, ...]
        if known is None:
            self._make_room()
            coordinator_epoch, batches, txn_start_offset = -1, (), None
        else:
            coordinator_epoch, txn_start_offset = known.coordinator_epoch, known.txn_start_offset
            batches = known.batches if known.producer_epoch == producer_epoch else ()
        # What a coordinator writes has a producer but no sequence: there is nothing to tell a resend by.
        if header.base_sequence != NO_SEQUENCE:
            batches = (*batches[1 - BATCHES_REMEMBERED_PER_PRODUCER :], _remember(header))
        if txn_start_offset is None and attributes & TRANSACTIONAL_BIT:
            self._open[producer_id] = txn_start_offset = header.base_offset
            if self.first_undecided_offset is None:
                self.first_undecided_offset = txn_start_offset
        entry = self._entries[producer_id] = ProducerEntry(
            producer_id, producer_epoch, coordinator_epoch, header.max_timestamp, batches, txn_start_offset
        )
        return entry

    def replay_marker(
        self, header: BatchHeader, marker: TransactionMarker
    ) -> tuple[ProducerEntry, AbortedTransaction | None]:
        """Take in a control batch of the log: it ends the producer's transaction, and its epoch may be a new one.

        Return what is known of the producer now, for a map that follows to `adopt`, and the transaction if one was
        open and is aborted by this. A marker of no open transaction, which is one written again, aborts nothing.
        """
        producer_id, producer_epoch = header.producer_id, header.producer_epoch
        known = self._entries.get(producer_id)
        batches: tuple[RememberedBatch, ...]
        if known is None:
            self._make_room()
            batches, first_offset = (), None
        else:
            batches = known.batches if known.producer_epoch == producer_epoch else ()
            first_offset = known.txn_start_offset
        entry = self._entries[producer_id] = ProducerEntry(
            producer_id, producer_epoch, marker.coordinator_epoch, header.max_timestamp, batches
        )
        if first_offset is None:
            return entry, None
        if self._open.pop(producer_id) == self.first_undecided_offset:
            self.first_undecided_offset = next(iter(self._open.values()), None)
        if marker.is_commit:
            return entry, None
        undecided = self.first_undecided_offset
        return entry, AbortedTransaction(
            producer_id=producer_id,
            first_offset=first_offset,
            last_offset=header.last_offset,
            last_stable_offset=header.next_offset if undecided is None else undecided,
        )


def _open_transactions(entries: Iterable[ProducerEntry]) -> list[tuple[ProducerId, Offset]]:
    found = [(entry.txn_start_offset, entry.producer_id) for entry in entries if entry.txn_start_offset is not None]
    return [(producer_id, first_offset) for first_offset, producer_id in sorted(found)]


def _remember(header: BatchHeader) -> RememberedBatch:
    first_sequence, count_behind_it = header.base_sequence, header.last_offset_delta
    return RememberedBatch(
        first_sequence,
        add_to_sequence(first_sequence, count_behind_it),
        header.base_offset,
        Offset(header.base_offset + count_behind_it),
        header.max_timestamp,
    )


def _is_in_order(header: BatchHeader, entry: ProducerEntry) -> bool:
    """Whether neither its epoch nor its sequence speaks against a batch; nor is it one that is sent again."""
    if header.producer_epoch == entry.producer_epoch:
        return header.base_sequence == entry.next_sequence
    return header.producer_epoch > entry.producer_epoch and header.base_sequence == 0


def _is_resend(header: BatchHeader, entry: ProducerEntry, batch: RememberedBatch) -> bool:
    return (
        header.base_sequence == batch.first_sequence
        and header.last_sequence == batch.last_sequence
        and header.producer_epoch == entry.producer_epoch
    )


def _judge_unknown_producer(header: BatchHeader, sequence_max: int | None) -> Refused | None:
    if sequence_max is None or header.base_sequence <= sequence_max:
        return None
    return Refused(
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        f"producer {header.producer_id}: sequence {header.base_sequence} came where {sequence_max} was due, the first "
        "batch of it is still under way",
    )


def _judge_epoch(header: BatchHeader, entry: ProducerEntry) -> Refused | None:
    if header.producer_epoch >= entry.producer_epoch:
        return None
    return Refused(
        ErrorCode.INVALID_PRODUCER_EPOCH,
        f"producer {header.producer_id} has epoch {header.producer_epoch}, the last one seen is {entry.producer_epoch}",
    )


def _judge_sequence(header: BatchHeader, entry: ProducerEntry) -> Refused | None:
    is_same_epoch = header.producer_epoch == entry.producer_epoch
    expected = entry.next_sequence if is_same_epoch else 0
    if header.base_sequence == expected:
        return None
    return Refused(
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        f"producer {header.producer_id}, epoch {header.producer_epoch}: "
        f"sequence {header.base_sequence} came where {expected} was due",
    )


def _refuse_outside(header: BatchHeader, entry: ProducerEntry) -> Refused:
    return Refused(
        ErrorCode.INVALID_TXN_STATE,
        f"producer {header.producer_id} sent a batch without a transaction, its transaction since offset "
        f"{entry.txn_start_offset} is open",
    )
