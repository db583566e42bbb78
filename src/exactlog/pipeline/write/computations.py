"""Checks that all writers of a batch have read the same computation of its rows.

When Spark loses shuffle files or cached blocks, it computes them again, and reruns only the unfinished writers. Suppose
that each row's key is a new UUID. Row 7 belongs to writer 1 in the first computation, and to writer 0 in the second.
If only writer 0 had finished before the loss, neither writes the row. A row that moves the other way is written twice.

So each task before the shuffle sends every owner a stamp, with its number and a checksum of all its output. Spark keeps
or loses the stamp together with that task's rows for that owner. If all owners have the same stamps, they have read the
same output of each task. A random stamp would also show that, but would reject a rerun that gives the same bytes.

The driver gets one digest for each owner, however many tasks there are before the shuffle.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import pyarrow as pa
from crc32c import crc32c

from exactlog.pipeline.errors import changed_rows_error

OWNER: Final = "__exactlog_owner"
"""The column by which rows are shuffled. On Spark 4.0, a writer may get the rows of several owners, or of none."""
STAMP: Final = "__exactlog_stamp"
"""The column of the stamps, which is NULL in the rows that have records."""

_CHECKSUM_BITS: Final = 32


def stamped(batches: Iterable[pa.RecordBatch], *, task: int, owner_count: int) -> Iterator[pa.RecordBatch]:
    """Yield a task's output with the column `STAMP`, and then its stamps. A task without output sends none."""
    checksum = 0
    schema = None
    for batch in batches:
        checksum = crc32c(batch.serialize(), checksum)
        schema = batch.schema
        yield batch.append_column(STAMP, pa.nulls(len(batch), pa.int64()))
    if schema is not None:
        columns = {field.name: pa.nulls(owner_count, field.type) for field in schema}
        columns[OWNER] = pa.array(range(owner_count), pa.int32())
        columns[STAMP] = pa.array([task << _CHECKSUM_BITS | checksum] * owner_count, pa.int64())
        yield pa.record_batch(columns)


class Stamps:
    """The stamps that one writer has received."""

    def __init__(self) -> None:
        self._by_owner: defaultdict[int, list[int]] = defaultdict(list)

    def take_from(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Keep the stamps of a shuffled batch, and return its other rows without `OWNER` and `STAMP`."""
        rows = batch.drop_columns([OWNER, STAMP])
        if batch[STAMP].null_count == len(batch):
            return rows
        for row in batch.select([OWNER, STAMP]).drop_null().to_pylist():
            self._by_owner[row[OWNER]].append(row[STAMP])
        return rows.filter(batch[STAMP].is_null())

    def digests(self) -> dict[int, bytes]:
        """Return a hash of each owner's stamps, which does not depend on their order of arrival."""
        return {owner: hashlib.sha256(repr(sorted(own)).encode()).digest() for owner, own in self._by_owner.items()}


def require_one_computation(reports: Iterable[Mapping[int, bytes]], *, owner_count: int) -> None:
    """Raise `ExecutorLostError` unless the writers' `Stamps.digests` are equal for all owners, or missing for all."""
    digests = {owner: digest for report in reports for owner, digest in report.items()}
    if len({digests.get(owner) for owner in range(owner_count)}) > 1:
        raise changed_rows_error()
