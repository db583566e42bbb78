"""Decides which record of a key is its latest, in a way that does not depend on the order of the export's commits.

Within a partition, the higher offset is the later record. That holds for a corrupt record too, because the row that it
outdates must not look current. A key is in several partitions if producers use different partitioners, or if the
partition count changed. One of two rules then applies:

- By default, the broker's order decides. Each record has a `CommitSpan`, and the export fails if the spans overlap.
- If the user orders by timestamp, the partition with the key's newest timestamp wins, and the higher one wins a tie.

Both rules store their result as a rank, `(timestamp, partition, offset)`. The highest rank of a key names its latest
record, so an export has to remember only that one. To keep that true, the latest record inherits the highest timestamp
of its key if its own is older.
"""

from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Struct

from exactlog.core.log.commit_spans import UNKNOWN_SPAN, SpanLookup
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.table.target import KeyOrderUnknownError
from exactlog.pipeline.typed.text_columns import kept

RANKS: Final = pa.schema(
    [
        ("topic", pa.string()),
        ("key", pa.binary()),
        ("timestamp", pa.int64()),
        ("partition", pa.int32()),
        ("offset", pa.int64()),
        ("is_deleted", pa.bool_()),
        ("after_ms", pa.int64()),
        ("until_ms", pa.int64()),
        ("is_tied", pa.bool_()),
    ]
)
"""A key, a rank, and the record that has it. docs/formats/export_state.md describes the columns."""

KEY: Final = ["topic", "key"]
_SAME_SOURCE: Final = [*KEY, "partition"]
_NO_TIMESTAMP: Final = -(2**63)
_DEFAULTS: Final = {"offset": -1, "is_deleted": False, **UNKNOWN_SPAN._asdict(), "is_tied": False}


class Latest(Struct, frozen=True):
    """The new records that are the latest of their keys.

    Attributes:
        rows: their positions among the new records.
        ranks: the highest rank of each one's key.
        is_outranked: whether that rank is higher than the record's own, because of an earlier record's timestamp.
    """

    rows: pa.ChunkedArray
    ranks: pa.Table
    is_outranked: pa.ChunkedArray


def ranks_of(records: pa.Table, *, is_deleted: pa.Array) -> pa.Table:
    """Rank records, which have the log's columns topic, key, partition, offset, timestamp and timestamp_type."""
    micros = records["timestamp"].cast(pa.timestamp("us", "UTC")).cast(pa.int64())
    appended_ms = kept(pc.divide(micros, 1000), pc.equal(records["timestamp_type"], "LogAppendTime"))
    columns = {name: records[name] for name in (*KEY, "partition", "offset")} | {
        "is_deleted": is_deleted,
        "timestamp": micros.fill_null(_NO_TIMESTAMP),
        "after_ms": pc.subtract(appended_ms, 1).fill_null(UNKNOWN_SPAN.after_ms),
        "until_ms": appended_ms.fill_null(UNKNOWN_SPAN.until_ms),
    }
    return as_ranks(pa.table(columns))


def as_ranks(rows: pa.Table) -> pa.Table:
    """Select the columns of `RANKS`, with defaults for those that marks of format 1 lack."""
    columns = [
        rows[name] if name in rows.column_names else pa.repeat(_DEFAULTS[name], len(rows)) for name in RANKS.names
    ]
    return pa.table(columns, RANKS.names).cast(RANKS)


def highest_ranks(ranks: pa.Table) -> pa.Table:
    """Keep the highest rank of each key."""
    return _last_of_each(ranks, KEY, by=["timestamp", "partition", "offset"])


def latest_records(new: pa.Table, known: pa.Table, spans: SpanLookup | None) -> Latest:
    """Find the new records that become the latest of their keys.

    Args:
        new: the ranks of the new records. Each comes after all exported records of its partition.
        known: ranks of exported records. They include the highest one of each key in `new` that has been exported.
        spans: the source of the broker's order, or None to order by timestamp.

    Raises:
        KeyOrderUnknownError: a key's row depends on the order of records whose spans overlap.
    """
    new = _numbered(new, np.arange(new.num_rows))
    if spans is not None:
        new = _without_losers(new, highest_ranks(known), spans)
    last = _last_of_each(new, _SAME_SOURCE, by=["offset"]).drop_columns("timestamp")
    highest = highest_ranks(pa.concat_tables([known, new.select(RANKS.names)]))
    found = highest.select([*_SAME_SOURCE, "timestamp"]).join(last, _SAME_SOURCE, join_type="inner")
    return Latest(found["row"], found.select(RANKS.names), pc.greater(found["timestamp"], found["own"]))


def oldest_first(ranks: pa.Table, spans: SpanLookup | None) -> pa.Table:
    """Sort new records so that those of each key are in order. `spans` is as in `latest_records`."""
    ranks = _with_totals(ranks, ("partition", "min"), ("partition", "max"))
    has_moved = pc.field("partition_min") != pc.field("partition_max")
    moved = ranks.filter(has_moved)
    if spans is not None:
        moved = _with_spans(moved, spans)
    moved = moved.sort_by("offset")
    times = moved["timestamp" if spans is None else "until_ms"].to_pylist()
    # Within a partition the offsets decide, so a record inherits a newer time from its key's earlier records there.
    newest: dict[tuple[object, ...], int] = {}
    for index, source in enumerate(zip(*(moved[name].to_pylist() for name in (*KEY, "partition")), strict=True)):
        times[index] = newest[source] = max(times[index], newest.get(source, _NO_TIMESTAMP))
    order = np.lexsort((np.asarray(moved["partition"]), np.array(times, np.int64)))
    return pa.concat_tables([ranks.filter(~has_moved).sort_by("offset"), moved.take(order)])


