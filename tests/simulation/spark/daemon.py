"""Replaces `pyspark.daemon`, the process that forks an executor's Python workers.

It makes each task report to the search at three points, and wait for the response:

- `read`: the task has read two batches of a partition, a file or a key range, or its only one.
- `write`: a writing task has handled its first Arrow batch. After a shuffle, it also reports its first records.
- `done`: a writing task has finished, but Spark does not know that yet.

It also imports the libraries before it forks. Spark discards a worker after each failure, and a new one would
otherwise spend more time on its imports than a whole seed takes.
"""

import gc
import importlib
import json
import os
import socket
from typing import NamedTuple

from pyspark import TaskContext, daemon

from exactlog.core.model.errors import UnavailableError
from tests.simulation.sizes import PIPELINE, use_sizes
from tests.simulation.spark.worker_sizes import follow_seed

RUN_PROPERTY = "exactlog.search.run"
"""The local property that holds the port of the search, and the number of the run."""
COMPARISON = "spark.sql.shuffle.orderIndependentChecksum.enableFullRetryOnMismatch"
FAIL = b"F"
SOURCE_FAILURE = "the search has failed this read"
BATCH_ROWS = 20

_PRELOADED = (
    "pandas",
    "pyarrow.parquet",
    "pyspark.worker",
    "exactlog.pipeline.exactly_once",
    "exactlog.pipeline.read.batch_reader",
    "exactlog.pipeline.read.stream_reader",
)
_PARENT = os.getppid()


class Arrival(NamedTuple):
    """A task's report. `folders` are its executor's directories of shuffle files and cached blocks."""

    point: str
    run: int
    stage: int
    task: int
    attempt: int
    executor_pid: int
    folders: str
    comparison: str | None


def _reach(point):
    task = TaskContext.get()
    port, run = map(int, task.getLocalProperty(RUN_PROPERTY).split())
    identity = task.stageId(), task.partitionId(), task.attemptNumber()
    arrival = Arrival(point, run, *identity, _PARENT, os.environ["SPARK_LOCAL_DIRS"], task.getLocalProperty(COMPARISON))
    with socket.create_connection(("127.0.0.1", port)) as search:
        search.sendall(json.dumps(arrival).encode() + b"\n")
        if search.recv(1) == FAIL:
            raise UnavailableError(SOURCE_FAILURE)


def _reaching(point, batches, *, after):
    count = 0
    for count, batch in enumerate(batches, start=1):
        yield batch
        if count == after:
            _reach(point)
    if 0 < count < after:
        _reach(point)


def _watched_source(read):
    return lambda *arguments: _reaching("read", read(*arguments), after=2)


def _watched_records(read):
    return lambda *arguments: _reaching("write", read(*arguments), after=1)


def _in_small_batches(read):
    def small_batches(*arguments):
        for batch in read(*arguments):
            yield from (batch.slice(start, BATCH_ROWS) for start in range(0, len(batch), BATCH_ROWS))

    return small_batches


def _watched_function(function):
    def watched(rows, **arguments):
        results = list(function(_reaching("write", rows, after=1), **arguments))
        _reach("done")
        yield from results

    return watched


def _watched_writer(write):
    def watched(writer, rows):
        message = write(writer, _reaching("write", rows, after=1))
        _reach("done")
        return message

    return watched


def _prepare_for_tasks():
    """Install the points. Spark pickles functions and classes by name, so a task gets these wrappers."""
    from exactlog.pipeline import tasks
    from exactlog.pipeline.event_journal import export as journal_export
    from exactlog.pipeline.event_journal import tasks as journal_tasks
    from exactlog.pipeline.jobs import runner
    from exactlog.pipeline.load.file_reader import LoadedFile
    from exactlog.pipeline.read import arrow_rows
    from exactlog.pipeline.read.broker_source import BrokerSource
    from exactlog.pipeline.write import routing, task_writer
    from exactlog.pipeline.write.batch_writer import BatchWriter
    from exactlog.pipeline.write.stream_writer import StreamWriter

    for owner, name, replace in (
        (BrokerSource, "batches", _watched_source),
        (LoadedFile, "rows", _in_small_batches),
        (LoadedFile, "rows", _watched_source),
        (journal_export, "_batches", _watched_source),
        (tasks, "_run_task", _watched_function),
        (routing, "records_of", _watched_records),
        (runner, "_run_items", _watched_function),
        (journal_tasks, "replicate_rows", _watched_function),
        (BatchWriter, "write", _watched_writer),
        (StreamWriter, "write", _watched_writer),
        # With these buffers, a task of a few rows passes some on before it has read all, as a large one does.
        (arrow_rows, "ROWS_MAX", lambda _: BATCH_ROWS),
        (journal_export, "_ROWS_PER_BATCH", lambda _: BATCH_ROWS),
        (task_writer, "PENDING_BYTES_MAX", lambda _: 512),
    ):
        setattr(owner, name, replace(getattr(owner, name)))
    for module in _PRELOADED:
        importlib.import_module(module)
    use_sizes(None, PIPELINE)  # This imports the modules of the table. The values above become the largest ones.
    follow_seed(PIPELINE)
    gc.freeze()


if __name__ == "__main__":
    _prepare_for_tasks()
    daemon.manager()
