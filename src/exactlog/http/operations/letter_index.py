"""Remembers where each group's dead letters are, so that a page that refreshes every second reads each letter once.

Only a `Processor` knows its dead-letter topic, so a partition counts as one if its oldest record is such a letter. The
index holds only facts that never change, the offsets of committed letters. Whether one still waits is decided for each
request, from the log's start and the progress of the group's redrives.
"""

from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Sequence
from time import monotonic
from typing import Final
from weakref import WeakKeyDictionary

from msgspec import Struct

from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.group.limits import REDRIVE_SUFFIX
from exactlog.core.group.share.dead_letter_format import DeadLetter, decode_dead_letter
from exactlog.core.group.share.redrive_progress_format import RedriveProgress, decode_redrive_progress
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import ZERO_UUID, TopicPartition
from exactlog.http.caller import Caller
from exactlog.http.operations.log_scan import COMMITTED_ONLY, Found, scan
from exactlog.http.operations.topics import partitions_of
from exactlog.http.pacing import Pacer
from exactlog.storage.partition.lifetime import Lifetime
from exactlog.storage.partition.partition_log import PartitionLog

LETTERS_MAX = 1_000
"""How many of the newest letters are kept for each group and source. A count of that many is a lower bound."""
READING_S_MAX = 0.25
"""How long one request reads letters. The next one continues."""
_SOURCES_MAX: Final = 2_000  # pairs of a group and a source in one partition; any producer can invent them
_RECORDS_PER_PAUSE: Final = 200


def dead_letter_in(topic: Topic, found: Found) -> DeadLetter | None:
    """Return a record's dead letter. A job can have a letter's headers too, so the topic must fit them."""
    letter = decode_dead_letter(found.record)
    if letter is None or topic.config.errors_deadletterqueue_group_enable:
        return letter
    return letter if letter.is_from_processor and letter.source.topic != topic.name else None


class _Partition(Struct):
    """The letters below `end`. `end` is None if the first record from the log start `sampled` on is not a letter."""

    sampled: int = -1
    end: int | None = None
    offsets: dict[tuple[str, TopicPartition], array[int]] = {}
    is_overfull: bool = False


class LetterIndex:
    """The letters in the open partitions of one server."""

    def __init__(self) -> None:
        self._partitions: WeakKeyDictionary[Lifetime, _Partition] = WeakKeyDictionary()

    async def count_pending(
        self, caller: Caller, pacer: Pacer, topics: Sequence[Topic], is_wanted: Callable[[str], bool]
    ) -> tuple[Counter[tuple[str, str]], set[str]]:
        """Count the letters that wait, by group and topic. Also return the topics that were not read completely."""
        counts: Counter[tuple[str, str]] = Counter()
        unread = set()
        deadline = monotonic() + READING_S_MAX
        for topic in topics:
            for key in partitions_of(topic):
                await pacer.pause()
                if (log := caller.open_log(key)) is None:
                    unread.add(topic.name)
                    continue
                known = self._partitions.get(log.lifetime) or self._partitions.setdefault(log.lifetime, _Partition())
                try:
                    while _is_behind(known, log) and monotonic() < deadline and log.failure is None:
                        _read_more(known, topic, log)
                        await pacer.pause()
                    for (group_id, source), offsets in known.offsets.items():
                        if is_wanted(group_id):
                            progress = _progress(caller, group_id, topic, key)
                            counts[group_id, topic.name] += _count(offsets, source, progress, log.log_start_offset)
                except ExactlogError, OSError:  # The topic's own page has the error.
                    unread.add(topic.name)
                if _is_behind(known, log) or known.is_overfull:
                    unread.add(topic.name)
        return +counts, unread


def _is_behind(known: _Partition, log: PartitionLog) -> bool:
    if known.end is None:
        return known.sampled != log.log_start_offset < log.last_stable_offset
    return max(known.end, log.log_start_offset) < log.last_stable_offset


def _read_more(known: _Partition, topic: Topic, log: PartitionLog) -> None:
    start, end = log.log_start_offset, log.last_stable_offset
    if known.end is None:
        known.sampled = known.end = start
    is_certain = bool(known.offsets) or topic.config.errors_deadletterqueue_group_enable
    found, known.end = scan(
        log, max(known.end, start), end, states=COMMITTED_ONLY, limit=_RECORDS_PER_PAUSE if is_certain else 1
    )
    for each in found:
        if (letter := dead_letter_in(topic, each)) is None:
            if not is_certain:
                known.end = None
                return
            continue
        owner = letter.group_id, letter.source
        if owner not in known.offsets and len(known.offsets) >= _SOURCES_MAX:
            known.is_overfull = True
            continue
        offsets = known.offsets.setdefault(owner, array("q"))
        offsets.append(each.record.offset)
        del offsets[:-LETTERS_MAX]


def _progress(caller: Caller, group_id: str, topic: Topic, key: TopicPartition) -> RedriveProgress:
    """Return the progress in the broker's own name, as the state of a letter on its topic's page does."""
    runner = caller.services.groups.find(group_id + REDRIVE_SUFFIX)
    stored = None if runner is None else runner.machine.offsets(group_id + REDRIVE_SUFFIX).get(key)
    if stored is None or stored.topic_id not in {topic.topic_id, ZERO_UUID}:
        return RedriveProgress()
    return decode_redrive_progress(stored.offset, stored.metadata or "")


def _count(offsets: array[int], source: TopicPartition, progress: RedriveProgress, log_start: int) -> int:
    pending = offsets[bisect_left(offsets, max(log_start, progress.skipped.get(source, progress.offset))) :]
    return len(pending) - (len(progress.resent.intersection(pending)) if progress.resent else 0)
