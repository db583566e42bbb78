"""Completes the rows of change events with the cells that Debezium did not send, because an update left them alone.

A placeholder never stands for NULL. So if the key's earlier rows have no such cell, the row is marked as corrupt. A
value that has no row at all is marked already, and keeps all cells of the previous row.
"""

from collections.abc import Callable

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.log.commit_spans import SpanLookup
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.table.events import RAW, UNSENT
from exactlog.pipeline.export.upsert.order import KEY, oldest_first
from exactlog.pipeline.typed.value_schema import CORRUPT, DELETED


def with_unsent_cells(
    new: pa.Table,
    ranks: pa.Table,
    latest: pa.ChunkedArray,
    read_stored: Callable[[pa.Table], tuple[pa.Table, np.typing.NDArray[np.int64]]],
    columns: ExportColumns,
    *,
    spans: SpanLookup | None,
) -> pa.Table:
    """Return the completed rows of the latest records.

    Args:
        new, ranks: the staged rows, and the rank of each.
        latest: the positions of the latest records among them.
        read_stored: takes keys with a column `winner`, and returns their rows in the table and the `winner` of each.
        spans: see `latest_records`.
    """
    assert columns.value_type is not None, "change events are decoded"
    winners = new.take(latest)
    is_incomplete = pc.and_not(winners[RAW].is_valid(), winners[DELETED])
    if not pc.any(is_incomplete).as_py():
        return winners
    keys = _numbered(ranks.take(latest), "winner").filter(is_incomplete)
    stored, stored_winners = read_stored(keys)
    records = oldest_first(_numbered(ranks, "row").join(keys.select([*KEY, "winner"]), KEY, join_type="inner"), spans)
    history = pa.concat_tables([stored, new.take(records["row"])], promote_options="default")
    owners = np.concatenate([stored_winners, np.asarray(records["winner"])])
    is_stored = np.arange(len(history)) < len(stored)
    is_delete = np.asarray(history[DELETED].fill_null(fill_value=False))

    earlier = columns.value_fields(history)
    fields = columns.value_fields(winners)
    is_lacking = np.zeros(len(winners), np.bool_)
    for name in columns.value_type.names:
        is_wanted = _is_unsent(winners, name)
        if not is_wanted.any():
            continue
        known = np.flatnonzero(is_stored | ~_is_unsent(history, name))
        last = np.full(len(winners), -1)
        np.maximum.at(last, owners[known], known)
        found = earlier[name].take(pa.array(last, mask=(last < 0) | is_delete[last]))
        fields[name] = pc.if_else(is_wanted, found, fields[name])
        is_lacking |= is_wanted & np.asarray(found.is_null())

    cells = {CORRUPT: pc.if_else(is_lacking, winners[RAW], winners[CORRUPT])}
    if columns.is_flat:
        cells |= fields
    else:
        arrays = [field.combine_chunks() for field in fields.values()]
        cells["value"] = pa.StructArray.from_arrays(arrays, fields=list(winners["value"].type))
    return pa.table([cells.get(name, winners[name]) for name in winners.column_names], schema=winners.schema)


def _numbered(rows: pa.Table, name: str) -> pa.Table:
    return rows.append_column(name, pa.array(np.arange(len(rows))))


def _is_unsent(rows: pa.Table, name: str) -> np.typing.NDArray[np.bool_]:
    lists = rows[UNSENT].combine_chunks()
    is_unsent = np.array(pc.and_not(lists.is_null(), rows[DELETED].fill_null(fill_value=False)), np.bool_)
    is_named = pc.equal(pc.utf8_lower(lists.flatten()), pc.utf8_lower(name))  # A rename may have changed the case.
    is_unsent[np.asarray(pc.list_parent_indices(lists).filter(is_named))] = True
    return is_unsent
