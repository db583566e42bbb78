"""Names everything that groups lose with a topic's oldest records. Every preview of a deletion uses `find_losses`."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import batched
from typing import Final, Literal

from msgspec import Struct

from exactlog.client.groups import EMPTY, GroupListing
from exactlog.client.pending_letters import LetterSearch
from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel
from exactlog.concurrency.tasks import all_of
from exactlog.core.group.limits import is_processor_group, is_write_record
from exactlog.core.group.retry_format import retry_step_of
from exactlog.core.model.errors import ExactlogError, KafkaError, NotFoundError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition

_GROUPS_PER_ROUND: Final = 50
_FETCHED_OFFSETS_MAX: Final = 100_000
_FETCHED_BYTES_MAX: Final = 32 * 1024**2

type _Offsets = Mapping[TopicPartition, int]
type LossKind = Literal["unread", "retries", "delayed", "letters", "failed jobs"]


class GroupLoss(Struct, frozen=True, kw_only=True):
    """The records of one kind that a deletion takes from one group.

    Attributes:
        kind: `letters` wait for a redrive. `failed jobs` are the records to which such letters point, without a copy.
            The other kinds are unread records.
        count: those that are deleted first.
        later_count: those that follow with the rest of their segment, unless the group has finished them by then.
        is_exact: whether the counts are of committed records. Otherwise they are of offsets, and so upper bounds.
        delay_ms: a processor's delay in the topic, if the retention is no longer than that. The group then cannot
            catch up, so `later_count` has all its remaining records.
        has_position: false if the group reads the topic, but has committed nothing there. It may have started at the
            end, so its loss is not certain.
    """

    group: str
    kind: LossKind = "unread"
    count: int
    later_count: int
    is_exact: bool = True
    delay_ms: int | None = None
    has_position: bool = True


class Losses(Struct, frozen=True):
    """The losses, sorted by group, and a sentence for each fact that could not be found."""

    losses: Sequence[GroupLoss]
    unknown: Sequence[str]

    @property
    def certain(self) -> list[GroupLoss]:
        """The losses that follow from stored facts. Only these may stop a command."""
        return [each for each in self.losses if each.has_position]


class _Progress(Struct, frozen=True):
    """A group's offsets, and the topics in which its members have partitions."""

    offsets: _Offsets
    is_processor: bool = False
    assigned: frozenset[str] = frozenset()


async def find_losses(
    client: Client,
    starts: _Offsets,
    later_starts: _Offsets | None = None,
    *,
    retention_ms: int | None = None,
    search_s: float | None = None,
) -> Losses:
    """Find what groups lose if partitions of one topic get these log starts, and then later ones.

    This covers the groups that the user may list, and the dead letters that the user may read. If a group has an offset
    in the topic, it has read nothing in a partition where it has none. For a topic's deletion or compaction, pass the
    partitions' ends.

    Args:
        retention_ms: also find the processors that delay the topic's records for this long.
        search_s: a time limit for the search of dead letters. Reaching it is reported in `unknown`.
    """
    if not starts:
        return Losses([], [])
    (topic,) = {key.topic for key in starts}
    oldest, ends = await _list(client, starts, EARLIEST), await _list(client, starts, LATEST)
    finder = _Finder(client, topic, oldest=oldest, starts=starts, later=later_starts or starts, ends=ends)
    groups = [each for each in await client.list_groups() if not is_write_record(each.group_id)]
    for listed in batched(groups, _GROUPS_PER_ROUND, strict=False):
        for group, found in zip(listed, await all_of(_progress(client, each, topic) for each in listed), strict=True):
            if isinstance(found, KafkaError):
                finder.unknown.append(_unknown(group.group_id, str(found)))
            else:
                await finder.add_unread(group, found, retention_ms)
    # The positions come first. A job that fails meanwhile was unread then, and one that failed before has its letter.
    await finder.add_failed(LetterSearch(client, limit_s=search_s))
    return Losses(sorted(finder.losses, key=lambda each: each.group), finder.unknown)


