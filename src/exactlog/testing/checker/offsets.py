"""Checks of consumer group offsets, and of exactly-once copying between topics."""

from collections import Counter
from collections.abc import Iterator

import msgspec

from exactlog.testing.checker.facts import Facts, Transaction, Verdict
from exactlog.testing.checker.findings import Finding, Kind
from exactlog.testing.history import NEVER, Operation
from exactlog.testing.history_format import NOT_SAID, OffsetsRead, Place, PlaceOffset, ReadOffsets, SendOffsets


class _Write(msgspec.Struct, frozen=True):
    """An offset commit.

    Attributes:
        begun: the line of the request.
        requested: the earliest line at which the offset may be visible.
        ended: the line by which it had taken effect, if it ever did.
        is_done: whether it took effect, or None if that is unknown.
    """

    offset: int
    begun: int
    requested: int
    ended: int
    is_done: bool | None
    transaction: Transaction | None


class _Read(msgspec.Struct, frozen=True):
    """A fetched group offset. -1 means that the group had none."""

    offset: int
    operation: Operation
    is_stable: bool


Key = tuple[str, Place]


def group_offsets(facts: Facts) -> Iterator[Finding]:
    """Check that a fetched group offset is the latest committed one, and is not aborted or stale."""
    writes, reads = _writes(facts), _reads(facts)
    for key, of_key in reads.items():
        group, topic_partition = key
        where = f"group {group}, {topic_partition}"
        for read in of_key:
            found = _wrong(read, writes.get(key, []))
            if found is not None:
                kind, what, lines = found
                yield Finding(kind, where, what, (*lines, read.operation.ended))


def _wrong(read: _Read, writes: list[_Write]) -> tuple[Kind, str, tuple[int, ...]] | None:
    seen_until, requested_at = read.operation.ended, read.operation.began
    expected = [
        write
        for write in writes
        if write.is_done and write.ended < requested_at and (write.transaction is None or read.is_stable)
    ]
    if read.offset == NOT_SAID:
        if expected:
            return (
                Kind.LOST_OFFSET,
                f"no offset was found, {expected[-1].offset} had been committed",
                (expected[-1].begun,),
            )
        return None
    same = [write for write in writes if write.offset == read.offset and write.begun < seen_until]
    candidates = [write for write in same if write.is_done is not False and write.requested < seen_until]
    if not candidates:
        if same:
            name = _name(same[0])
            return (
                Kind.ABORTED_OFFSET,
                f"{read.offset} was found, but {name} had not committed it by then",
                (same[0].begun,),
            )
        return Kind.PHANTOM_OFFSET, f"{read.offset} was found, but was never committed", ()
    newer = [next((later for later in expected if later.begun > write.ended), None) for write in candidates]
    replaced_by = newer[0]
    if replaced_by is not None and None not in newer:
        kind = Kind.LOST_OFFSET if replaced_by.transaction is not None else Kind.STALE_OFFSET
        what = f"{read.offset} was found, but {replaced_by.offset} had replaced it"
        return kind, what, (candidates[0].begun, replaced_by.begun)
    return None


def _name(write: _Write) -> str:
    return "the group" if write.transaction is None else f"transaction {write.transaction.name}"


def _writes(facts: Facts) -> dict[Key, list[_Write]]:
    found: dict[Key, list[_Write]] = {}
    for operation in facts.history.operations:
        request = operation.request
        if isinstance(request, SendOffsets):
            for offset in request.offsets:
                write = _write(facts, operation, request, offset)
                found.setdefault((request.group, offset.topic_partition), []).append(write)
    return found


def _write(facts: Facts, operation: Operation, request: SendOffsets, offset: PlaceOffset) -> _Write:
    is_sent = None if operation.is_unknown else operation.has_succeeded
    begun = operation.began
    if request.transaction is None:
        return _Write(offset.offset, begun, begun, operation.ended, is_sent, None)
    transaction = facts.transactions[request.transaction]
    is_done = is_sent
    if transaction.verdict is Verdict.ABORTED:
        is_done = False
    elif transaction.verdict is Verdict.UNKNOWN and not operation.has_failed:
        is_done = None
    return _Write(offset.offset, begun, transaction.commit_requested, transaction.closed, is_done, transaction)


