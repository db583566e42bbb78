"""Finds the groups that have not read the oldest records of a topic."""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from exactlog.client.groups import GroupListing
from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel
from exactlog.concurrency.tasks import all_of
from exactlog.core.group.limits import is_processor_group, is_sink_record
from exactlog.core.model.errors import ExactlogError, KafkaError, NotFoundError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition

_GROUPS_PER_ROUND: Final = 50
_FETCHED_OFFSETS_MAX: Final = 100_000
_FETCHED_BYTES_MAX: Final = 32 * 1024**2

_Offsets = Mapping[TopicPartition, int]


class GroupLoss(Struct, frozen=True, kw_only=True):
    """The unread records of one group that a deletion reaches.

    Attributes:
        count: those that are deleted first.
        later_count: those that follow with the rest of their segment, unless the group reads them by then.
        is_exact: whether the counts are of committed records. Otherwise they are of offsets, and so upper bounds.
        delay_ms: a processor's delay in the topic, if the retention is no longer than that. The group then cannot
            catch up, so `later_count` has all its remaining records.
    """

    group: str
    count: int
    later_count: int
    is_exact: bool
    delay_ms: int | None = None


class Losses(Struct, frozen=True):
    """The groups that lose records, and the name and reason of each listed group whose loss is unknown."""

    losses: Sequence[GroupLoss]
    failures: Sequence[tuple[str, str]]


class _Progress(Struct, frozen=True):
    offsets: _Offsets
    is_processor: bool = False


async def find_losses(
    client: Client, starts: _Offsets, later_starts: _Offsets | None = None, *, retention_ms: int | None = None
) -> Losses:
    """Find the groups that lose unread records if partitions of one topic get these log starts, and then later ones.

    This covers the groups that the user may list, and that have an offset in the topic. In a partition where such a
    group has no offset, it has read nothing. With `retention_ms`, it also finds the processors that delay the topic's
    records for that long.
    """
    oldest = await _list(client, starts, EARLIEST)
    ends = await _list(client, starts, LATEST)
    counter = _Counter(client, ends)
    topics = {key.topic for key in starts}
    groups = [each for each in await client.list_groups() if not is_sink_record(each.group_id)]
    losses, failures = [], []

    async def assess(group: GroupListing, progress: _Progress) -> None:
        positions = {key: max(oldest[key], progress.offsets.get(key, 0)) for key in starts}
        remaining = {key: max(starts[key], at) for key, at in positions.items()}
        count, is_exact = await counter.count(positions, starts)
        delay_ms = None
        if retention_ms is not None and progress.is_processor:
            reported = (await client.describe_delays(group.group_id)).topics
            too_long = (each for each in reported if each.name in topics and each.delay_ms >= max(1, retention_ms))
            delay_ms = next((each.delay_ms for each in too_long), None)
            if not reported and (await counter.count(remaining, ends))[0]:
                failures.append((group.group_id, "no worker has reported whether its unread records wait for a delay"))
        later_count, is_later_exact = await counter.count(remaining, ends if delay_ms else later_starts or starts)
        # A share group may have finished jobs after its oldest unfinished one.
        is_exact = is_exact and is_later_exact and group.group_type != "share"
        if count or later_count or delay_ms:
            losses.append(
                GroupLoss(
                    group=group.group_id, count=count, later_count=later_count, is_exact=is_exact, delay_ms=delay_ms
                )
            )

    for first in range(0, len(groups), _GROUPS_PER_ROUND):
        listed = groups[first : first + _GROUPS_PER_ROUND]
        for group, found in zip(listed, await all_of(_progress(client, each) for each in listed), strict=True):
            if isinstance(found, KafkaError):
                failures.append((group.group_id, str(found)))
            elif any(key.topic in topics for key in found.offsets):
                await assess(group, found)
    return Losses(losses, failures)


async def _list(client: Client, keys: _Offsets, moment: TimestampMs) -> _Offsets:
    found = await client.list_offsets(dict.fromkeys(keys, moment), isolation=IsolationLevel.READ_COMMITTED)
    return {key: each.offset or 0 for key, each in found.items()}


async def _progress(client: Client, group: GroupListing) -> _Progress | KafkaError:
    try:
        if group.group_type == "share":
            shares = (await client.describe_group(group.group_id)).share_offsets or {}
            return _Progress({key: each.offset for key, each in shares.items()})
        committed = await client.list_committed_offsets(group.group_id)
        offsets = {key: each.offset for key, each in committed.items()}
        return _Progress(offsets, is_processor_group(each.metadata for each in committed.values()))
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

    async def count(self, starts: _Offsets, ends: _Offsets) -> tuple[int, bool]:
        """Return the number of records in these ranges, and whether it is exact. If not, it counts their offsets."""
        wanted = {key: Offset(start) for key, start in starts.items() if start < ends[key]}
        offset_count = sum(ends[key] - start for key, start in wanted.items())
        if not offset_count:
            return 0, True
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
        return count, True
