"""Finds the groups that need help, for the overview.

The page refreshes every second, and a broker can have thousands of groups. So this makes one pass over the
coordinators' memory, sends no request for a group, and reads a log only at a position that the last pass did not have.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import cache

from msgspec import Struct

from exactlog.broker.handling.delay_reports import delay_report
from exactlog.broker.handling.turns import CHEAP_ENTRIES_PER_TURN, in_turns
from exactlog.client.transactions import OPEN_STATES
from exactlog.core.group.activity import LONG_IDLE_MS
from exactlog.core.group.limits import is_processor_group, is_write_record
from exactlog.core.group.requests import CommittedOffset
from exactlog.core.group.shard import GroupShard
from exactlog.core.group.waiting import LATE_MS, PartitionBacklog, describe_waiting, watched_topics
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.ids import ZERO_UUID, TopicPartition
from exactlog.http.console.dead_letters import letter_filter
from exactlog.http.console.group_lag import USUAL_WAIT_MS, Blocker
from exactlog.http.console.rendering import OPENING_WAIT_S
from exactlog.http.exchange import Exchange, FirstTimes
from exactlog.http.operations import letter_index
from exactlog.http.operations.group_delays import first_timestamp_ms
from exactlog.http.operations.group_positions import group_shards
from exactlog.http.operations.group_waits import find_waits
from exactlog.http.operations.groups import count_lost
from exactlog.http.operations.topics import list_topics, partitions_of
from exactlog.http.operations.transactions import list_transactions
from exactlog.storage.partition.partition_log import PartitionLog


class WaitingLetters(Struct, frozen=True):
    """A group's dead letters in one topic that wait for a redrive. `header` is the filter that finds its letters."""

    topic: str
    header: str
    count: int
    is_exact: bool


class Alarm(Struct):
    """Why one group needs help."""

    late_ms: int = 0
    has_lost: bool = False
    blocker: Blocker | None = None
    letters: list[WaitingLetters] = []
    are_letters_blocked: bool = False


class Alarms(Struct):
    """The groups that need help, the latest first.

    Attributes:
        unattended: the processors that have unread records and no worker. That is normal for a scheduled job.
        unchecked: the topics that could not be checked yet.
    """

    groups: list[tuple[str, Alarm]]
    unattended: list[str]
    unchecked: list[str]


async def find_alarms(exchange: Exchange) -> Alarms:
    """Check the groups and topics that the caller may describe, and the dead letters that it may read."""
    finder = _Finder(exchange)
    await finder.check_positions()
    await finder.check_transactions()
    await finder.check_letters()
    groups = sorted(finder.alarms.items(), key=lambda each: (-each[1].late_ms, each[0]))
    return Alarms(groups, sorted(finder.unattended), sorted(finder.unchecked))


async def find_waiting_letters(
    exchange: Exchange, is_wanted: Callable[[str], bool], *, has_processor: bool
) -> tuple[dict[str, list[WaitingLetters]], set[str]]:
    """Return the letters that the caller may read, by group, and the topics that were not read completely.

    A processor's letters can be in any topic, and a share group's only in one that is enabled for them.
    """
    caller, server = exchange.caller, exchange.server
    topics = [
        each
        for each in list_topics(caller)
        if (has_processor or each.config.errors_deadletterqueue_group_enable)
        and caller.allows(Operation.READ, ResourceType.TOPIC, each.name)
    ]
    await caller.open([key for each in topics for key in partitions_of(each)], wait_s=OPENING_WAIT_S)
    counts, unread = await server.letters.count_pending(caller, server.pacer, topics, is_wanted)
    letters: dict[str, list[WaitingLetters]] = {}
    for (group_id, topic), count in sorted(counts.items()):
        is_exact = count < letter_index.LETTERS_MAX and topic not in unread
        letters.setdefault(group_id, []).append(WaitingLetters(topic, letter_filter(group_id), count, is_exact))
    return letters, unread


