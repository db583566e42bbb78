"""Applies exported records to a Delta table that holds the latest row of each key.

Within a partition, the higher offset is the later record. A key appears in several partitions only if the partition
count or the partitioner changed, and the timestamp then decides. A record without a key replaces nothing, so it is
always added.
"""

from collections.abc import Sequence
from datetime import date
from pathlib import Path
from typing import TYPE_CHECKING, Final

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from exactlog.pipeline.export.tasks import DATE, WrittenFile
from exactlog.pipeline.typed.value_schema import CORRUPT

if TYPE_CHECKING:
    from deltalake import DeltaTable
    from deltalake.transaction import CommitProperties

_IS_LATER: Final = "(s.`partition` = t.`partition` OR coalesce(s.`timestamp` >= t.`timestamp`, true))"
_INDEX: Final = "index"


def merge_files(table: "DeltaTable", root: Path, files: Sequence[WrittenFile], properties: "CommitProperties") -> None:
    """Merge the rows of the files into the table in one commit. Delta makes no commit if no row changes."""
    is_by_date = bool(table.metadata().partition_columns)
    rows = latest_rows(pa.concat_tables(_read(root, file, is_by_date=is_by_date) for file in files))
    is_tombstone = "(s.`value` IS NULL" + (f" AND s.{CORRUPT} IS NULL)" if CORRUPT in rows.column_names else ")")
    (
        table.merge(
            rows,
            "s.`topic` = t.`topic` AND s.`key` = t.`key`",
            source_alias="s",
            target_alias="t",
            commit_properties=properties,
        )
        .when_matched_delete(f"{_IS_LATER} AND {is_tombstone}")
        .when_matched_update_all(_IS_LATER)
        .when_not_matched_insert_all(f"NOT {is_tombstone}")
        .execute()
    )


def latest_rows(rows: pa.Table) -> pa.Table:
    """Keep the latest row of each topic and key, and all rows without a key."""
    order = rows.select(["topic", "key", "partition", "offset", "timestamp"])
    order = order.append_column(_INDEX, pa.array(np.arange(rows.num_rows)))
    keyed = order.filter(order["key"].is_valid())
    keyed = _last_of_each(keyed, ["topic", "key", "partition"], by=["offset"])
    keyed = _last_of_each(keyed, ["topic", "key"], by=["timestamp", "partition"])
    keyless = order.filter(order["key"].is_null())
    return rows.take(np.sort(np.concatenate([keyed[_INDEX].to_numpy(), keyless[_INDEX].to_numpy()])))


def _last_of_each(rows: pa.Table, group: list[str], *, by: list[str]) -> pa.Table:
    ordered = rows.sort_by([(name, "ascending") for name in by])
    ranked = ordered.append_column("rank", pa.array(np.arange(rows.num_rows)))
    return ordered.take(ranked.group_by(group).aggregate([("rank", "max")])["rank_max"])


def _read(root: Path, file: WrittenFile, *, is_by_date: bool) -> pa.Table:
    with pq.ParquetFile(root / file.path) as parquet:
        rows = parquet.read()
    day = pa.scalar(file.date and date.fromisoformat(file.date), pa.date32())
    return rows.append_column(DATE, pa.repeat(day, rows.num_rows)) if is_by_date else rows
