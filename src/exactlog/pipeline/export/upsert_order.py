"""Decides which record of a key is its latest, in a way that does not depend on the order of the export's commits.

Within a partition, the higher offset is the later record. A key is in several partitions if producers use different
partitioners, or if the partition count changed. The partition that holds the key's newest timestamp then wins, and the
higher partition wins a tie. A corrupt record loses against every other record.

So each record has a rank, `(is_good, timestamp, partition)`, and the highest rank of a key names the partition whose
last record is the latest. A maximum is the same in any order, so an export has to remember only the highest rank.
"""

from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Struct

RANKS: Final = pa.schema(
    [
        ("topic", pa.string()),
        ("key", pa.binary()),
        ("is_good", pa.bool_()),
        ("timestamp", pa.int64()),
        ("partition", pa.int32()),
    ]
)
"""A key and a rank. The timestamp is in microseconds."""

KEY: Final = ["topic", "key"]
_NO_TIMESTAMP: Final = -(2**63)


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


def ranks_of(
    *,
    topic: pa.ChunkedArray,
    key: pa.ChunkedArray,
    is_good: pa.Array,
    timestamp: pa.ChunkedArray,
    partition: pa.ChunkedArray,
) -> pa.Table:
    micros = timestamp.cast(pa.timestamp("us", "UTC")).cast(pa.int64()).fill_null(_NO_TIMESTAMP)
    return pa.table([topic, key, is_good, micros, partition], RANKS.names).cast(RANKS)


def highest_ranks(ranks: pa.Table) -> pa.Table:
    """Keep the highest rank of each key."""
    return _last_of_each(ranks, KEY, by=["is_good", "timestamp", "partition"])


def keys_in_several_partitions(ranks: pa.Table) -> pa.Table:
    """Return the keys whose latest record depends on timestamps."""
    bounds = ranks.group_by(KEY).aggregate([("partition", "min"), ("partition", "max")])
    return bounds.filter(pc.not_equal(bounds["partition_min"], bounds["partition_max"])).select(KEY)


def latest_records(new: pa.Table, offsets: pa.ChunkedArray, known: pa.Table) -> Latest:
    """Find the new records that become the latest of their keys.

    Args:
        new: the ranks of the new records. Each comes after all exported records of its partition.
        offsets: their offsets.
        known: ranks of exported records. They include the highest one of each key in `new` that has been exported.
    """
    same_source = [*KEY, "is_good", "partition"]
    numbered = new.append_column("offset", offsets).append_column("row", pa.array(np.arange(new.num_rows)))
    last = _last_of_each(numbered, same_source, by=["offset"])
    last = last.select([*same_source, "row"]).append_column("own", last["timestamp"])
    found = highest_ranks(pa.concat_tables([known, new])).join(last, same_source, join_type="inner")
    return Latest(found["row"], found.select(RANKS.names), pc.greater(found["timestamp"], found["own"]))


def _last_of_each(rows: pa.Table, group: list[str], *, by: list[str]) -> pa.Table:
    ordered = rows.sort_by([(name, "ascending") for name in by])
    numbered = ordered.append_column("position", pa.array(np.arange(rows.num_rows)))
    return ordered.take(numbered.group_by(group).aggregate([("position", "max")])["position_max"])