class _Finder:
    """One pass. Groups at the same position share what is read there."""

    def __init__(self, exchange: Exchange) -> None:
        self.alarms: defaultdict[str, Alarm] = defaultdict(Alarm)
        self.unattended: list[str] = []
        self.unchecked: set[str] = set()
        self._exchange, self._caller, self._server = exchange, exchange.caller, exchange.server
        self._now_ms = self._caller.services.clock.now_ms()
        self._topics = {each.name: each for each in list_topics(self._caller)}
        self._has_members: dict[str, bool] = {}
        self._has_processor = False
        self._held_at: dict[TopicPartition, int] = {}
        self._log_of = cache(self._find_log)
        self._first_times: FirstTimes = {}

    async def check_positions(self) -> None:
        caller, shards = self._caller, await group_shards(self._caller)
        await self._visit(shards)
        if self.unchecked:  # Partitions are opened on first use.
            await caller.open(self._partitions(self.unchecked), wait_s=OPENING_WAIT_S)
            self.alarms.clear()
            self.unattended.clear()
            self.unchecked.clear()
            self._log_of.cache_clear()
            await self._visit(shards)
        self._server.first_times = self._first_times

    async def _visit(self, shards: list[GroupShard]) -> None:
        allows = self._caller.allows
        for shard in shards:
            shares = {} if shard.shares is None else shard.shares.groups
            groups = [(each.group_id, bool(each.members)) for each in shard.classic_groups]
            groups += [(each.group_id, bool(each.members)) for each in shard.consumer_groups]
            groups += [(group_id, bool(each.members)) for group_id, each in shares.items()]
            async for group_id, has_members in in_turns(groups, CHEAP_ENTRIES_PER_TURN):
                if is_write_record(group_id) or not allows(Operation.DESCRIBE, ResourceType.GROUP, group_id):
                    continue
                self._has_members[group_id] = has_members
                offsets = {key: each for key, each in shard.offsets(group_id).items() if self._is_current(key, each)}
                if self._has_lost(shard, group_id, offsets):
                    self.alarms[group_id].has_lost = True
                if group_id in shard.delays_ms or is_processor_group(each.metadata for each in offsets.values()):
                    await self._check_processor(group_id, offsets)

    def _is_current(self, key: TopicPartition, committed: CommittedOffset) -> bool:
        topic = self._topics.get(key.topic)
        return topic is not None and committed.offset >= 0 and committed.topic_id in (topic.topic_id, ZERO_UUID)

    def _find_log(self, key: TopicPartition) -> PartitionLog | None:
        if (log := self._caller.open_log(key)) is None:
            self.unchecked.add(key.topic)
        elif log.last_stable_offset < log.high_watermark:
            self._held_at[key] = log.last_stable_offset
        return log

    def _has_lost(self, shard: GroupShard, group_id: str, offsets: Mapping[TopicPartition, CommittedOffset]) -> bool:
        """As in the broker's log, an old offset in a topic that the group no longer reads does not count."""
        for key, each in offsets.items():
            log = self._log_of(key)
            if log is None or each.offset >= log.log_start_offset:
                continue
            if not count_lost(self._caller, group_id, log, each.offset):
                continue
            if self._now_ms - each.commit_timestamp_ms < LONG_IDLE_MS or key.topic in shard.subscribed_topics(group_id):
                return True
        return False

    async def _check_processor(self, group_id: str, offsets: Mapping[TopicPartition, CommittedOffset]) -> None:
        self._has_processor = True
        report = delay_report(self._caller.services, group_id, self._topics.__contains__)
        names = watched_topics(group_id, report, {key: each.metadata for key, each in offsets.items()})
        backlogs = {}
        for key in self._partitions(names):
            if (log := self._log_of(key)) is not None:
                start = max(log.log_start_offset, offsets[key].offset if key in offsets else 0)
                if (first_ms := await self._first_time(log, start)) is not None:
                    backlogs[key] = PartitionBacklog(1, is_exact=False, first_timestamp_ms=first_ms)
        if backlogs and not self._has_members[group_id]:
            self.unattended.append(group_id)
        rows = describe_waiting(group_id, report, backlogs) if backlogs and report.topics else ()
        if late_ms := max((each.overdue_ms or 0 for each in rows if each.is_late), default=0):
            self.alarms[group_id].late_ms = late_ms

    async def _first_time(self, log: PartitionLog, start: int) -> int | None:
        """Return the timestamp of the first committed record from an offset on. None holds until the log grows."""
        if start >= log.high_watermark:
            return None
        key = log.lifetime, start
        first_ms, end = self._first_times.get(key) or self._server.first_times.get(key) or (None, 0)
        if first_ms is None and end != log.high_watermark:
            end = log.high_watermark
            first_ms = await first_timestamp_ms(log, start)
        self._first_times[key] = first_ms, end
        return first_ms

    async def check_transactions(self) -> None:
        """A group without members is not waiting at present, so only a transaction that stays open counts for it."""
        caller = self._caller
        # The broker looks up the ages, because a hidden transaction would otherwise count as a hanging one.
        known = {each.producer_id: each for each in await list_transactions(caller.as_broker(), OPEN_STATES)}
        waits = await find_waits(caller) if known or self._held_at else []
        for group_id, producer_id, key in waits:
            blocker = Blocker()
            if (transaction := known.get(producer_id)) is not None:
                blocker.open_for_ms = self._now_ms - (transaction.started_at_ms or self._now_ms)
                if caller.allows(Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, transaction.transactional_id):
                    blocker.transactional_id = transaction.transactional_id
            elif (log := caller.open_log(key)) is None or self._held_at.get(key) != log.last_stable_offset:
                continue  # It began after the listing. One that hangs has held its partition since before.
            limit_ms = USUAL_WAIT_MS if self._has_members.get(group_id) else LATE_MS
            if blocker.open_for_ms is None or blocker.open_for_ms >= limit_ms:
                self.alarms[group_id].blocker = blocker

    async def check_letters(self) -> None:
        is_listed = self._has_members.__contains__
        letters, unread = await find_waiting_letters(self._exchange, is_listed, has_processor=self._has_processor)
        self.unchecked |= unread
        for group_id, waiting in letters.items():
            self.alarms[group_id].letters = waiting
        for group_id, _, _ in self._caller.services.groups.share_sessions.failures.blocked:
            if is_listed(group_id):
                self.alarms[group_id].are_letters_blocked = True

    def _partitions(self, names: Iterable[str]) -> list[TopicPartition]:
        return [key for name in names if name in self._topics for key in partitions_of(self._topics[name])]
