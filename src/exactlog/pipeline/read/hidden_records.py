"""Keeps a batch read from stopping short in silence.

A read_committed read ends at each partition's oldest open transaction, so it lacks the records that other writers have
committed after that offset. The read waits for those records, and then fails. Only an export may
continue without them, because its next run gets them.

Only records that were committed when the read was planned count. On a busy topic some transaction is always open, but
each short one ends within the wait, and later ones hide only later records.
"""

import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import closing
from itertools import groupby
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.pipeline.errors import OpenTransactionError
from exactlog.pipeline.read.batch_records import is_commit, visible_records
from exactlog.pipeline.read.bounds import requested_offsets
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.lost_records import GuardedSource
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice, VisibleBatch
from exactlog.pipeline.read.source_factory import open_source

_WAIT_MS: Final = 60_000
"""The default transaction timeout of Kafka's clients, after which the broker aborts an abandoned transaction."""
_SHORT_WAIT_MS: Final = 5_000
_POLL_S: Final = 0.1
_POLL_S_MAX: Final = 2.0
_IDLE_MS: Final = 60_000
_OPTION: Final = "wait_for_transactions (--wait-for-transactions)"

COUNTED_OFFSETS_MAX: Final = 100_000
"""The limit on the offsets of a partition that are fetched only to count their records."""

Extents = Mapping[TopicPartition, Extent]


class OpenTransaction(Struct, frozen=True):
    """The oldest open transaction of a partition, which hides the records that other writers have committed since.

    Attributes:
        offset: its first offset.
        producer_id: None if the partition no longer has its first batch.
        transactional_id: None unless a broker lets this user describe the transaction.
        unread: the number of committed records after `offset`.
        unread_is_exact: False if there were too many offsets to count, so that `unread` is an upper bound.
    """

    topic: str
    partition: int
    offset: int
    producer_id: int | None
    transactional_id: str | None
    unread: int
    unread_is_exact: bool


def complete_extents(
    source: BrokerSource | PathSource,
    options: ReadOptions,
    load: Callable[[], Extents],
    warn: Callable[[str], None] | None = None,
) -> Extents:
    """Return the result of `load` once no open transaction hides requested records.

    Args:
        warn: replaces the error unless the user has set a wait. Pass it only if a later run resumes at these ends.

    Raises:
        OpenTransactionError: records are still hidden after the wait.
    """
    wait_ms = options.transaction_wait_ms
    is_default = wait_ms is None
    if wait_ms is None:
        wait_ms = _WAIT_MS if warn is None else _SHORT_WAIT_MS
    began = time.monotonic()
    extents, problems = _awaited(source, options, load, wait_ms)
    if problems:
        first, *others = problems.values()
        problem = f"{first}, and {len(others)} more topic(s) are blocked too" if others else first
        if warn is None or not is_default:
            raise _incomplete(problem, waited_s=time.monotonic() - began)
        warn(f"this read is incomplete: {problem}. To wait longer and then fail, set {_OPTION}, such as 15m.")
    return extents


def batch_extents(source: BrokerSource | PathSource, options: ReadOptions) -> Extents:
    """Return the `complete_extents` of a read that does not resume at their end."""
    return complete_extents(source, options, _batch_loader(source))


def independent_extents(source: BrokerSource | PathSource, options: ReadOptions) -> tuple[Extents, Mapping[str, str]]:
    """Return the extents of topics that are read separately, and why each blocked topic is incomplete.

    It waits briefly, so that one topic does not hold up the others. If all are blocked, it acts as `batch_extents`.
    """
    wait_ms = _WAIT_MS if options.transaction_wait_ms is None else options.transaction_wait_ms
    extents, problems = _awaited(source, options, _batch_loader(source), min(wait_ms, _SHORT_WAIT_MS))
    if problems and all(name.topic in problems for name in extents):
        return batch_extents(source, options), {}
    return extents, problems


