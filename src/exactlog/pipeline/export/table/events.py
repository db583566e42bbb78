"""Stages Debezium events for an upsert, and finds those that it cannot apply by key.

Those are truncates, and changes of rows that have no key.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.losses import how_to_accept
from exactlog.pipeline.export.table.snapshot_marks import SnapshotMark, marks_in, position_at
from exactlog.pipeline.typed.value_schema import CORRUPT, DELETED

if TYPE_CHECKING:
    import pyarrow as pa

    from exactlog.pipeline.typed.records import TypedRows

UNSENT: Final = "_exactlog_unsent"
"""A staged column: the fields whose cells come from the key's previous row. NULL stands for all fields."""
RAW: Final = "_exactlog_raw"
"""A staged column: the value that marks the row if there is no such cell."""
OPERATION: Final = "_exactlog_op"
"""A staged column: the event's `op`."""

_ACCEPT: Final = f"To continue with a table that differs from its source, {how_to_accept('change-not-applied')}."


class ChangeNotAppliedError(ExactlogError):
    """A change event does not say which rows of an upsert table it changes."""

    code = "change-not-applied"


class TableEvent(Struct, frozen=True):
    """A truncate, or else an update or a delete whose key is missing or unknown."""

    topic: str
    partition: int
    offset: int
    is_truncate: bool
    time_ms: int


class TableEvents:
    """Collects the last event of each kind in each partition that a task reads, and the marks of snapshots."""

    def __init__(self, columns: ExportColumns) -> None:
        self.snapshot_marks: list[SnapshotMark] = []
        self._columns = columns
        self._last: dict[tuple[str, int, bool], TableEvent] = {}

    def found(self) -> tuple[TableEvent, ...]:
        return tuple(self._last.values())

    def take(self, records: "pa.RecordBatch") -> "pa.RecordBatch":
        """Note the events among records. Return their staged rows, in which a truncate is a delete of no key."""
        import numpy as np  # noqa: PLC0415  optional dependency
        import pyarrow as pa  # noqa: PLC0415
        import pyarrow.compute as pc  # noqa: PLC0415

        typed = self._columns.decode(records)
        assert typed.events is not None, "the values are change events"
        unfit = pc.if_else(typed.is_unfit, typed.corrupt, pa.nulls(len(records), typed.corrupt.type))
        rows = self._columns.build(records, typed._replace(corrupt=unfit))
        numbers = pc.indices_nonzero(pc.or_(records["key"].is_null(), typed.is_unfit))
        operations = typed.events.field("op").take(numbers).to_pylist()
        keys = records.take(numbers).select(["topic", "key"]).to_pylist()
        is_truncate = np.zeros(len(rows), np.bool_)
        for number, record, operation in zip(numbers.to_pylist(), keys, operations, strict=True):
            if operation == "t" or (operation in {"u", "d"} and record["key"] is None):
                is_truncate[number] = operation == "t"
                partition, offset, time_ms = position_at(records, number)
                event = TableEvent(record["topic"], partition, offset, operation == "t", time_ms)
                self._last[event.topic, event.partition, event.is_truncate] = event
        for name, cell in {self._columns.name_of("key"): None, CORRUPT: None, DELETED: True}.items():
            field = rows.schema.field(name)
            repeated = pa.repeat(pa.scalar(cell, field.type), len(rows))  # `text_columns.kept` says why.
            cells = pc.if_else(pa.array(is_truncate), repeated, rows[name])
            rows = rows.set_column(rows.schema.get_field_index(name), field, cells)
        self.snapshot_marks += marks_in(records, typed.events.field("snapshot"))
        rows = rows.append_column(OPERATION, typed.events.field("op"))
        return rows.append_column(UNSENT, self._kept_cells(typed)).append_column(RAW, typed.corrupt)

    def _kept_cells(self, typed: "TypedRows") -> "pa.Array":
        """Return the column `UNSENT`. It includes a snapshot's cells that do not fit, which must erase no good cell."""
        import pyarrow as pa  # noqa: PLC0415  optional dependency
        import pyarrow.compute as pc  # noqa: PLC0415

        assert typed.events is not None, "the values are change events"
        unsent = typed.events.field("unsent")
        nulls = typed.events.field("nulls")
        unfit = pc.indices_nonzero(pc.and_(typed.is_unfit, nulls.is_valid())).to_pylist()
        if not unfit:
            return unsent
        lists = unsent.to_pylist()
        fields = list(zip(self._columns.value_type or (), typed.columns, strict=True))
        for index in unfit:
            true_nulls = {name.lower() for name in nulls[index].as_py()}
            empty = (field.name for field, cells in fields if not cells[index].is_valid)
            lists[index] = [name for name in empty if name.lower() not in true_nulls]
        return pa.array(lists, unsent.type)


def rejection_of(event: TableEvent, partition_counts: Mapping[str, int]) -> ChangeNotAppliedError | None:
    """Return why an upsert cannot apply an event, or None if it can."""
    where = f"offset {event.offset} of topic {event.topic}, partition {event.partition}"
    if not event.is_truncate:
        return ChangeNotAppliedError(
            f"{where} updates or deletes a row but has no key, so the upsert cannot find that row",
            hint=f"Give the source table a primary key, or set Debezium's message.key.columns. {_ACCEPT}",
        )
    if event.partition or partition_counts[event.topic] > 1:
        return ChangeNotAppliedError(
            f"{where} truncates the source table, but the log does not say which records of the topic's other "
            "partitions came before it",
            hint=f"Take a new snapshot into a topic with one partition, and export that into a new table. {_ACCEPT}",
        )
    return None


def truncated_offsets(events: Sequence[TableEvent]) -> dict[str, int]:
    """Return the offset of the last truncate in each topic."""
    return {event.topic: event.offset for event in sorted(events, key=lambda each: each.offset) if event.is_truncate}
