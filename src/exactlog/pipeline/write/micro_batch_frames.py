"""Rejects a second DataFrame that a `foreachBatch` function writes to one topic under one txnAppId and number.

In the sink's progress, the second DataFrame looks like a replay of the first, because both have the same number
and input. Only the process that runs the function can tell them apart. The sink does not number the calls instead,
because a replay that makes them in another order would lose one DataFrame and write the other twice.
"""

import threading
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.pipeline.write.batch_input import input_of_rows
from exactlog.pipeline.write.batch_record import BatchId, InputChangedError
from exactlog.pipeline.write.write_options import WriteOptions

if TYPE_CHECKING:
    from pyspark.sql import DataFrame


class _Execution(Struct):
    """One execution of a micro-batch, and its first DataFrame for each target. A replay has a new run id."""

    run_and_batch: tuple[str, str | None]
    frames: "dict[tuple[object, ...], DataFrame]" = {}


_LATEST: Final[dict[str, _Execution]] = {}  # by query id
_LATEST_LOCK: Final = threading.Lock()


def claim_topics(df: "DataFrame", options: WriteOptions, batch: BatchId, topics: Iterable[str]) -> None:
    """Remember that the batch's number in these topics stands for this DataFrame, whether it was written or skipped.

    Raises:
        InputChangedError: the running micro-batch has already claimed one of them for other rows.
    """
    # The run is unknown only if the checkpoint is out of reach. The batch is then identified by a hash of its rows, so
    # `check_input` already rejects a second DataFrame.
    if batch.query is None or batch.run is None:
        return
    run_and_batch = (batch.run, batch.running_batch)
    with _LATEST_LOCK:
        execution = _LATEST.get(batch.query)
        if execution is None or execution.run_and_batch != run_and_batch:
            execution = _LATEST[batch.query] = _Execution(run_and_batch)
    for topic in sorted(topics):
        first = execution.frames.setdefault((options.bootstrap, options.txn_app_id, batch.version, topic), df)
        if not _adds_nothing(df, first):
            raise second_frame_error(options, topic)


def second_frame_error(options: WriteOptions, topic: str) -> InputChangedError:
    return InputChangedError(
        f"this micro-batch has already written another DataFrame to topic {topic} as batch {options.txn_version} of "
        f"txnAppId {options.txn_app_id}; nothing was written now",
        hint="Give the second DataFrame a txnAppId (txn_app_id) of its own, and restart the query with its checkpoint. "
        "Do not write their union instead, because this batch would be skipped.",
    )


def _adds_nothing(df: "DataFrame", first: "DataFrame") -> bool:
    """Return whether a DataFrame repeats the first one or is empty. The checks that compute rows come last."""
    return df is first or df.sameSemantics(first) or df.isEmpty() or input_of_rows(df) == input_of_rows(first)
