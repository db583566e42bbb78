"""Finds the streaming query that calls an exactly-once function, and lets that query's threads take turns.

A batch job skips any number that it has written, but a stream must also compare its query id and its input. If a stream
were taken for a batch job, it would skip new rows after a lost checkpoint.

Spark names the query in the local properties of the thread that runs `foreachBatch`, and a thread pool lacks those. But
each query runs in a session of its own, and the DataFrames that derive from a micro-batch belong to that session.
"""

import threading
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from weakref import WeakValueDictionary

from msgspec.structs import replace

from exactlog.pipeline.capabilities import is_connect
from exactlog.pipeline.tasks import BATCH_PROPERTY, QUERY_PROPERTY
from exactlog.pipeline.write.batch_input import fingerprint, input_in_checkpoint, input_of_rows
from exactlog.pipeline.write.batch_record import OF_ROWS, BatchId
from exactlog.pipeline.write.checkpoint_files import CheckpointFiles, checkpoint_of_query, run_of_query
from exactlog.pipeline.write.private_names import if_available

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

_TURNS: "Final[WeakValueDictionary[tuple[str, str | None], threading.Lock]]" = WeakValueDictionary()
_TURNS_LOCK: Final = threading.Lock()


class _Caller(NamedTuple):
    query: str
    micro_batch: str | None
    is_in_other_thread: bool


def identify_batch(df: "DataFrame", version: int, *, is_micro_batch: bool) -> tuple[BatchId, CheckpointFiles | None]:
    """Return the batch's identity, and the checkpoint of the query that writes it if there is one within reach.

    `is_micro_batch` matters only on Spark Connect, which says neither which query calls nor where its checkpoint is.
    """
    spark = df.sparkSession
    if is_connect(spark):
        if not is_micro_batch:
            return BatchId(version, None), None
        active = spark.streams.active
        query = str(active[0].id) if len(active) == 1 else None
        return BatchId(version, query, is_micro_batch, fingerprint(input_of_rows(df))), None
    caller = _caller_by_thread(spark) or if_available(
        lambda: _caller_by_session(spark), otherwise="takes a write from a stream's thread pool for a batch job"
    )
    if caller is None:
        return BatchId(version, None), None
    batch = BatchId(
        version,
        caller.query,
        is_micro_batch=caller.micro_batch == str(version),
        running_batch=caller.micro_batch,
        is_in_other_thread=caller.is_in_other_thread,
    )

    def by_checkpoint() -> tuple[BatchId, CheckpointFiles | None]:
        checkpoint = checkpoint_of_query(spark, caller.query)
        known = replace(batch, run=run_of_query(spark, caller.query))
        if checkpoint is not None and batch.is_micro_batch:
            known = replace(known, input=fingerprint(input_in_checkpoint(checkpoint.read, version)))
            if batch.is_in_other_thread:
                known = replace(known, follows_commit=checkpoint.read(f"commits/{version - 1}") is not None)
        return known, checkpoint

    found = if_available(by_checkpoint, otherwise="computes each micro-batch twice to identify it by its rows")
    return found or (replace(batch, input=f"{OF_ROWS}{fingerprint(input_of_rows(df))}"), None)


def turn_in_stream(txn_app_id: str, batch: BatchId) -> AbstractContextManager[object]:
    """Return the lock that a stream's thread holds during a write. Batch jobs use `job_turns` instead.

    The writes of one txnAppId share a transactional id and a file in the checkpoint, so two at a time would fence each
    other. Another run of the stream has another lock, because it must fence its predecessor and not wait for it.
    """
    if not batch.is_streamed:
        return nullcontext()
    with _TURNS_LOCK:
        return _TURNS.setdefault((txn_app_id, batch.run), threading.Lock())


def _caller_by_thread(spark: "SparkSession") -> _Caller | None:
    query = spark.sparkContext.getLocalProperty(QUERY_PROPERTY)
    if not query:
        return None
    return _Caller(query, spark.sparkContext.getLocalProperty(BATCH_PROPERTY), is_in_other_thread=False)


def _caller_by_session(spark: "SparkSession") -> _Caller | None:
    session = spark._jsparkSession  # noqa: SLF001  no public API leads from a session to the query that runs in it
    jvm: Any = spark._jvm  # noqa: SLF001
    # The map is copied in Java, because a query may end while Py4J lists it.
    queries = getattr(jvm, "java.util.HashMap")(session.sharedState().activeStreamingQueries())
    for query in queries.values():
        if query.sparkSessionForStream().equals(session):
            micro_batch = query.getLatestExecutionContext().batchId()
            return _Caller(str(query.id()), str(micro_batch), is_in_other_thread=True)
    return None
