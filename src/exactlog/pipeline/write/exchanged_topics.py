"""Rejects a micro-batch in which a topic has moved between the query's sources, because it would repeat records.

Spark gives the n-th offset of a checkpoint to the n-th source. After `a.union(b)` has become `b.union(a)`, each source
finds no position in its topic, and starts at the oldest record. Only the checkpoint's files show all sources together.

A partition *passes* from one source to another if the second gets its first position there, while the first one's
position is unchanged. That needs no edit, because Spark polls the sources in turn, and they can find a new partition in
different batches. But such passes all lead from a later poll to an earlier one. So only a circle counts as an exchange.

A source may omit an empty partition until that gets records, so empty ones can pass in either direction. Their passes
count only between sources that had no partition in common. A circle of only empty partitions repeats nothing.

A move in one direction looks like such a pass, so positions cannot reveal it. An exactlog source therefore marks the
partitions that it no longer selects. A move is a source's first position in a marked partition, below the marked one.

The check must run before the rows are computed, because a query with state stores that state as it computes them.
"""

from collections.abc import Collection, Mapping
from itertools import permutations
from typing import Any, NamedTuple

from exactlog.pipeline.errors import SourcesChangedError
from exactlog.pipeline.read.stream_offsets import dropped_key
from exactlog.pipeline.write.batch_input import source_offsets
from exactlog.pipeline.write.checkpoint_files import CheckpointFiles


class _Partition(NamedTuple):
    topic: str
    topic_id: str | None  # Sources on different clusters may read topics of one name.
    number: str


class _Pass(NamedTuple):
    giver: str
    taker: str
    topic: str
    has_records: bool


def newest_batch(files: CheckpointFiles) -> int:
    """Return the number of the micro-batch that Spark has planned last, or 0 if there is none."""
    return max((int(name) for name in files.names_in("offsets") if name.isdecimal()), default=0)


def check_no_exchange(files: CheckpointFiles, batch_id: int) -> None:
    """Raise `SourcesChangedError` if a topic has passed from one source to another in this micro-batch."""
    now = source_offsets(files.read(f"offsets/{batch_id}") or "")
    if len(now) <= 1:
        return
    before = source_offsets(files.read(f"offsets/{batch_id - 1}") or "")
    if topics := _exchanged(before, now):
        raise SourcesChangedError(
            f"the query's sources have exchanged the topics {', '.join(sorted(topics))}, so batch {batch_id} would "
            "repeat their records; nothing was written now",
            hint="Spark knows sources by their order. Restore the earlier order and topics. "
            + _replan(files, batch_id),
        )
    if before and (moved := ",".join(sorted(_moved(before, now)))):
        raise SourcesChangedError(
            f"one source of the query has dropped {moved}, and another would read its records again in batch "
            f"{batch_id}; nothing was written now",
            hint=f"Move it back to the source that has read it. If you mean to write those records again, keep the "
            f"move, and set releaseTopics={moved} on the source that has dropped it. In both cases, plan the batch "
            f"again. {_replan(files, batch_id)}",
        )


def _replan(files: CheckpointFiles, batch_id: int) -> str:
    """Say how to make Spark forget a planned micro-batch."""
    stale = f"offsets/{batch_id} and offsets/.{batch_id}.crc"
    if files.names_in("state"):  # The function may have computed the rows, and Spark does not always replace a file.
        version = batch_id + 1
        stale += f", and any file of version {version} below state, such as {version}.delta and .{version}.delta.crc"
    return (
        f"In the checkpoint, delete {stale}. The stream then continues exactly, provided that no other sink has "
        f"written batch {batch_id}."
    )


def _moved(offsets_before: Mapping[str, Any], offsets_now: Mapping[str, Any]) -> set[str]:
    """Return the topics in which a source starts below the position of a source that has dropped them."""
    read_up_to: dict[_Partition, int] = {}
    for offset in filter(_is_of_exactlog, offsets_now.values()):
        for partition, position in _positions(offset).items():
            if dropped_key(partition.topic, partition.number) in offset["partitions"]:
                read_up_to[partition] = max(position, read_up_to.get(partition, 0))
    return {
        partition.topic
        for name, offset in offsets_now.items()
        if _is_of_exactlog(offset)
        for partition in (_positions(offset).keys() - _positions(offsets_before.get(name)).keys()) & read_up_to.keys()
        if offset["partitions"][partition.topic][partition.number].get("from", 0) < read_up_to[partition]
    }


def _is_of_exactlog(offset: object) -> bool:
    return isinstance(offset, dict) and offset.get("v") in (1, 2) and isinstance(offset.get("partitions"), dict)


def _exchanged(offsets_before: Mapping[str, object], offsets_now: Mapping[str, object]) -> set[str]:
    """Return the topics that pass in a circle, unless none of their records would be repeated."""
    names = offsets_before.keys() & offsets_now.keys()
    before = {name: _positions(offsets_before[name]) for name in names}
    now = {name: _positions(offsets_now[name]) for name in names}
    passes = {
        _Pass(giver, taker, partition.topic, has_records=position > 0)
        for giver, taker in permutations(names, 2)
        for partition in now[taker].keys() - before[taker].keys()
        if (position := before[giver].get(partition)) is not None
        if now[giver].get(partition, position) == position
        if position > 0 or before[giver].keys().isdisjoint(before[taker])
    }
    circular = [each for each in passes if each.giver in _reached_from(each.taker, passes)]
    return {each.topic for each in circular} if any(each.has_records for each in circular) else set()


def _reached_from(source: str, passes: Collection[_Pass]) -> set[str]:
    """Return a source, and those to which a chain of passes leads from it."""
    reached = {source}
    while more := {each.taker for each in passes if each.giver in reached} - reached:
        reached |= more
    return reached


def _positions(offset: object) -> dict[_Partition, int]:
    """Return the next offset in each partition of an exactlog source or a Kafka source. Other sources have none."""
    match offset:
        case {"v": 1 | 2, "partitions": dict(topics), **others}:
            ids: Any = others.get("topics", {})
            return {
                _Partition(topic, ids.get(topic), number): position["offset"]
                for topic, positions in topics.items()
                for number, position in positions.items()
            }
        case dict():
            return {
                _Partition(topic, None, number): position
                for topic, positions in offset.items()
                if isinstance(positions, dict)
                for number, position in positions.items()
                if number.isdecimal() and isinstance(position, int)
            }
        case _:
            return {}
