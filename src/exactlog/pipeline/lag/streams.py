"""Reports the lag of a streaming query, from the progress that Spark publishes after each micro-batch.

The source cannot report by itself: Spark calls its `commit` only when the next batch begins, so an idle stream would
seem stuck one batch before the end. A listener gets no offsets from a restarted query that has nothing new to read, and
a program can exit before its last event arrives. So the query's last progress is polled.
"""

import atexit
import json
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from exactlog.pipeline.connection import Connection
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.lag.reporter import LagGroup, LagReporter, SourceOffsets
from exactlog.pipeline.read.stream_offsets import Position, StreamOffset, StreamOffsetError, parse_offset

if TYPE_CHECKING:
    from pyspark.sql.streaming.query import StreamingQuery

_REPORTERS: Final[WeakValueDictionary[LagGroup, LagReporter]] = WeakValueDictionary()


def report_lag(query: "StreamingQuery", *, bootstrap: str | Connection, lag_group: str) -> None:
    """Report a stream's progress as the consumer group `exactlog-reader-<lag_group>`, so that the broker shows its lag.

    The call reports the progress so far and returns. A thread then reports new progress, until the query ends or the
    program exits. The stream never reads the group's offsets, and a failure to report only logs a warning.

    Args:
        query: the result of `writeStream.start()`. It may have ended.
        bootstrap: the broker whose topics the query reads with `format("exactlog")`, also if it reads them from a
            directory or a backup. The query's other sources are left out.
        lag_group: a name that no other stream or export uses, of 1 to 200 ASCII letters, digits, `.`, `_` and `-`.
            A later call with the same name and broker replaces this one.

    Raises:
        InvalidOptionError, ClientUrlError: an argument is invalid.
    """
    if not hasattr(type(query), "lastProgress"):  # Spark Connect's queries have a class of their own.
        raise InvalidOptionError(
            f"report_lag needs a streaming query, not {type(query).__name__}",
            hint="Pass the result of writeStream.start().",
        )
    group = LagGroup.named(lag_group, bootstrap)
    if (earlier := _REPORTERS.get(group)) is not None:
        earlier.close()  # The last report of an earlier run must not overwrite the progress of this one.
    _REPORTERS[group] = LagReporter(group, partial(_finished_offsets, query), lambda: query.isActive)
    if _is_remote(query):
        _close_reporters_before_thread_pools()


def _is_remote(query: "StreamingQuery") -> bool:
    """Return whether the query runs on Spark Connect, whose client has no JVM."""
    return not hasattr(query, "_jsq")


@cache
def _close_reporters_before_thread_pools() -> None:
    """Each call of Spark Connect needs a thread pool, and Python shuts those down before it runs `atexit` functions."""
    getattr(threading, "_register_atexit", atexit.register)(_make_last_reports)


def _make_last_reports() -> None:
    for reporter in list(_REPORTERS.values()):
        reporter.close()


def _finished_offsets(query: "StreamingQuery") -> list[SourceOffsets]:
    """Return where the last finished micro-batch ended in each exactlog source."""
    progress = query.lastProgress
    if progress is None:
        return [] if query.isActive else _start_of_run(query)
    ends = [source["endOffset"] for source in json.loads(progress.json)["sources"]]
    found = [_read_up_to(offset) for offset in _own_offsets(ends)]
    if not found and None not in ends:
        raise InvalidOptionError(
            'the query has no streaming source of format("exactlog")', hint="Read its topics with that format."
        )
    return found


def _start_of_run(query: "StreamingQuery") -> list[SourceOffsets]:
    """Return where a run began that has ended without progress.

    A stream that fails in the first micro-batch of every run would otherwise have no group, and so raise no alert.
    """
    if _is_remote(query):
        return []
    execution = query._jsq.streamingQuery()  # noqa: SLF001  no public API has the offsets of a failed batch
    if committed := _own_offsets(_texts_in(execution.committedOffsets())):
        return [_read_up_to(offset) for offset in committed]
    return [_read_up_to(_start_of_first_batch(end)) for end in _own_offsets(_texts_in(execution.availableOffsets()))]


def _start_of_first_batch(end: StreamOffset) -> StreamOffset:
    return replace(end, positions={name: Position(offset) for name, offset in end.begun.items()})


def _texts_in(offsets_by_source: Any) -> Iterator[str]:  # noqa: ANN401  a Scala map
    offsets = offsets_by_source.valuesIterator()
    while offsets.hasNext():
        yield offsets.next().json()


def _own_offsets(documents: Iterable[object]) -> list[StreamOffset]:
    """Decode the offsets, as text or parsed. Leave out the sources that have another format, or no offset yet."""
    found = []
    for document in documents:
        with suppress(json.JSONDecodeError, StreamOffsetError):
            found.append(parse_offset(json.loads(document) if isinstance(document, str) else document))
    return found


def _read_up_to(offset: StreamOffset) -> SourceOffsets:
    positions = {name: each.in_topic(offset.topic_ids.get(name.topic)) for name, each in offset.positions.items()}
    return SourceOffsets(positions, offset.topic_ids, offset.cluster_id)