def _without_losers(new: pa.Table, known: pa.Table, spans: SpanLookup) -> pa.Table:
    """Keep only the latest record of each key that is in several partitions, or none if it has been exported."""
    both = pa.concat_tables([_numbered(known, np.full(known.num_rows, -1)), new])
    keys = both.group_by(KEY).aggregate([("partition", "min"), ("partition", "max"), ("is_tied", "any")])
    keys = keys.filter((pc.field("partition_min") != pc.field("partition_max")) | pc.field("is_tied_any")).select(KEY)
    if not keys.num_rows:
        return new
    rivals = both.join(keys, KEY, join_type="left semi")
    rivals = rivals.append_column("is_new", pc.greater_equal(rivals["row"], 0))
    # A tied mark also stands for deletes in other partitions, so a higher offset does not replace it.
    rivals = _with_spans(_last_of_each(rivals, [*KEY, "partition", "is_tied"], by=["is_new", "offset"]), spans)
    rivals = _with_totals(rivals, ("after_ms", "max")).filter(pc.field("until_ms") > pc.field("after_ms_max"))
    rivals = _with_totals(rivals, ("row", "count"), ("is_deleted", "all"), ("until_ms", "max"))
    _require_order(rivals.filter((pc.field("row_count") > 1) & ~pc.field("is_deleted_all")))
    winners = _last_of_each(rivals.filter(pc.field("is_new")), KEY, by=["partition"])
    least = known.select(KEY).append_column("least", pc.add(known["timestamp"], 1))  # It outranks the exported record.
    winners = winners.join(least, KEY, join_type="left outer")
    columns = {name: winners[name] for name in new.column_names} | {
        "timestamp": pc.max_element_wise(winners["timestamp"], winners["least"]),
        "after_ms": winners["after_ms_max"],
        "until_ms": winners["until_ms_max"],
        "is_tied": pc.greater(winners["row_count"], 1),
    }
    return pa.concat_tables([new.join(keys, KEY, join_type="left anti"), pa.table(columns)])


def _with_spans(ranks: pa.Table, spans: SpanLookup) -> pa.Table:
    """Look up the spans that are not known yet."""
    is_wanted = (pc.field("until_ms") == UNKNOWN_SPAN.until_ms) & (pc.field("offset") >= 0) & ~pc.field("is_tied")
    parts, wanted = [ranks.filter(~is_wanted)], ranks.filter(is_wanted)
    for name in wanted.group_by(["topic", "partition"]).aggregate([]).to_pylist():
        part = wanted.filter((pc.field("topic") == name["topic"]) & (pc.field("partition") == name["partition"]))
        part = part.sort_by("offset")
        found = np.array(spans(TopicPartition(name["topic"], name["partition"]), part["offset"].to_pylist()), np.int64)
        for column, values in zip(("after_ms", "until_ms"), found.T, strict=True):
            part = part.set_column(part.schema.get_field_index(column), column, pa.array(values))
        parts.append(part)
    return pa.concat_tables(parts)


def _require_order(unordered: pa.Table) -> None:
    if not unordered.num_rows:
        return
    records = unordered.sort_by([(name, "ascending") for name in (*KEY, "partition")])
    topic, key = (records[name][0].as_py() for name in KEY)
    places = " and ".join(
        f"partition {each['partition']}"
        + (f" at offset {each['offset']}" if each["offset"] >= 0 else "")
        + (" (deleted in other partitions too)" if each["is_tied"] else "")
        for each in records.filter((pc.field("topic") == topic) & (pc.field("key") == key)).to_pylist()
    )
    count = records.group_by(KEY).aggregate([]).num_rows
    raise KeyOrderUnknownError(
        f"the key {key[:100]!r} of topic {topic} is in {places}, and the log does not say which record is the latest; "
        f"this applies to {count} key(s), and nothing of this step was added",
        hint="If the records' timestamps are the order that you want, pass --order-by-timestamp or "
        "order_by_timestamp=True. To avoid this, give all producers one partitioner.",
    )


def _numbered(ranks: pa.Table, rows: np.typing.NDArray[np.int64]) -> pa.Table:
    """Add each record's position among the new ones, which is -1 if it has been exported, and its own timestamp."""
    return ranks.append_column("row", pa.array(rows, pa.int64())).append_column("own", ranks["timestamp"])


def _with_totals(rows: pa.Table, *aggregates: tuple[str, str]) -> pa.Table:
    """Add aggregates over each key to its rows, in columns named `<column>_<function>`."""
    return rows.join(rows.group_by(KEY).aggregate(list(aggregates)), KEY, join_type="inner")


def _last_of_each(rows: pa.Table, group: list[str], *, by: list[str]) -> pa.Table:
    ordered = rows.sort_by([(name, "ascending") for name in by])
    numbered = ordered.append_column("position", pa.array(np.arange(rows.num_rows)))
    return ordered.take(numbered.group_by(group).aggregate([("position", "max")])["position_max"])
