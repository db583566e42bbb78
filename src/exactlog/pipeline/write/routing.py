"""Shuffles the rows of a write so that one task owns each target partition.

The `partition` column decides first, then the hash of the key (as in Kafka's clients), then the hash of the value. All
rows for a topic that the driver does not know go to one task, which finds or creates the topic and then chooses the
partitions itself. A stage that Spark reruns may get other rows and route them elsewhere, which `computations` detects.

Unless Spark must sort them, the rows cross the shuffle as serialized Arrow batches, which saves work on each row.

A writer gets the blocks of a shuffle in any order, on a cluster usually those of its own executor first. An old value
of a key could then follow a newer one. So every row is numbered before it crosses a shuffle, by its task and its
position in that task, and is put back into that order afterwards. The number also breaks the ties of `order_by`,
because Spark's sort is not stable.

Only an input of one task skips the shuffle. Several tasks could share the partitions, but the rows of a key that is in
two of them would then be ordered by a race.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain, pairwise
from typing import Final
from zlib import crc32

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyspark import TaskContext
from pyspark.errors import PySparkException
from pyspark.sql import DataFrame
from pyspark.sql import functions as sf
from pyspark.sql.types import ArrayType, StructType

from exactlog.pipeline.capabilities import is_connect
from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.tasks import freeze_modules, map_in_arrow
from exactlog.pipeline.typed.value_schema import quote
from exactlog.pipeline.write.computations import OWNER, STAMP, Stamps, stamped
from exactlog.pipeline.write.partitioner import partitions_of_keys
from exactlog.pipeline.write.pieces import joined, split
from exactlog.pipeline.write.private_names import if_available
from exactlog.pipeline.write.record_input import record_columns
from exactlog.pipeline.write.reordering import in_order
from exactlog.pipeline.write.write_options import WriteOptions

PACKED_BYTES_MAX: Final = 256 * 1024
"""The limit on a packed row. Spark holds whole rows in buffers that it does not count, so large ones exhaust a heap."""

_POSITION: Final = "__exactlog_position"
_ORDER: Final = "__exactlog_order_"
_PACKED: Final = "__exactlog_rows"
_RUNS_STAGES: Final = re.compile("AdaptiveSparkPlan|Exchange|Subquery")
"""Matches a plan that may run jobs when its tasks are counted."""
_HASHES: Final = 2**31
"""The number of distinct key hashes in Kafka's default partitioner."""


