"""Finds the change events that update or delete a row which the table never had."""

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.export.table.events import TableEvent
from exactlog.pipeline.export.upsert.order import KEY


def changes_of_unknown_rows(new: pa.Table, operations: pa.ChunkedArray, known: pa.Table) -> list[TableEvent]:
    """Return the last event of each partition that is the first of such a row.

    Args:
        new, operations: the rank and the `op` of each new record.
        known: the ranks of the table's rows and deleted keys.
    """
    is_change = pc.is_in(operations, pa.array(["u", "d"]))
    changes = new.filter(is_change)
    if not changes.num_rows:
        return []
    created = new.filter(pc.invert(pc.or_(is_change, new["is_deleted"])))  # An unreadable event may be an insert.
    unknown = changes.join(pa.concat_tables([known.select(KEY), created.select(KEY)]), KEY, join_type="left anti")
    first = unknown.group_by([*KEY, "partition"]).aggregate([("offset", "min"), ("timestamp", "min")])
    last = first.group_by(["topic", "partition"]).aggregate([("offset_min", "max"), ("timestamp_min", "max")])
    columns = (last[name].to_pylist() for name in ("topic", "partition", "offset_min_max", "timestamp_min_max"))
    return [
        TableEvent(topic, partition, offset, is_truncate=False, time_ms=micros // 1000)
        for topic, partition, offset, micros in zip(*columns, strict=True)
    ]
