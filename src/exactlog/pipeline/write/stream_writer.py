"""Implements `df.writeStream.format("exactlog")`: one transaction for each micro-batch.

For each micro-batch, Spark creates a writer on the driver's machine and pickles it for the tasks, which happens only
just before they start. It then creates an unrelated writer in another process to commit or abort. See `staged_write`
for their steps.
"""

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from pyspark.sql import datasource
from pyspark.sql.datasource import DataSourceArrowWriter, DataSourceStreamWriter, WriterCommitMessage
from pyspark.sql.types import StructType

from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.write.batch_input import fingerprint, input_in_directory
from exactlog.pipeline.write.batch_record import BatchId
from exactlog.pipeline.write.checkpoint_files import is_local_in_query, local_checkpoint
from exactlog.pipeline.write.exchanged_topics import check_no_exchange, newest_batch
from exactlog.pipeline.write.record_input import with_registered_schema
from exactlog.pipeline.write.running_task import running_task
from exactlog.pipeline.write.sink_transaction import begin, commit, patient_client
from exactlog.pipeline.write.staged_write import StagedWrite, checked_options, results_of, write_at_least_once
from exactlog.pipeline.write.target_positions import TargetPositions
from exactlog.pipeline.write.task_writer import TaskContextMissingError

if TYPE_CHECKING:
    import pyarrow as pa

if TYPE_CHECKING or hasattr(datasource, "DataSourceStreamArrowWriter"):
    from pyspark.sql.datasource import DataSourceStreamArrowWriter
else:

    class DataSourceStreamArrowWriter(DataSourceStreamWriter, DataSourceArrowWriter):
        """Spark 4.0 lacks this class, but passes Arrow batches to any `DataSourceArrowWriter`."""


class StreamWriter(DataSourceStreamArrowWriter):
    """Writes micro-batches. See `checked_options`, `begin`, `write_rows` and `commit` for its errors."""

    def __init__(self, schema: StructType, options: Mapping[str, str], overwrite: bool) -> None:  # noqa: FBT001
        """Validate the options only, because Spark also creates a writer just to commit or abort."""
        with preserve_hints():
            self._options = checked_options(schema, options, overwrite=overwrite, is_stream=True)
        self._schema = schema
        # The options of two queries in one application differ at least in the checkpoint location.
        options_hash = hashlib.sha256(json.dumps(sorted(options.items())).encode()).hexdigest()
        location = {name.lower(): value for name, value in options.items()}.get("checkpointlocation")
        with preserve_hints():
            self._write = StagedWrite(self._options, options_hash[:32])
            self._checkpoint = location if is_local_in_query(location) else None
        if self._checkpoint is None:  # Only a gap can then reveal a restored target.
            self._options = replace(self._options, is_consecutive=True)

    def __getstate__(self) -> dict[str, Any]:
        """Register the schema and create the folder for the rows, so that the copies for the tasks include them."""
        with preserve_hints():
            self._options = with_registered_schema(self._schema, self._options)
            if not self._options.is_at_least_once:
                if (files := local_checkpoint(self._checkpoint)) is not None:
                    check_no_exchange(files, newest_batch(files))  # Spark passes the batch number only to the tasks.
                self._write.prepare(self._options, is_stream=True)
        return dict(self.__dict__)

    def write(self, iterator: "Iterator[pa.RecordBatch]") -> WriterCommitMessage:
        with preserve_hints():
            if self._options.is_at_least_once:
                return write_at_least_once(self._options, iterator, is_stream=True)
            task = running_task()
            if task.micro_batch is None:
                raise TaskContextMissingError(
                    "a streaming task has no micro-batch number",
                    hint="The sink supports only micro-batches, not continuous processing or real-time mode.",
                )
            batch = BatchId(task.micro_batch, task.query, is_micro_batch=True)
            return self._write.store(self._options, iterator, batch)

    def commit(self, messages: Sequence[WriterCommitMessage | None], batchId: int) -> None:  # noqa: N803
        options = self._options
        if options.is_at_least_once:
            return
        assert options.group_id is not None, "a stream has a txnAppId"
        results, files = results_of(messages), local_checkpoint(self._checkpoint)
        target = None if files is None else TargetPositions(files, options)
        with preserve_hints(), patient_client(options) as thread:
            with self._write.committing(options, results):
                if target is not None:
                    target.check(thread)  # First, because `begin` would create a deleted target again.
                outcome = self._write.send(options, begin(options, options.group_id, thread), results)
                if target is not None:
                    target.check_routed([outcome], thread)
                commit(options, [outcome], fingerprint(input_in_directory(self._checkpoint, batchId)), thread=thread)
            if target is not None:
                target.record(thread)

    def abort(self, messages: Sequence[WriterCommitMessage | None], batchId: int) -> None:  # noqa: ARG002, N803
        self._write.abort(self._options)
