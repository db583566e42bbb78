"""Translates a group's offsets from topics to their copies on another cluster.

A copy holds the same committed records in the same order, but at other offsets, because markers and aborted records
are not copied. Each partition and its copy are therefore read backwards from their ends, record by record, down to the
group's offset. Counting from the end works even if retention has deleted different records on the two sides.
"""

import hashlib
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from exactlog.client.groups import EMPTY, CommittedOffset, GroupDescription
from exactlog.client.offset_reset import offsets_of
from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel
from exactlog.client.wire.group_admin import has_members
from exactlog.core.model.errors import ExactlogError, NotFoundError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition

_OFFSETS_PER_READ: Final = 10_000


class CopyDiffersError(ExactlogError):
    """The target is not a complete and current copy, so no offset in it is known to be right."""

    code = "copy-differs"


class TranslatedOffset(msgspec.Struct, frozen=True):
    """A group's offset in a partition and in its copy. `unread` committed records follow each of them."""

    source: Offset
    target: Offset
    unread: int


async def translate_group(
    source: Client, target: Client, group: GroupDescription, topics: Collection[str] = ()
) -> dict[TopicPartition, TranslatedOffset]:
    """Return the offsets at which a group continues on the target. This writes nothing.

    Args:
        topics: the topics to translate. The default is all in which the group has offsets.

    Raises:
        NotFoundError: the group has no offsets in one of the topics, or the target lacks a partition.
        KafkaError: NON_EMPTY_GROUP, if the group has members on the source.
        CopyDiffersError: the records differ, a transaction is open, or the group has other offsets on the target.
    """
    group_id = group.group_id
    if group.state != EMPTY:
        raise has_members(f"copy the offsets of group {group_id}")
    committed = await offsets_of(source, group, await _partitions_of(source, topics) if topics else None)
    if unknown := sorted(set(topics) - {each.topic for each in committed}):
        raise NotFoundError(
            f"group {group_id} has no offsets in topic {unknown[0]}",
            hint=f"`exactlog group describe {group_id}` lists its offsets.",
        )
    translated = {
        partition: await _translate(source, target, partition, committed[partition].offset)
        for partition in sorted(committed)
        if not topics or partition.topic in topics
    }
    await _check_no_other_offsets(target, group, translated)
    return translated


async def _partitions_of(client: Client, topics: Collection[str]) -> list[TopicPartition]:
    """Return the partitions of those topics that exist. A hidden one raises its denial."""
    partitions = []
    for topic in topics:
        with suppress(NotFoundError):
            described = await client.describe_topic(topic, configs="none")
            partitions += [TopicPartition(topic, each.partition) for each in described.partitions]
    return partitions


async def _check_no_other_offsets(
    target: Client, group: GroupDescription, translated: Mapping[TopicPartition, TranslatedOffset]
) -> None:
    """Reject a group that may already run on the target, because it would then read records again."""
    for partition, present in (await _stored_offsets(target, group, list(translated))).items():
        if partition in translated and present.offset != translated[partition].target:
            raise CopyDiffersError(
                f"group {group.group_id} already has offset {present.offset} in {partition} on the target, and the "
                f"translated offset is {translated[partition].target}",
                hint="If the group has not run on the target yet, delete it there and repeat the command.",
            )


async def _stored_offsets(
    target: Client, group: GroupDescription, partitions: Collection[TopicPartition]
) -> Mapping[TopicPartition, CommittedOffset]:
    if group.share_offsets is None:
        return await target.list_committed_offsets(group.group_id, partitions=partitions)
    try:
        present = (await target.describe_group(group.group_id)).share_offsets
    except NotFoundError:
        return {}
    if present is None:
        raise CopyDiffersError(
            f"{group.group_id} is a share group on the source, but a consumer group on the target",
            hint="If that group is not in use, delete it there and repeat the command.",
        )
    return {partition: each for partition, each in present.items() if each.is_started}


async def find_copies(source: Client, target: Client, partition: TopicPartition, offsets: Collection[int]) -> set[int]:
    """Return the offsets of the copies of those records that the source still has. Raises as `translate_group`."""
    copies: dict[int, int | None] = dict.fromkeys(offsets)
    if offsets:
        await _translate(source, target, partition, Offset(min(offsets)), copies)
    return {each for each in copies.values() if each is not None}


async def _translate(
    source: Client,
    target: Client,
    partition: TopicPartition,
    offset: Offset,
    copy_offsets: dict[int, int | None] | None = None,
) -> TranslatedOffset:
    """Compare the unread records with their copies, and the last read one, to show that the copy is current.

    Each key of `copy_offsets` that is the offset of an unread record gets the offset of its copy.
    """
    originals = _newest_first(source, partition, *await _stable_range(source, partition, "source"))
    start, position = await _stable_range(target, partition, "target")
    copies = _newest_first(target, partition, start, position)
    unread = 0
    async for original_offset, digest in originals:
        copy_offset, copy_digest = await anext(copies, None) or (position, None)
        is_read = original_offset < offset
        is_expired = is_read and copy_digest is None and start > 0
        if copy_digest != digest and not is_expired:
            found = "has no copy" if copy_digest is None else f"differs from the record at offset {copy_offset}"
            raise CopyDiffersError(
                f"the record at offset {original_offset} of {partition} {found} on the target",
                hint="Stop the producers on both sides, and run `exactlog pipeline copy` to its end. The target topic "
                "must keep timestamps and partition numbers, and must not delete or compact unread records.",
            )
        if is_read:
            break
        position, unread = copy_offset, unread + 1
        if copy_offsets and original_offset in copy_offsets:
            copy_offsets[original_offset] = copy_offset
    return TranslatedOffset(offset, position, unread)


async def _stable_range(client: Client, partition: TopicPartition, side: str) -> tuple[Offset, Offset]:
    """Return the start and the end of a partition that has no open transaction."""

    async def find(time: TimestampMs, isolation: IsolationLevel) -> Offset:
        try:
            listed = await client.list_offsets({partition: time}, isolation=isolation)
        except NotFoundError as error:
            raise NotFoundError(
                f"{partition} does not exist on the {side}", hint="Copy that topic, or name the topics to include."
            ) from error
        return listed[partition].offset or Offset(0)

    end = await find(LATEST, IsolationLevel.READ_COMMITTED)
    if end != await find(LATEST, IsolationLevel.READ_UNCOMMITTED):
        raise CopyDiffersError(
            f"{partition} has an open transaction or an active producer on the {side}",
            hint="Stop the producers, wait until their transactions have ended, and finish the copy.",
        )
    return await find(EARLIEST, IsolationLevel.READ_UNCOMMITTED), end


async def _newest_first(
    client: Client, partition: TopicPartition, start: Offset, end: Offset
) -> AsyncIterator[tuple[Offset, bytes]]:
    """Yield the offset and a digest of each committed record, in descending order."""
    for stop in range(end, start, -_OFFSETS_PER_READ):
        starts, ends = {partition: Offset(max(start, stop - _OFFSETS_PER_READ))}, {partition: Offset(stop)}
        found = []
        async for consumed in client.consume(starts, ends=ends, isolation=IsolationLevel.READ_COMMITTED):
            record = consumed.record
            content = msgspec.msgpack.encode((record.timestamp_ms, record.key, record.value, record.headers))
            found.append((record.offset, hashlib.sha256(content).digest()))
        for each in reversed(found):
            yield each
