"""Checks of the records that consumers receive, and of the offsets and aborted lists in fetch responses."""

from bisect import bisect_left
from collections.abc import Iterator

import msgspec

from exactlog.testing.checker.facts import Facts, Value, Verdict, partition_of
from exactlog.testing.checker.findings import Finding, Kind
from exactlog.testing.checker.logs import LogView, State, StoredRecord
from exactlog.testing.history import Operation
from exactlog.testing.history_format import (
    NOT_SAID,
    EndOffset,
    EndOffsetRead,
    LogRead,
    Place,
    Poll,
    Polled,
    ReadLog,
)


def aborted_reads(facts: Facts) -> Iterator[Finding]:
    """Check that read_committed never returns a record that is aborted, rejected or not yet committed."""
    for operation, poll, polled in facts.polls():
        if not poll.is_committed:
            continue
        view = facts.views.get(partition_of(operation))
        for offset, text in polled.records:
            value = facts.values.get(text) if text is not None else None
            found = _aborted_read(value, _stored_at(view, offset), operation)
            if found is not None:
                kind, what = found
                yield Finding(kind, _at(operation, offset), f"{text!r} was read: {what}", (operation.ended,))


def _aborted_read(value: Value | None, stored: StoredRecord | None, poll: Operation) -> tuple[Kind, str] | None:
    transaction = None if value is None else value.transaction
    if value is not None and value.send.has_failed:
        return Kind.ABORTED_READ, f"its send was rejected in line {value.send.ended}"
    if transaction is not None and transaction.declared is Verdict.ABORTED:
        return Kind.ABORTED_READ, f"transaction {transaction.name} was not committed"
    if transaction is not None and transaction.commit_requested > poll.ended:
        return (
            Kind.EARLY_READ,
            f"the commit of {transaction.name} was not requested until line {transaction.commit_requested}",
        )
    if stored is not None and stored.state is State.ABORTED:
        return Kind.ABORTED_READ, "an ABORT marker follows it"
    return None


def unstable_reads(facts: Facts) -> Iterator[Finding]:
    """Check that read_committed returns no record at or after the reported last stable offset."""
    for operation, poll, polled in facts.polls():
        stable = polled.last_stable_offset
        beyond = [offset for offset, _ in polled.records if offset >= stable]
        if poll.is_committed and stable != NOT_SAID and beyond:
            what = f"a record was returned although the last stable offset is {stable}"
            yield Finding(Kind.UNSTABLE_READ, _at(operation, beyond[0]), what, (operation.ended,))


# Contents of a poll


class _Span(msgspec.Struct, frozen=True):
    """A poll and the offset range [start, end) that it covered."""

    operation: Operation
    poll: Poll
    polled: Polled
    start: int
    end: int


def skipped_records(facts: Facts) -> Iterator[Finding]:
    """Check that a poll returns every record in its range that its isolation level makes visible."""
    for span in _spans(facts):
        topic_partition = partition_of(span.operation)
        returned = {offset for offset, _ in span.polled.records}
        for offset, text, lines in _expected_records(facts, span, facts.views.get(topic_partition)):
            if offset not in returned:
                what = f"{text!r} is between {span.start} and {span.end}, but the poll of that range did not return it"
                yield Finding(Kind.SKIPPED_RECORD, f"{topic_partition}@{offset}", what, (*lines, span.operation.ended))


def _expected_records(
    facts: Facts, span: _Span, view: LogView | None
) -> Iterator[tuple[int, str | None, tuple[int, ...]]]:
    if view is not None:
        first = bisect_left(view.stored, span.start, key=lambda found: found.offset)
        for found in view.stored[first:]:
            if found.offset >= span.end:
                return
            if found.state.is_visible or not span.poll.is_committed:
                yield found.offset, found.value, ()
        return
    topic_partition = partition_of(span.operation)
    for value in facts.values.values():
        is_expected = value.must_survive if span.poll.is_committed else value.send.has_succeeded
        if is_expected and value.topic_partition == topic_partition and span.start <= value.offset < span.end:
            yield value.offset, value.text, (value.send.began,)