def open_transactions(
    source: BrokerSource | PathSource, options: ReadOptions, extents: Extents
) -> list[OpenTransaction]:
    """List the transactions at the ends of some extents that hide committed records, without waiting."""
    if not _reads_committed_present(options):
        return []
    log_ends = source.log_ends(extents)
    short = [name for name, end in sorted(log_ends.items()) if extents[name].end_offset < end]
    if not short:
        return []
    with closing(_Tails(options, log_ends)) as tails:
        found = [tails.count(name, extents[name].end_offset) for name in short]
    return [each for each in found if each.unread]


def _batch_loader(source: BrokerSource | PathSource) -> Callable[[], Extents]:
    return source.extents_at_one_moment if isinstance(source, PathSource) else source.extents


def _awaited(
    source: BrokerSource | PathSource, options: ReadOptions, load: Callable[[], Extents], wait_ms: int
) -> tuple[Extents, dict[str, str]]:
    """Wait for hidden records. Return the last extents, and a description for each topic that is still blocked."""
    extents = load()
    if not (options.waits_for_transactions and _reads_committed_present(options)):
        return extents, {}
    log_ends = source.log_ends(extents)
    if all(extents[name].end_offset >= end for name, end in log_ends.items()):
        return extents, {}
    deadline = time.monotonic() + wait_ms / 1000
    pause_s = _POLL_S
    with closing(_Tails(options, log_ends)) as tails:
        # These extents are newer than the log ends, so only a transaction can keep them below those.
        while blocked := tails.blocked(extents := load()):
            left_s = deadline - time.monotonic()
            if left_s <= 0 or (options.transaction_wait_ms is None and _is_idle(source, blocked)):
                by_topic = groupby(sorted(blocked), lambda name: name.topic)
                return extents, {topic: tails.describe(list(names), extents) for topic, names in by_topic}
            time.sleep(min(pause_s, left_s))
            pause_s = min(1.5 * pause_s, _POLL_S_MAX)
    return extents, {}


def _reads_committed_present(options: ReadOptions) -> bool:
    """Return whether the read is of the committed present. No wait changes a past version or a backup's cut."""
    past = (options.version_as_of, options.timestamp_as_of_ms, options.ending_version)
    is_present = all(each is None for each in past) and not options.reads_backup
    return is_present and options.isolation is IsolationLevel.READ_COMMITTED


def _is_idle(source: BrokerSource | PathSource, blocked: list[TopicPartition]) -> bool:
    """Return whether the default wait is pointless, as in a directory whose broker has stopped."""
    now_ms = time.time_ns() // 10**6
    return isinstance(source, PathSource) and all(now_ms - source.written_ms(name) > _IDLE_MS for name in blocked)


def _incomplete(problem: str, *, waited_s: float) -> OpenTransactionError:
    return OpenTransactionError(
        f"the read would be incomplete after a wait of {waited_s:.0f} s: {problem}",
        hint="Repeat the read when the transaction has ended. `exactlog txn list` shows it. If its writer was killed, "
        "run that writer again, or use `exactlog txn abort`. To wait longer, set waitForTransactions to a duration "
        "such as 15m. To read only the records before the transaction, set waitForTransactions=false.",
    )


