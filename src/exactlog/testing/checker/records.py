"""Checks that each record is stored once, in order, at its acknowledged offset, and is the same in every read."""

from collections.abc import Iterator

from exactlog.testing.checker.facts import Facts, Value, partition_of
from exactlog.testing.checker.findings import Finding, Kind
from exactlog.testing.checker.logs import LogView, State, StoredRecord
from exactlog.testing.history import Operation
from exactlog.testing.history_format import NOT_SAID, Batch, LogRead, Place, Send


def lost_writes(facts: Facts) -> Iterator[Finding]:
    """Check that every acknowledged and committed value is in the log and is visible."""
    for value in facts.values.values():
        view = facts.views.get(value.topic_partition)
        if view is None or not value.must_survive:
            continue
        lines = (value.send.began, value.send.ended)
        stored = [found for at, found in facts.stored.get(value.text, ()) if at is view]
        if stored:
            if all(found.state is State.ABORTED for found in stored):
                what = f"{value.text!r} was committed, but an ABORT marker follows it"
                yield Finding(Kind.LOST_WRITE, _at(view, stored[0].offset), what, lines)
        elif value.send.ended < view.began and not _is_removed(value, view):
            what = f"{value.text!r} was acknowledged, but is not in the log"
            yield Finding(Kind.LOST_WRITE, _at(view, value.offset), what, lines)


def _is_removed(value: Value, view: LogView) -> bool:
    # A value acknowledged without an offset may have been deleted if the log start has moved at all.
    return value.offset < view.start and (value.offset != NOT_SAID or view.start > 0)


def duplicates(facts: Facts) -> Iterator[Finding]:
    """Check that a value from an idempotent producer is stored only once, despite retries."""
    for text, stored in facts.stored.items():
        value = facts.values.get(text)
        if len(stored) > 1 and (value is None or value.request.is_idempotent):
            positions = ", ".join(_at(view, found.offset) for view, found in stored)
            lines = () if value is None else (value.send.began,)
            yield Finding(
                Kind.DUPLICATE, _at(*_first(stored)), f"{text!r} was sent once but is stored at {positions}", lines
            )


def _first(stored: list[tuple[LogView, StoredRecord]]) -> tuple[LogView, int]:
    view, found = stored[0]
    return view, found.offset


def phantom_records(facts: Facts) -> Iterator[Finding]:
    """Check that every value in a log was sent to that partition."""
    for text, stored in facts.stored.items():
        value = facts.values.get(text)
        for view, found in stored:
            if value is None or value.topic_partition != view.topic_partition:
                what = f"{text!r} was not sent to this partition"
                yield Finding(Kind.PHANTOM_RECORD, _at(view, found.offset), what, (view.ended,))


def rejected_writes(facts: Facts) -> Iterator[Finding]:
    """Check that no rejected value is in a log."""
    for text, stored in facts.stored.items():
        value = facts.values.get(text)
        if value is not None and value.send.has_failed:
            view, found = stored[0]
            what = f"{text!r} was rejected, but is in the log"
            yield Finding(Kind.REFUSED_WRITE, _at(view, found.offset), what, (value.send.ended,))


def wrong_offsets(facts: Facts) -> Iterator[Finding]:
    """Check that every record is stored at its acknowledged offset."""
    for text, stored in facts.stored.items():
        value = facts.values.get(text)
        if value is None or value.offset == NOT_SAID:
            continue
        offsets = [found.offset for view, found in stored if view.topic_partition == value.topic_partition]
        if offsets and value.offset not in offsets:
            what = f"{text!r} was acknowledged at offset {value.offset} but is stored at {offsets[0]}"
            yield Finding(Kind.WRONG_OFFSET, f"{value.topic_partition}@{value.offset}", what, (value.send.ended,))


