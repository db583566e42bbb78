"""Runs the work items of a maintenance job as Spark tasks, in waves.

A wave has as many tasks as Spark can run concurrently. Between waves, the job reports progress and checks for a stop
request. A wave that has started always finishes. The driver receives only each task's result.
"""

from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING, Any, Final

import msgspec

from exactlog.concurrency.blocking_loop import BlockingLoop
from exactlog.core.model.errors import ExactlogError, InvariantError
from exactlog.pipeline.capabilities import parallelism
from exactlog.pipeline.errors import explain, preserve_hints
from exactlog.type_preparation import prepared

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import SparkSession


Progress = Callable[[str], None]
"""A callback that receives one line of progress at a time."""

RESULT_DDL: Final = "result string"
"""The schema of a task's result, as Spark DDL. Each row is one result in JSON."""


def wait_for[Result](work: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine in its own event loop, because the caller may already be in one, as in a notebook."""
    with closing(BlockingLoop("exactlog-maintenance", closed=_closed)) as loop:
        return loop.wait(work)


def _closed() -> InvariantError:
    return InvariantError("the event loop of a job was used after the job ended")


def run_in_waves[Piece, Result](
    spark: "SparkSession",
    pieces: Sequence[Piece],
    work: Callable[[Piece], Result],
    result_type: type[Result],
    *,
    is_stopping: Callable[[], bool],
) -> Iterator[list[Result]]:
    """Run one task for each item, and yield the results of each wave in the order of the items.

    Args:
        pieces: the work items. Spark pickles them.
        work: called in a worker with one item. It must be a module-level function or a `partial` of one. Spark may
            retry it.
        result_type: the return type of `work`, which `msgspec` must be able to encode as JSON.
        is_stopping: polled before each wave. If it returns True, the remaining items are skipped.

    Raises:
        ExactlogError: the error that `work` raised, or any other failure as `explain` reports it.
    """
    for some in batched(pieces, parallelism(spark), strict=False):
        if is_stopping():
            return
        yield _run_wave(spark, some, work, result_type)


def _run_wave[Piece, Result](
    spark: "SparkSession", pieces: Sequence[Piece], work: Callable[[Piece], Result], result_type: type[Result]
) -> list[Result]:
    try:
        indexes = spark.range(0, len(pieces), 1, len(pieces))
        rows = indexes.mapInArrow(partial(_run_items, pieces=pieces, work=work), RESULT_DDL).collect()
    except ExactlogError:
        raise
    except Exception as error:
        raise explain(error) from error
    decoder = msgspec.json.Decoder(prepared(tuple[int, result_type]))  # type: ignore[valid-type]
    by_index: dict[int, Result] = dict(decoder.decode(row["result"]) for row in rows)
    return [by_index[index] for index in range(len(pieces))]


def _run_items(
    indexes: "Iterable[pa.RecordBatch]", *, pieces: Sequence[Any], work: Callable[[Any], Any]
) -> "Iterator[pa.RecordBatch]":
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    with preserve_hints():
        for index in (number.as_py() for batch in indexes for number in batch.column(0)):
            result = msgspec.json.encode((index, work(pieces[index]))).decode()
            yield pa.RecordBatch.from_pydict({"result": [result]})