def _spans(facts: Facts) -> Iterator[_Span]:
    position: dict[tuple[str, Place], int] = {}
    for operation, poll, polled in facts.polls():
        key = (poll.session, partition_of(operation))
        records = polled.records
        start = poll.position if poll.position != NOT_SAID else position.get(key, records[0][0] if records else 0)
        after_last = records[-1][0] + 1 if records else start
        end = polled.next_position if polled.next_position != NOT_SAID else after_last
        # Records below the log start offset were deleted and cannot be returned.
        yield _Span(operation, poll, polled, max(start, polled.log_start_offset), end)
        position[key] = end


def nonmonotonic_reads(facts: Facts) -> Iterator[Finding]:
    """Check that offsets increase within a consumer session, both within and across polls."""
    reached: dict[tuple[str, Place], tuple[int, int]] = {}
    for operation, poll, polled in facts.polls():
        key = (poll.session, partition_of(operation))
        last, line = reached.get(key, (NOT_SAID, operation.began))
        last = max(last, poll.position - 1)
        for offset, text in polled.records:
            if offset <= last:
                what = f"{text!r} was read after the consumer had reached offset {last + 1}"
                yield Finding(Kind.NONMONOTONIC_READ, _at(operation, offset), what, (line, operation.ended))
            last = max(last, offset)
        reached[key] = (max(last, polled.next_position - 1), operation.ended)


def values_read(facts: Facts) -> Iterator[Finding]:
    """Check that all readers see the same value at an offset, and that the value was sent to that partition."""
    read: dict[tuple[Place, int], tuple[str | None, int]] = {}
    for view in facts.views.values():
        for found in view.stored:
            read[view.topic_partition, found.offset] = (found.value, view.ended)
    for operation, _, polled in facts.polls():
        topic_partition = partition_of(operation)
        for offset, text in polled.records:
            other, line = read.setdefault((topic_partition, offset), (text, operation.ended))
            if other != text:
                what = f"{other!r} and {text!r} were read"
                yield Finding(Kind.REPLAY_DIFFERS, f"{topic_partition}@{offset}", what, (line, operation.ended))
            value = None if text is None else facts.values.get(text)
            if text is not None and (value is None or value.topic_partition != topic_partition):
                what = f"{text!r} was read, but was never sent to this partition"
                yield Finding(Kind.PHANTOM_RECORD, f"{topic_partition}@{offset}", what, (operation.ended,))


# Offsets that the broker reports


class _Reported(msgspec.Struct, frozen=True):
    """The offsets that one response reported for a partition. -1 means not reported."""

    operation: Operation
    topic_partition: Place
    log_start: int = NOT_SAID
    stable: int = NOT_SAID
    high: int = NOT_SAID


def _reports(facts: Facts) -> Iterator[_Reported]:
    for operation in facts.history.operations:
        match operation.request, operation.outcome:
            case Poll() | ReadLog(), Polled() | LogRead() as reported:
                yield _Reported(
                    operation,
                    partition_of(operation),
                    reported.log_start_offset,
                    reported.last_stable_offset,
                    reported.high_watermark,
                )
            case EndOffset() as requested, EndOffsetRead(offset=offset):
                topic_partition = Place(requested.topic, requested.partition)
                yield (
                    _Reported(operation, topic_partition, stable=offset)
                    if requested.is_committed
                    else _Reported(operation, topic_partition, high=offset)
                )
            case _:
                pass


def offsets_going_back(facts: Facts) -> Iterator[Finding]:
    """Check that the last stable offset, high watermark and log start never decrease between sequential requests."""
    reports = list(_reports(facts))
    for kind, name, values in (
        (Kind.STABLE_OFFSET_BACK, "last stable offset", [report.stable for report in reports]),
        (Kind.HIGH_WATERMARK_BACK, "high watermark", [report.high for report in reports]),
        (Kind.LOG_START_BACK, "log start", [report.log_start for report in reports]),
    ):
        by_end = sorted(zip(reports, values, strict=True), key=lambda pair: pair[0].operation.ended)
        highest: dict[Place, tuple[int, int]] = {}
        done = 0
        for report, value in zip(reports, values, strict=True):  # in request order
            while done < len(by_end) and by_end[done][0].operation.ended < report.operation.began:
                earlier, offset = by_end[done]
                highest[earlier.topic_partition] = max(
                    highest.get(earlier.topic_partition, (NOT_SAID, 0)), (offset, earlier.operation.ended)
                )
                done += 1
            before, line = highest.get(report.topic_partition, (NOT_SAID, 0))
            if NOT_SAID < value < before:
                what = f"the {name} went back from {before} to {value}"
                yield Finding(kind, str(report.topic_partition), what, (line, report.operation.ended))