class Routing:
    """The routing of one batch. `counts` has the partition count of each known target topic."""

    def __init__(
        self, options: WriteOptions, counts: Mapping[str, int], *, tasks_max: int, order_by: Sequence[str]
    ) -> None:
        self._options = options
        self._counts = counts
        self.owner_count = max(1, min(tasks_max, sum(counts.values())))
        self._sort_columns = {f"{_ORDER}{number}": column for number, column in enumerate(order_by)}
        # The partitions of all topics are numbered consecutively, and dealt out to the tasks.
        self._first_numbers = dict(zip(counts, accumulate(counts.values(), initial=0), strict=False))

    def shuffled(self, df: DataFrame) -> DataFrame:
        """Return the input of the writing tasks, which read it with `records_of`."""
        if not self._sort_columns:
            packed = self._by_owner(df, StructType().add(OWNER, "integer").add(_PACKED, "binary"))
            # The writers' own files are not encrypted.
            return self._sorted(packed) if _may_encrypt_spills(df) else packed
        rows = self._with_sort_columns(df)
        if self._options.is_typed:
            schema = StructType().add("key", "binary").add("value", "binary")
            if self._options.timestamp_column is not None:
                schema.add("timestamp", "timestamp")
            if self._options.avro is None:
                schema.add("headers", ArrayType(StructType().add("name", "string").add("value", "binary")))
        else:
            schema = StructType([field for field in df.schema if field.name != "partition"])
        schema.add("partition", "integer").add(OWNER, "integer")
        for name in self._sort_columns:
            schema.add(rows.schema[name])
        return self._sorted(self._by_owner(rows, schema.toNullable())).drop(*self._sort_columns)

    def gathered(self, df: DataFrame) -> DataFrame:
        """Return all rows in order in one task, which can use `unshuffled`.

        Spark still computes the rows in parallel, but only their writer needs Python. A single writer reads each
        task's output once, so it needs no stamps.
        """
        return self._sorted(_numbered(self._with_sort_columns(df)).repartition(1))

    def needs_shuffle(self, df: DataFrame) -> bool:
        """Return False if the rows need no sorting and are known to be in one task, which can use `unshuffled`."""
        if self._sort_columns or is_connect(df.sparkSession):
            return True
        return not if_available(lambda: _is_one_task(df), otherwise="shuffles every batch")

    def unshuffled(self, rows: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Yield the records of the only task, with the partitions that the shuffle would choose."""
        return (batch.drop_columns([OWNER, *self._sort_columns]) for batch in self._routed(rows))

    def _with_sort_columns(self, df: DataFrame) -> DataFrame:
        """Copy the columns of `order_by`. A name with a dot is a nested field unless a column has that name."""
        copies = [
            sf.col(quote(column) if column in df.columns else column).alias(name)
            for name, column in self._sort_columns.items()
        ]
        return df.select("*", *copies) if copies else df

    def _sorted(self, numbered: DataFrame) -> DataFrame:
        return numbered.sortWithinPartitions(*self._sort_columns, _POSITION).drop(_POSITION)

    def _by_owner(self, df: DataFrame, schema: StructType) -> DataFrame:
        rows = _numbered(map_in_arrow(df, self._stamped, schema.add(STAMP, "long")))
        if hasattr(type(rows), "repartitionById"):
            return rows.repartitionById(self.owner_count, OWNER)
        return rows.repartition(self.owner_count, OWNER)  # Spark 4.0 hashes the owner, which balances less evenly.

    def _stamped(self, rows: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Yield the output of one task before the shuffle."""
        context = TaskContext.get()
        assert context is not None, "only Spark's tasks call this"
        output = self._routed(rows) if self._sort_columns else self._packed(rows)
        yield from stamped(output, task=context.partitionId(), owner_count=self.owner_count)
        freeze_modules()

    def _packed(self, rows: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for batch in joined(self._routed(rows), lambda: self.owner_count):
            owners, packed = [], []
            for owner, records in _records_by_owner(batch):
                for piece in split(records, bytes_max=PACKED_BYTES_MAX):
                    owners.append(owner)
                    packed.append(_serialized(piece))
            yield pa.record_batch({OWNER: pa.array(owners, pa.int32()), _PACKED: pa.array(packed, pa.binary())})

    def _routed(self, rows: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Yield the columns of the records, their partitions, their owners and the sort columns."""
        with preserve_hints():
            for batch in rows:
                (records,) = record_columns([batch.drop_columns(list(self._sort_columns))], self._options)
                columns = {name: records[name] for name in records.schema.names if name != "partition"}
                columns["partition"], columns[OWNER] = self._targets(records)
                yield pa.record_batch(columns | {name: batch[name] for name in self._sort_columns})

    def _targets(self, records: pa.RecordBatch) -> tuple[pa.Array, pa.Array]:
        """Return each record's partition and the task that owns it. The task rejects an invalid topic or partition."""
        if self._options.topic is None:
            encoded = records["topic"].fill_null("").dictionary_encode()
            topics = encoded.dictionary.to_pylist()
            codes = encoded.indices.to_numpy()
        else:
            topics = [self._options.topic]
            codes = np.zeros(len(records), np.int32)
        counts = np.array([self._counts.get(topic, 0) for topic in topics], np.int64)[codes]
        firsts = np.array([self._first_numbers.get(topic, crc32(topic.encode())) for topic in topics], np.int64)[codes]
        partitions = pa.nulls(len(records), pa.int32())
        if "partition" in records.schema.names:
            partitions = records["partition"].cast(pa.int32())
        if partitions.null_count:
            hashed = pa.array(_hashes(records) % counts.clip(1), pa.int32(), mask=counts == 0)
            partitions = pc.coalesce(partitions, hashed)
        numbers = firsts + np.where(counts == 0, 0, partitions.fill_null(0).to_numpy())
        return partitions, pa.array(numbers % self.owner_count, pa.int32())


def records_of(shuffled: Iterable[pa.RecordBatch], stamps: Stamps) -> Iterator[pa.RecordBatch]:
    """Yield the records in a task's part of `Routing.shuffled` in order, and collect its stamps."""
    rest = map(stamps.take_from, shuffled)
    if (first := next(rest, None)) is None:
        return
    batches = chain([first], rest)
    if _PACKED not in first.schema.names:
        yield from batches
        return
    if _POSITION in first.schema.names:
        pieces = in_order((row[_POSITION], row[_PACKED]) for batch in batches for row in batch.to_pylist())
    else:  # Spark has sorted them.
        pieces = (piece for batch in batches for piece in batch[_PACKED].to_pylist())
    for piece in pieces:
        yield from pa.ipc.open_stream(piece)


def _numbered(rows: DataFrame) -> DataFrame:
    """Add a number that has each row's task in its upper bits, and its position in that task in the lower ones."""
    return rows.selectExpr("*", f"monotonically_increasing_id() AS {_POSITION}")


def _may_encrypt_spills(df: DataFrame) -> bool:
    try:
        return str(df.sparkSession.conf.get("spark.io.encryption.enabled", "false")).strip().lower() == "true"
    except PySparkException:  # A managed service may show only a list of settings.
        return True


def _records_by_owner(batch: pa.RecordBatch) -> Iterator[tuple[int, pa.RecordBatch]]:
    order = pc.sort_indices(batch[OWNER])  # This sort is stable.
    runs = pc.run_end_encode(batch[OWNER].take(order))
    records = batch.drop_columns([OWNER])
    bounds = pairwise([0, *runs.run_ends.to_pylist()])
    for owner, (start, end) in zip(runs.values.to_pylist(), bounds, strict=True):
        yield owner, records.take(order[start:end])


def _is_one_task(df: DataFrame) -> bool:
    execution = df._jdf.queryExecution()  # noqa: SLF001  no public API counts the tasks without running a stage
    return not _RUNS_STAGES.search(execution.executedPlan().toString()) and execution.toRdd().getNumPartitions() <= 1


def _serialized(records: pa.RecordBatch) -> bytes:
    """Encode a batch as an Arrow stream."""
    return b"".join((records.schema.serialize(), records.serialize()))


def _hashes(records: pa.RecordBatch) -> np.typing.NDArray[np.int64]:
    hashes = np.full(len(records), -1, np.int64)
    if "key" in records.schema.names:
        hashes = partitions_of_keys(records["key"].cast(pa.binary()), partition_count=_HASHES)
    keyless = np.flatnonzero(hashes < 0)
    if not len(keyless):
        return hashes
    values = records["value"].cast(pa.binary()).take(keyless).fill_null(b"")
    hashes[keyless] = [crc32(value) for value in values.to_numpy(zero_copy_only=False)]
    return hashes