def reordered_records(facts: Facts) -> Iterator[Finding]:
    """Check that an idempotent producer's records are stored in send order in each partition."""
    last: dict[tuple[str, Place], tuple[int, Operation]] = {}
    for operation in facts.history.operations:
        request = operation.request
        if not isinstance(request, Send) or not request.is_idempotent:
            continue
        topic_partition = Place(request.topic, request.partition)
        for text in request.values:
            offsets = [
                found.offset for view, found in facts.stored.get(text, ()) if view.topic_partition == topic_partition
            ]
            if not offsets:
                continue
            before, by = last.get((request.worker, topic_partition), (NOT_SAID, operation))
            if offsets[0] <= before:
                what = f"{text!r} of {request.worker} is stored before a value that was sent earlier, at {before}"
                yield Finding(Kind.REORDERED, f"{topic_partition}@{offsets[0]}", what, (by.began, operation.began))
            last[request.worker, topic_partition] = (max(before, offsets[-1]), operation)


def replay_differences(facts: Facts) -> Iterator[Finding]:
    """Check that two full reads of a log agree where they overlap."""
    latest: dict[Place, tuple[Operation, LogRead]] = {}
    for operation in sorted(facts.history.operations, key=lambda found: found.ended):
        read = operation.outcome
        if not isinstance(read, LogRead):
            continue
        topic_partition = partition_of(operation)
        if topic_partition in latest:
            yield from _differences(topic_partition, latest[topic_partition], (operation, read))
        latest[topic_partition] = (operation, read)


def _differences(
    topic_partition: Place, first: tuple[Operation, LogRead], second: tuple[Operation, LogRead]
) -> Iterator[Finding]:
    (earlier, one), (later, other) = first, second
    start = max(one.log_start_offset, other.log_start_offset)
    end = min(one.high_watermark, other.high_watermark)
    lines = (earlier.ended, later.ended)
    ones, others = _between(one, start, end), _between(other, start, end)
    for offset in sorted(ones.keys() | others.keys()):
        if ones.get(offset) != others.get(offset):
            what = f"{_describe_batch(ones.get(offset))} was read first, {_describe_batch(others.get(offset))} later"
            yield Finding(Kind.REPLAY_DIFFERS, f"{topic_partition}@{offset}", what, lines)
            return  # report only the first difference


def _between(read: LogRead, start: int, end: int) -> dict[int, Batch]:
    return {
        batch.base_offset: batch for batch in read.batches if start <= batch.base_offset and batch.last_offset < end
    }


def _describe_batch(batch: Batch | None) -> str:
    if batch is None:
        return "no batch"
    kind = f"{batch.marker} marker" if batch.marker else f"batch of {list(batch.values)}"
    return f"a {kind} of producer {batch.producer_id} epoch {batch.producer_epoch} up to {batch.last_offset}"


def offsets_of_batches(facts: Facts) -> Iterator[Finding]:
    """Check that batches are contiguous, do not overlap, and end at the high watermark."""
    for view in facts.views.values():
        expected = view.start
        for batch in view.batches:
            # The log start offset can be inside the first batch.
            is_first_cut = batch is view.batches[0] and batch.base_offset <= expected <= batch.last_offset
            if batch.base_offset != expected and not is_first_cut:
                what = f"a batch begins here, but offset {expected} was expected"
                yield Finding(Kind.OFFSETS_BROKEN, _at(view, batch.base_offset), what, (view.ended,))
            if batch.values and len(batch.values) != batch.last_offset - batch.base_offset + 1:
                what = f"a batch of {len(batch.values)} values ends at {batch.last_offset}"
                yield Finding(Kind.OFFSETS_BROKEN, _at(view, batch.base_offset), what, (view.ended,))
            expected = batch.next_offset
        if expected != view.end:
            what = f"the last batch ends here, but the high watermark is {view.end}"
            yield Finding(Kind.OFFSETS_BROKEN, _at(view, expected), what, (view.ended,))


def _at(view: LogView, offset: int) -> str:
    return f"{view.topic_partition}@{offset}" if offset != NOT_SAID else str(view.topic_partition)