def _reads(facts: Facts) -> dict[Key, list[_Read]]:
    found: dict[Key, list[_Read]] = {}
    for operation in facts.history.operations:
        request, outcome = operation.request, operation.outcome
        if isinstance(request, ReadOffsets) and isinstance(outcome, OffsetsRead):
            for offset in outcome.offsets:
                read = _Read(offset.offset, operation, request.is_stable)
                found.setdefault((request.group, offset.topic_partition), []).append(read)
    return found


# --- copies ---------------------------------------------------------------------------------------------------------


def copies(facts: Facts) -> Iterator[Finding]:
    """Check that each visible record below a group's offset was copied exactly once, and that no other was copied.

    The check uses the last stable fetch of the group's offset, both logs, and the `sources` of the sends.
    """
    copied = _copied(facts)
    reads = _reads(facts)
    for (group, topic_partition), counts in copied.items():
        stable = [read for read in reads.get((group, topic_partition), []) if read.is_stable]
        view = facts.views.get(topic_partition)
        if not stable or view is None or not _has_no_pending_commit(facts, group, stable[-1]):
            continue
        end = max(stable[-1].offset, 0)
        start = _first_offset(facts, group, topic_partition)
        lines = (stable[-1].operation.ended, view.ended)
        expected = {found.offset for found in view.stored if found.state.is_visible and start <= found.offset < end}
        for offset in sorted(expected | counts.keys()):
            found = _copy_finding(
                counts[offset], offset, end, is_expected=offset in expected, is_known=offset >= view.start
            )
            if found is not None:
                kind, what = found
                yield Finding(kind, f"{topic_partition}@{offset}", f"{what} (group {group})", lines)


def _copy_finding(count: int, offset: int, end: int, *, is_expected: bool, is_known: bool) -> tuple[Kind, str] | None:
    if count > 1:
        return Kind.COPY_TWICE, f"the record was copied {count} times"
    if not count:
        return (
            (Kind.COPY_MISSING, f"the record was not copied, but the group's offset is {end}") if is_expected else None
        )
    if is_expected:
        return None
    if offset >= end:
        return Kind.COPY_UNCOUNTED, f"the record was copied, but the group's offset is only {end}"
    return (Kind.COPY_OF_NOTHING, "a copy exists, but no committed record has this offset") if is_known else None


def _copied(facts: Facts) -> dict[Key, Counter[int]]:
    """Count the visible copies of each source record, per group."""
    found: dict[Key, Counter[int]] = {}
    for value in facts.values.values():
        if value.transaction is None or not value.request.sources:
            continue
        source = value.request.sources[value.index]
        seen = sum(stored.state.is_visible for _, stored in facts.stored.get(value.text, ()))
        for group in {request.group for request in _offset_requests(value.transaction)}:
            found.setdefault((group, source.topic_partition), Counter())[source.offset] += seen
    return found


def _offset_requests(transaction: Transaction) -> list[SendOffsets]:
    return [sent.request for sent in transaction.offsets if isinstance(sent.request, SendOffsets)]


def _has_no_pending_commit(facts: Facts, group: str, read: _Read) -> bool:
    """Return True if none of the group's transactions could still commit when the offset was fetched."""
    requested = [end.began for end in _ends(facts, group) if end.began > read.operation.began]
    open_still = [
        transaction
        for transaction in facts.transactions.values()
        if transaction.closed == NEVER and transaction.verdict is not Verdict.ABORTED and _is_of(transaction, group)
    ]
    return not requested and not open_still


def _ends(facts: Facts, group: str) -> list[Operation]:
    return [
        end for transaction in facts.transactions.values() if _is_of(transaction, group) for end in transaction.ends
    ]


def _is_of(transaction: Transaction, group: str) -> bool:
    return any(request.group == group for request in _offset_requests(transaction))


def _first_offset(facts: Facts, group: str, topic_partition: Place) -> int:
    """Return the group's starting offset: its first non-transactional commit, or else 0."""
    for operation in facts.history.operations:
        request = operation.request
        if isinstance(request, SendOffsets) and request.transaction is None and request.group == group:
            for offset in request.offsets:
                if offset.topic_partition == topic_partition:
                    return offset.offset
    return 0