class _Finder:
    """Collects the losses in one topic. Its log starts move from `oldest` to `starts`, and then to `later`."""

    def __init__(
        self, client: Client, topic: str, *, oldest: _Offsets, starts: _Offsets, later: _Offsets, ends: _Offsets
    ) -> None:
        self.losses: list[GroupLoss] = []
        self.unknown: list[str] = []
        self._client, self._topic = client, topic
        self._oldest, self._starts, self._later, self._ends = oldest, starts, later, ends
        self._counter = _Counter(client, ends)
        self._share_groups: list[str] = []

    async def add_unread(self, group: GroupListing, progress: _Progress, retention_ms: int | None) -> None:
        name, topic, starts, count_records = group.group_id, self._topic, self._starts, self._counter.count
        has_position = any(key.topic == topic for key in progress.offsets)
        if not has_position and topic not in progress.assigned:
            return
        reported = (await self._client.describe_delays(name)).topics if progress.is_processor else ()
        delay_ms = next((each.delay_ms for each in reported if each.name == topic), 0)
        is_too_long = retention_ms is not None and delay_ms >= max(1, retention_ms)
        positions = {key: max(self._oldest[key], progress.offsets.get(key, 0)) for key in starts}
        remaining = {key: max(starts[key], at) for key, at in positions.items()}
        count, is_exact = await count_records(positions, starts)
        may_have_delay = retention_ms is not None and progress.is_processor and not reported
        if may_have_delay and (await count_records(remaining, self._ends))[0]:
            self.unknown.append(_unknown(name, "no worker has reported whether its unread records wait for a delay"))
        later_count, is_later_exact = await count_records(remaining, self._ends if is_too_long else self._later)
        if group.group_type == "share":
            self._share_groups.append(name)
            is_exact = False  # It may have finished jobs after its oldest unfinished one.
        if count or later_count or is_too_long:
            step = retry_step_of(topic)
            loss = GroupLoss(
                group=name,
                kind="retries" if step and step.group == name else "delayed" if delay_ms else "unread",
                count=count,
                later_count=later_count,
                is_exact=is_exact and is_later_exact,
                delay_ms=delay_ms if is_too_long else None,
                has_position=has_position,
            )
            self.losses.append(loss)

    async def add_failed(self, search: LetterSearch) -> None:
        """Add the pending letters in the topic, and the jobs of the share groups that `add_unread` has seen."""
        if all(self._oldest[key] >= self._later[key] for key in self._starts):
            return
        letters = defaultdict(list)
        for name, key, offset in await search.letters_in(self._topic, self._later):
            letters[name].append((key, offset))
        for name, own in letters.items():
            self._add(name, "letters", own)
        for name in self._share_groups:
            self._add(name, "failed jobs", await search.jobs_of(name, self._topic))
        self.unknown += search.unknown

    def _add(self, name: str, kind: LossKind, records: Iterable[tuple[TopicPartition, int]]) -> None:
        lost = [(key, at) for key, at in records if key in self._starts and self._oldest[key] <= at < self._later[key]]
        if lost:
            count = sum(at < self._starts[key] for key, at in lost)
            self.losses.append(GroupLoss(group=name, kind=kind, count=count, later_count=len(lost) - count))


def _unknown(group_id: str, reason: str) -> str:
    return f"The effect on group {group_id} is unknown: {reason}."


async def _list(client: Client, keys: _Offsets, moment: TimestampMs) -> _Offsets:
    found = await client.list_offsets(dict.fromkeys(keys, moment), isolation=IsolationLevel.READ_COMMITTED)
    return {key: each.offset or 0 for key, each in found.items()}


async def _progress(client: Client, group: GroupListing, topic: str) -> _Progress | KafkaError:
    try:
        if group.group_type == "share":
            shares = (await client.describe_group(group.group_id)).share_offsets or {}
            return _Progress({key: each.offset for key, each in shares.items()})
        committed = await client.list_committed_offsets(group.group_id)
        offsets = {key: each.offset for key, each in committed.items()}
        is_processor = is_processor_group(each.metadata for each in committed.values())
        if group.state == EMPTY or any(key.topic == topic for key in offsets):
            return _Progress(offsets, is_processor)
        members = (await client.describe_group(group.group_id)).members
        return _Progress(offsets, is_processor, frozenset(key.topic for each in members for key in each.assigned or ()))
    except NotFoundError:  # It was deleted after the listing.
        return _Progress({})
    except KafkaError as error:
        return error


class _Counter:
    """Counts committed records by fetching them, within one budget for all groups.

    Offsets alone would name every group of a transactional topic, because a marker follows the last record it has read.
    """

    def __init__(self, client: Client, stable_ends: _Offsets) -> None:
        self._client = client
        self._stable_ends = stable_ends
        self._offsets_left = _FETCHED_OFFSETS_MAX
        self._bytes_left = _FETCHED_BYTES_MAX
        self._counted: dict[tuple[tuple[TopicPartition, int, int], ...], int] = {}  # Many groups share a position.

    async def count(self, starts: _Offsets, ends: _Offsets) -> tuple[int, bool]:
        """Return the number of records in these ranges, and whether it is exact. If not, it counts their offsets."""
        wanted = {key: Offset(start) for key, start in starts.items() if start < ends[key]}
        offset_count = sum(ends[key] - start for key, start in wanted.items())
        if not offset_count:
            return 0, True
        ranges = tuple((key, start, ends[key]) for key, start in wanted.items())
        if ranges in self._counted:
            return self._counted[ranges], True
        is_open = any(ends[key] > self._stable_ends[key] for key in wanted)  # A fetch would wait for the transaction.
        if is_open or offset_count > self._offsets_left or self._bytes_left < 0:
            return offset_count, False
        self._offsets_left -= offset_count
        count = 0
        try:
            async for _, records in self._client.consume_lists(wanted, ends={key: Offset(ends[key]) for key in wanted}):
                count += len(records)
                self._bytes_left -= sum(len(record.value or b"") for record in records)
                if self._bytes_left < 0:
                    return offset_count, False
        except ExactlogError:  # The user need not be allowed to read the topic.
            self._offsets_left = 0
            return offset_count, False
        self._counted[ranges] = count
        return count, True