class _Tails:
    """The uncommitted view of each partition, up to its log end at planning time."""

    def __init__(self, options: ReadOptions, log_ends: Mapping[TopicPartition, int]) -> None:
        self._options = options
        self._log_ends = log_ends
        self._source = open_source(
            replace(options, isolation=IsolationLevel.READ_UNCOMMITTED, include_control=True), ("value",)
        )
        # The read itself reports records that retention deletes meanwhile.
        self._batches = GuardedSource(self._source, fail_on_data_loss=False, report=lambda _: None).batches
        self._extents: Extents = {}
        self._requested: dict[TopicPartition, range] = {}
        self._hidden: dict[TopicPartition, int | None] = {}

    def close(self) -> None:
        self._source.close()

    def blocked(self, extents: Extents) -> list[TopicPartition]:
        """List the partitions that have a requested, committed record after their extent."""
        short = [name for name, extent in extents.items() if extent.end_offset < self._log_ends.get(name, 0)]
        if short and not self._extents:
            self._extents = self._source.extents()
            self._requested = {name: range(each.start_offset, each.end_offset) for name, each in self._extents.items()}
            if isinstance(self._source, BrokerSource):
                self._requested = requested_offsets(self._options, self._extents, self._source)
        for name in self._extents.keys() & short:
            known = self._hidden.get(name, -1)
            if known is not None and known < extents[name].end_offset:
                self._hidden[name] = self._find_hidden(name, extents[name].end_offset)
        return [name for name in short if self._hidden.get(name) is not None]

    def describe(self, blocked: list[TopicPartition], extents: Extents) -> str:
        name = blocked[0]
        offset = extents[name].stable_offset
        producer_id, transactional_id = self._writer_at(name, offset)
        writer = "another writer" if producer_id is None else f"producer {producer_id}"
        writer = writer if transactional_id is None else repr(transactional_id)
        others = f", and {len(blocked) - 1} more partition(s) are blocked too" if blocked[1:] else ""
        return (
            f"an open transaction of {writer} hides committed records after offset {offset} of topic {name.topic}, "
            f"partition {name.partition}{others}"
        )

    def count(self, name: TopicPartition, offset: int) -> OpenTransaction:
        """Count the committed records from the start of an open transaction on. Only markers show which those are."""
        self._extents = self._extents or self._source.extents()
        tail = self._tail(name, offset)
        counted = replace(tail, end_offset=min(tail.end_offset, offset + COUNTED_OFFSETS_MAX))
        unread = 0
        unmarked: Counter[int] = Counter()  # the records of each producer's current transaction
        for batch in self._batches(counted):
            header = batch.header
            if header.is_control:
                ended = unmarked.pop(header.producer_id, 0)
                unread += ended if is_commit(batch) else 0
            elif header.is_transactional:
                unmarked[header.producer_id] += header.record_count
            else:
                unread += header.record_count
        if left := tail.end_offset - counted.end_offset:
            unread += left + unmarked.total()
        producer_id, transactional_id = self._writer_at(name, offset) if unread else (None, None)
        return OpenTransaction(*name, offset, producer_id, transactional_id, unread, unread_is_exact=not left)

    def _writer_at(self, name: TopicPartition, offset: int) -> tuple[int | None, str | None]:
        """Return the producer id and the transactional id of the transaction at an offset, if they are known."""
        first = next(self._batches(self._tail(name, offset)), None)
        if first is None or not first.header.is_transactional:
            return None, None
        producer_id = first.header.producer_id
        return producer_id, self._source.transactional_id(producer_id) if isinstance(
            self._source, BrokerSource
        ) else None

    def _tail(self, name: TopicPartition, start_offset: int) -> Slice:
        extent = self._extents[name]
        return Slice(*name, start_offset, min(extent.end_offset, self._log_ends[name]), extent.version)

    def _find_hidden(self, name: TopicPartition, start_offset: int) -> int | None:
        """Return the offset of a requested, committed batch from this offset on, if there is one."""
        requested = self._requested[name]
        start_offset = max(start_offset, requested.start)
        if start_offset >= requested.stop:
            return None
        unmarked: dict[int, int] = {}  # a requested offset in each producer's current transaction
        for batch in self._batches(self._tail(name, start_offset)):
            header = batch.header
            if header.is_control:
                offset = unmarked.pop(header.producer_id, None)
                if offset is not None and is_commit(batch):
                    return offset
            elif header.producer_id not in unmarked and header.base_offset < requested.stop and self._is_timely(batch):
                if not header.is_transactional:
                    return header.last_offset
                unmarked[header.producer_id] = header.last_offset
        return None

    def _is_timely(self, batch: VisibleBatch) -> bool:
        """Return whether a batch has a record between `since` and `until`."""
        if not self._options.has_time_range:
            return batch.header.record_count > 0
        since_ms, until_ms = max(0, self._options.since_ms or 0), self._options.until_ms
        if 0 <= batch.header.max_timestamp < since_ms:
            return False
        times = (record.timestamp_ms for record in visible_records(batch))
        return any(since_ms <= time_ms and (until_ms is None or time_ms < until_ms) for time_ms in times)
