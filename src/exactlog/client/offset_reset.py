"""Resets the committed offsets of a consumer group, for the command line and for HTTP."""

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from msgspec import Struct

from exactlog.client.groups import EMPTY, CommittedOffset, GroupDescription
from exactlog.client.ports import EARLIEST, LATEST, Client
from exactlog.core.deltalog.deleted_times import describe_expired, describe_trimmed
from exactlog.core.group.limits import PROCESSOR_MARK, is_processor_group
from exactlog.core.log.positions import ORIGIN_PATTERN, check_tombstones, parse_origin
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DataLossError, KafkaError, NotFoundError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition


class ResetTarget(Struct, frozen=True, kw_only=True):
    """The first record at or after `timestamp_ms` if that is set, and otherwise `offset`."""

    offset: int = 0
    timestamp_ms: int | None = None


TO_START: Final = ResetTarget(offset=0)
TO_END: Final = ResetTarget(offset=2**63 - 1)

MOVED_PROCESSOR: Final = f"{PROCESSOR_MARK}\0"
"""Keeps `consume -g` from taking a Processor's records between a reset, a copy or a restore and its next commit.

The NUL is necessary, because confluent-kafka reads metadata as a C string, and would otherwise read past its end.
"""
_PROCESSOR_ORIGIN: Final = re.compile(rf"{re.escape(PROCESSOR_MARK)}[^@]*({ORIGIN_PATTERN})")


def kept_metadata(old: Iterable[str]) -> str:
    """Return the metadata for offsets that a tool sets, given that of the group's old ones. Only a mark stays true."""
    return MOVED_PROCESSOR if is_processor_group(old) else ""


class OffsetReset(Struct, frozen=True):
    """A group's offset in one partition, before and after a reset."""

    topic: str
    partition: int
    committed_offset: int | None
    new_offset: int
    end_offset: int


async def reset_offsets(
    client: Client,
    group_id: str,
    targets: Mapping[TopicPartition, ResetTarget],
    *,
    is_applied: bool,
    accepts_loss: bool = False,
    say: Callable[[str], None] = lambda _: None,
) -> list[OffsetReset]:
    """Compute a group's new offsets, each clamped to its partition's range, and commit them if `is_applied`.

    Raises:
        KafkaError: NON_EMPTY_GROUP, if the group has members.
        DataLossError: a trim or `retention.bytes` has deleted records after a target's time, unless `accepts_loss`.
    """
    group = await _find_empty_group(client, group_id)
    committed = {} if group is None else await offsets_of(client, group)
    starts = await client.list_offsets(dict.fromkeys(targets, EARLIEST))
    ends = await client.list_offsets(dict.fromkeys(targets, LATEST))
    times = {key: TimestampMs(each.timestamp_ms) for key, each in targets.items() if each.timestamp_ms is not None}
    by_time = await client.list_offsets(times) if times else {}
    await _check_deleted_times(client, times, accepts_loss=accepts_loss, say=say)
    if group is not None and group.share_offsets is None:
        await _report_missed_tombstones(client, {key: committed[key] for key in targets if key in committed}, say)
    resets = []
    for key in sorted(targets):
        start, end = starts[key].offset or 0, ends[key].offset or 0
        wanted = by_time[key].offset if key in times else targets[key].offset
        new = end if wanted is None else min(max(wanted, start), end)
        resets.append(OffsetReset(*key, committed[key].offset if key in committed else None, new, end))
    if is_applied:
        offsets = {TopicPartition(each.topic, each.partition): Offset(each.new_offset) for each in resets}
        metadata = kept_metadata(each.metadata for each in committed.values())
        await client.commit_offsets(group_id, offsets, detect_type=group is None, metadata=metadata)
    return resets


async def _check_deleted_times(
    client: Client, times: Mapping[TopicPartition, int], *, accepts_loss: bool, say: Callable[[str], None]
) -> None:
    """Check the times after their lookup, which skips the records of a concurrent trim too."""
    histories = await client.describe_histories(times.keys())
    if trimmed := describe_trimmed(histories, times):
        if not accepts_loss:
            hint = "Choose a later time. To continue without the deleted records, pass --accept-loss."
            raise DataLossError(f"cannot reset the offsets: {trimmed}", hint=hint)
        say(f"data loss: {trimmed}")
    if expired := describe_expired(histories, times):
        say(expired)


async def _report_missed_tombstones(
    client: Client, committed: Mapping[TopicPartition, CommittedOffset], say: Callable[[str], None]
) -> None:
    """Check the old offsets, because a processor takes the new ones for a fresh start, and cannot notice that loss."""
    reached = {key: each for key, each in committed.items() if each.metadata != MOVED_PROCESSOR}
    for key, history in sorted((await client.describe_histories(reached.keys())).items()):
        offset, stored = reached[key].offset, _PROCESSOR_ORIGIN.match(reached[key].metadata)
        position = parse_origin(stored[1] if stored else "", offset=offset)
        if position.topic_id in {None, history.topic_id} and (change := check_tombstones(position, history)):
            say(
                f"The group's old offset in {key} is {offset}, and {change.reason}. The reset cannot repair that, so "
                "rebuild what the group derives from this topic."
            )


async def _find_empty_group(client: Client, group_id: str) -> GroupDescription | None:
    try:
        described = await client.describe_group(group_id)
    except NotFoundError:
        return None  # committing the offsets creates the group
    if described.state != EMPTY:
        raise KafkaError(
            ErrorCode.NON_EMPTY_GROUP,
            f"cannot reset the offsets of group {group_id}: it is {described.state} and has members, which would "
            "overwrite the new offsets",
            hint=f"Stop its members first; `exactlog group describe {group_id}` lists them. A crashed member is "
            "removed when its session times out.",
        )
    return described


async def offsets_of(
    client: Client, group: GroupDescription, partitions: Collection[TopicPartition] | None = None
) -> Mapping[TopicPartition, CommittedOffset]:
    """Return a consumer group's offsets as `list_committed_offsets` does, or all start offsets of a share group."""
    if group.share_offsets is not None:
        return group.share_offsets
    return await client.list_committed_offsets(group.group_id, partitions=partitions)
