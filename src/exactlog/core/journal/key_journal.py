"""Plans the changes that batches of actions make to one journal in a store. All stores share these rules.

A store reads the head row, calls `plan_batches`, and executes the steps in order. Event rows are written before the
head row that makes them visible, and deleted before the head row that records the deletion. After a crash between two
steps the same batches are applied again: an action at or before the head row's offset is skipped, and an unfinished one
is repeated.

| action | without a head row | with a head row |
|---|---|---|
| append | write rows, create the head | write rows above the last number; update last number, offset and expiry |
| delete | create a head at that number | delete rows up to the number; raise `delete_to`, update the offset |
| purge | delete rows that a crash left | delete all rows, the snapshots, and then the head |
| mark | nothing | nothing |

Before a purge, the replicator must also move its pointer (see `purge_cuts.py`).

An action whose expectation fails is ignored. So is an event whose number is not above the last one, and its append is
reported as a fork.
"""

from collections.abc import Sequence
from itertools import batched
from typing import Final

from exactlog.core.journal import state as states
from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.batches import AppendBatch, Batch, DeleteBatch, PurgeBatch
from exactlog.core.journal.errors import COPY_HINT, Repartitioned
from exactlog.core.journal.event_rows import payload_of, rows_of
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.expiry import Expiry, expiry_of
from exactlog.core.journal.key_plan import Fork, KeyPlan, PlanContext
from exactlog.core.journal.keys import SEQ_NR_MIN, LogPosition, SeqNr, SeqRange, record_id_of
from exactlog.core.journal.rows import DeleteRows, DropHead, DropSnapshots, HeadRow, PutHead, Step, WriteRows
from exactlog.core.model.ids import Offset

ROWS_PER_STEP_MAX: Final = 10_000
"""Rows in one `WriteRows` step. This bounds what a store handles at a time, however long a poll is."""


def plan_batches(head: HeadRow | None, batches: Sequence[Batch], context: PlanContext) -> KeyPlan:
    """Return the steps that apply batches of one journal, given in log order, to its head row.

    Raises:
        DecodeError: an append that takes effect is malformed. The message names the partition and offset.
        Repartitioned: the head row is from another partition, so the offsets cannot be compared.
    """
    if head is not None and head.place.partition != context.topic_partition.partition:
        raise Repartitioned(
            f"a journal that is stored for partition {head.place.partition} has actions in {context.topic_partition}",
            hint=COPY_HINT,
        )
    builder = _PlanBuilder(head, context)
    for batch in batches:
        builder.apply(batch)
    return builder.plan()


class _PlanBuilder:
    """Accumulates the steps of a plan and the head row that results from them.

    The rows of consecutive appends are buffered and written with a single head row. Until `_flush`, `_head` is ahead of
    the steps.
    """

    def __init__(self, head: HeadRow | None, context: PlanContext) -> None:
        self._head = head
        self._context = context
        self._rows: list[EventRow] = []
        self._has_head_to_put = False
        self._steps: list[Step] = []
        self._forks: list[Fork] = []
        self._rejected: list[int] = []

    def plan(self) -> KeyPlan:
        self._flush()
        return KeyPlan(
            steps=tuple(self._steps), head=self._head, forks=tuple(self._forks), refused=tuple(self._rejected)
        )

    def apply(self, batch: Batch) -> None:
        applied_to = -1 if self._head is None else self._head.offset
        is_repeated_purge = isinstance(batch, PurgeBatch) and batch.offset == applied_to
        if batch.offset <= applied_to and not is_repeated_purge:
            return
        if not batch.expect.holds(self._state):
            self._rejected.append(batch.offset)
            return
        match batch:
            case AppendBatch():
                for record in batch.records:
                    if record.offset > applied_to:
                        self._append(record, batch)
            case DeleteBatch():
                self._delete(batch)
            case PurgeBatch():
                self._purge(batch)

    @property
    def _state(self) -> states.JournalState | None:
        return None if self._head is None else self._head.state

    def _append(self, record: ActionRecord, batch: AppendBatch) -> None:
        append = record.action
        assert isinstance(append, Append)
        state = self._state
        payload = payload_of(record)
        next_free_seq_nr = states.next_free_seq_nr(state)
        if append.range.first < next_free_seq_nr:
            self._forks.append(Fork(record.offset, append.range, next_free_seq_nr - 1))
        first = min(append.range.first, batch.first_seq_nr)  # a dropped append still starts the journal
        record_id = None
        if state is None:
            record_id = append.starts or record_id_of(self._context.topic_partition, batch.first_offset)
        after = states.append(state, first=first, last=append.range.last, record_id=record_id)
        rows = rows_of(record, payload, record_id=after.record_id)
        self._rows += [row for row in rows if row.seq_nr >= next_free_seq_nr]
        expiry = expiry_of(payload.expire_after, timestamp_ms=record.timestamp_ms)
        self._move_head(after, record.offset, origin=append.origin, expiry=expiry)

    def _delete(self, batch: DeleteBatch) -> None:
        """Delete the rows before updating the head. In the other order, a crash would leave rows behind forever."""
        state = self._state
        record_id = batch.starts or record_id_of(self._context.topic_partition, batch.first_offset)
        after = states.delete(state, to=batch.to, record_id=record_id)
        self._flush()
        if state is not None and not after.is_reset and after.delete_to > state.delete_to:
            self._drop_rows(state.delete_to + 1, after.delete_to)
        expiry = None if self._head is None else self._head.expiry
        self._move_head(after, batch.offset, origin=batch.origin, expiry=expiry)

    def _purge(self, batch: PurgeBatch) -> None:
        self._flush()
        rows_from, rows_to = int(SEQ_NR_MIN), batch.dropped_to
        if self._head is not None:
            rows_from, rows_to = self._head.state.delete_to + 1, max(self._head.rows_to, batch.dropped_to)
        if batch.dropped_to:  # a crash may have left rows of the dropped appends
            rows_from = SEQ_NR_MIN
        if rows_from <= rows_to:
            self._drop_rows(rows_from, rows_to)
        if self._head is not None or batch.dropped_to:
            position = LogPosition(self._context.topic_partition.partition, Offset(batch.offset))
            self._steps.append(DropSnapshots(position))
        if self._head is not None:
            self._steps.append(DropHead())
            self._head = None

    # --- steps --------------------------------------------------------------------------------------------------------

    def _move_head(self, state: states.JournalState, offset: int, *, origin: str | None, expiry: Expiry | None) -> None:
        head, now_ms = self._head, self._context.now_ms
        self._head = HeadRow(
            place=LogPosition(self._context.topic_partition.partition, Offset(offset)),
            segment_size=self._segment_size,
            seq_nr=state.seq_nr,
            delete_to=state.delete_to or None,
            created_ms=now_ms if head is None else head.created_ms,
            updated_ms=now_ms,
            expiry=expiry,
            record_id=state.record_id,
            origin=origin,
            is_reset=state.is_reset,
        )
        self._has_head_to_put = True

    def _flush(self) -> None:
        for rows in batched(self._rows, ROWS_PER_STEP_MAX, strict=False):
            self._steps.append(WriteRows(rows, self._segment_size))
        self._rows.clear()
        if self._has_head_to_put:
            assert self._head is not None
            self._steps.append(PutHead(self._head))
        self._has_head_to_put = False

    def _drop_rows(self, first: int, last: int) -> None:
        self._steps.append(DeleteRows(SeqRange(SeqNr(first), SeqNr(last)), self._segment_size))

    @property
    def _segment_size(self) -> int:
        return self._context.segment_size if self._head is None else self._head.segment_size
