"""The steps that `df.write` and `df.writeStream` share: tasks store their rows, and the commit sends them.

Spark runs each step in another Python process. If the one that commits is killed, Spark asks a new one to abort. A file
in the application's file directory tells that one which transaction is open, because it would otherwise hold back the
topic's readers until its timeout.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING
from uuid import uuid4

import msgspec
from pyspark import SparkFiles
from pyspark.sql.datasource import WriterCommitMessage
from pyspark.sql.types import StructType

from exactlog.core.group.limits import SINK_PREFIX
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.locations import StorageError
from exactlog.pipeline.worker_warnings import warn_from_worker
from exactlog.pipeline.write.batch_record import BatchId
from exactlog.pipeline.write.commit_permit import CommitPermit
from exactlog.pipeline.write.micro_batch_writes import running_execution
from exactlog.pipeline.write.record_input import check_input_schema, record_columns
from exactlog.pipeline.write.running_task import running_task
from exactlog.pipeline.write.sink_transaction import SinkTransaction, TaskOutcome, abort
from exactlog.pipeline.write.staged_rows import StagedRows, Staging, require_within_limit
from exactlog.pipeline.write.task_writer import commit_task, write_rows
from exactlog.pipeline.write.write_options import WriteOptions, parse_write_options
from exactlog.type_preparation import prepared

if TYPE_CHECKING:
    import pyarrow as pa


class TaskResult(WriterCommitMessage):
    """The current task's stored rows, and the facts of its batch that Spark shows only to a task."""

    def __init__(self, rows: StagedRows, batch: BatchId) -> None:
        self.rows = rows
        self.batch = batch
        self.spread_from = running_task().spread_from
        self.execution = running_execution()


def checked_options(
    schema: StructType, options: Mapping[str, str], *, overwrite: bool, is_stream: bool
) -> WriteOptions:
    """Parse the write options and validate the schema against them.

    Raises:
        InvalidOptionError: an option is invalid, or the mode is overwrite.
        InvalidColumnsError: the columns cannot be written as records.
    """
    checked = parse_write_options(options, is_stream=is_stream)
    if overwrite and not (is_stream and checked.has_kafka_rules):  # Spark's Kafka sink appends a complete output.
        raise InvalidOptionError(
            "a log cannot be overwritten: records can only be appended",
            hint='Use mode("append"), or outputMode("append") for a stream.',
        )
    check_input_schema(schema, checked)
    return checked


def write_at_least_once(
    options: WriteOptions, rows: "Iterator[pa.RecordBatch]", *, is_stream: bool
) -> WriterCommitMessage:
    """Commit the current task's rows. The tasks of a stream reuse their transactional ids in each micro-batch."""
    task = running_task()
    writer = (task.query if is_stream else None) or uuid4()
    records = record_columns(rows, options)
    commit_task(options, f"{SINK_PREFIX}{writer}-{task.number}", records, spread_from=task.spread_from)
    return WriterCommitMessage()


def results_of(messages: Sequence[WriterCommitMessage | None]) -> list[TaskResult]:
    """Return the result of each task of a successful job, in the DataFrame's order."""
    results = [message for message in messages if isinstance(message, TaskResult)]
    assert len(results) == len(messages) > 0, "Spark commits only after every task has returned, and runs at least one"
    return results


class StagedWrite:
    """One batch write, or the micro-batches of one stream. Its processes find each other's files by `name`."""

    def __init__(self, options: WriteOptions, name: str) -> None:
        self._staging = Staging.of(options, name)
        self._transaction_file = Path(SparkFiles.getRootDirectory(), f".exactlog-sink-{name}.json")

    def prepare(self, options: WriteOptions, *, is_stream: bool) -> None:
        """Create the folder for the rows. Call this on the driver, before the copies for the tasks are made."""
        if not self._staging.attempt:
            self._staging = (self._staging.continued(options) if is_stream else self._staging).created()

    def store(self, options: WriteOptions, rows: "Iterator[pa.RecordBatch]", batch: BatchId) -> TaskResult:
        return TaskResult(self._staging.store(options, record_columns(rows, options)), batch)

    @contextmanager
    def committing(self, options: WriteOptions, results: Sequence[TaskResult]) -> Iterator[None]:
        """Surround `send` and the commit. This deletes the stored rows, and aborts the transaction after a failure."""
        try:
            require_within_limit(options, [result.rows for result in results])
            yield
            self._transaction_file.unlink(missing_ok=True)
        finally:
            self.abort(options)

    def send(
        self,
        options: WriteOptions,
        transaction: SinkTransaction,
        results: Sequence[TaskResult],
        permit: CommitPermit | None = None,
    ) -> TaskOutcome:
        """Send the rows of all tasks in their order. It raises as `write_rows` and `CommitPermit.check` do."""
        self._transaction_file.parent.mkdir(parents=True, exist_ok=True)
        self._transaction_file.write_bytes(msgspec.json.encode(transaction))

        def rows() -> "Iterator[pa.RecordBatch]":
            for result in results:
                for batch in result.rows.batches():
                    if permit is not None:  # Stop early, because the open transaction holds up the topic's readers.
                        permit.check()
                    yield batch

        return write_rows(options, transaction, results[0].batch, rows(), spread_from=results[0].spread_from)

    def abort(self, options: WriteOptions) -> None:
        """Abort the transaction if one has begun, and delete the stored rows."""
        try:
            self._staging.discard()
        except StorageError as error:  # It must neither hide another error, nor make a committed write look failed.
            warn_from_worker(f"the stored rows of a write were not deleted: {error}")
        if self._transaction_file.exists():
            content = self._transaction_file.read_bytes()
            self._transaction_file.unlink()
            if content:  # Otherwise the process was killed before it sent a row.
                abort(options, msgspec.json.decode(content, type=prepared(SinkTransaction)))