def stable_offsets(facts: Facts) -> Iterator[Finding]:
    """Check that the last stable offset never passes an open transaction, and that it eventually catches up."""
    for report in _reports(facts):
        if NOT_SAID in {report.stable, report.high}:
            continue
        view = facts.views.get(report.topic_partition)
        highest = report.high if view is None else view.stable_at.get(report.high, report.high)
        if report.stable > highest:
            what = (
                f"the last stable offset is {report.stable}, but at high watermark {report.high} it can be at most "
                f"{highest}"
            )
            yield Finding(Kind.STABLE_OFFSET_TOO_HIGH, str(report.topic_partition), what, (report.operation.ended,))
        is_final = isinstance(report.operation.request, ReadLog) and report.operation.request.is_final
        if is_final and report.stable < highest:
            what = f"the final last stable offset is {report.stable}, but no transaction before {highest} is open"
            yield Finding(Kind.STABLE_OFFSET_BEHIND, str(report.topic_partition), what, (report.operation.ended,))


def aborted_lists(facts: Facts) -> Iterator[Finding]:
    """Check that a fetch lists exactly the aborted transactions that overlap its records, with their first offsets.

    The list may also include transactions that begin after the records, as Kafka's does because its index is sparse. An
    empty fetch need not list any.
    """
    for span in _spans(facts):
        reported = span.polled.aborted
        view = facts.views.get(partition_of(span.operation))
        if reported is None or view is None:
            continue
        for what in _wrong_entries(view, span, reported):
            where = f"{view.topic_partition}@{span.start}"
            yield Finding(Kind.ABORTED_LIST_WRONG, where, what, (span.operation.ended, view.ended))


def aborted_list_order(facts: Facts) -> Iterator[Finding]:
    """Check that aborted transactions are listed in order of first offset.

    Apache Kafka lists them in marker order instead, and its clients sort them.
    """
    for operation, _, polled in facts.polls():
        firsts = [first for _, first in polled.aborted or ()]
        if firsts != sorted(firsts):
            what = f"the list is not in the order of first offsets: {list(polled.aborted or ())}"
            yield Finding(Kind.ABORTED_LIST_UNSORTED, str(partition_of(operation)), what, (operation.ended,))


def _wrong_entries(view: LogView, span: _Span, reported: tuple[tuple[int, int], ...]) -> Iterator[str]:
    if not span.poll.is_committed:
        if reported:
            yield f"a read_uncommitted fetch listed aborted transactions: {list(reported)}"
        return
    reaching = [
        (txn_range.producer_id, txn_range.first_offset)
        for txn_range in view.txn_ranges
        if txn_range.state is State.ABORTED
        and txn_range.marker is not None
        and txn_range.marker.last_offset >= span.start
    ]
    for entry in reaching:
        if entry not in reported and entry[1] < span.end and span.start < span.end:
            yield f"the fetch up to {span.end} omits the aborted transaction of producer {entry[0]} at {entry[1]}"
    for entry in reported:
        # An entry that begins before the known part of the log cannot be checked.
        if entry not in reaching and entry[1] >= view.start:
            yield f"the fetch lists an aborted transaction of producer {entry[0]} at {entry[1]}, which does not exist"
    if len(set(reported)) != len(reported):
        yield f"the list names a transaction twice: {list(reported)}"


def _stored_at(view: LogView | None, offset: int) -> StoredRecord | None:
    if view is None:
        return None
    index = bisect_left(view.stored, offset, key=lambda found: found.offset)
    found = view.stored[index] if index < len(view.stored) else None
    return found if found is not None and found.offset == offset else None


def _at(operation: Operation, offset: int) -> str:
    return f"{partition_of(operation)}@{offset}"
