"""Counts a group's unread records by fetching them, because Kafka's protocol reports only offsets."""

import logging
from collections import Counter
from collections.abc import Mapping
from itertools import groupby
from typing import Final

from msgspec import Struct

from exactlog.cli.arguments.offsets import starts_of
from exactlog.client.ports import Client, IsolationLevel
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.control_record_format import decode_marker

RECORDS_MAX: Final = 100_000
VALUE_BYTES_MAX: Final = 32 * 1024 * 1024

_log = logging.getLogger(__name__)


class Unread(Struct):
    """A count of committed records. Unless it is exact, it includes every offset that was not fetched."""

    count: int
    is_exact: bool


async def count_unread(
    client: Client,
    positions: Mapping[TopicPartition, Offset],
    *,
    stable_ends: Mapping[TopicPartition, Offset],
    ends: Mapping[TopicPartition, Offset],
) -> dict[TopicPartition, Unread]:
    """Count the committed records from each position to its end, within the limits above."""
    oldest = await starts_of(client, positions)
    unread: dict[TopicPartition, Unread] = {}
    for _, partitions in groupby(sorted(positions), key=lambda each: each.topic):
        starts = {each: max(positions[each], oldest[each]) for each in partitions}
        unread |= await _count_in_topic(client, starts, stable_ends)
        for each, start in starts.items():
            if (first := max(start, stable_ends[each])) < ends[each]:
                held = await _count_held(client, each, first, ends[each])
                unread[each] = Unread(unread[each].count + held.count, unread[each].is_exact and held.is_exact)
    return unread


async def count_lost(client: Client, positions: Mapping[TopicPartition, Offset]) -> dict[TopicPartition, int]:
    """Count the offsets that were deleted unread, for each position that is below its log start."""
    oldest = await starts_of(client, positions)
    histories = await client.describe_histories([each for each in positions if positions[each] < oldest[each]])
    return {each: history.count_lost(positions[each]) for each, history in histories.items()}


async def _count_in_topic(
    client: Client, starts: Mapping[TopicPartition, Offset], ends: Mapping[TopicPartition, Offset]
) -> dict[TopicPartition, Unread]:
    counts = dict.fromkeys(starts, 0)
    offsets_left = {each: max(0, ends[each] - start) for each, start in starts.items()}
    record_count = value_bytes = 0
    try:
        async for each, records in client.consume_lists(starts, ends=ends, isolation=IsolationLevel.READ_COMMITTED):
            counts[each] += len(records)
            offsets_left[each] = ends[each] - records[-1].offset - 1
            record_count += len(records)
            value_bytes += sum(len(record.value or b"") for record in records)
            if record_count > RECORDS_MAX or value_bytes > VALUE_BYTES_MAX:
                break
        else:
            offsets_left = dict.fromkeys(starts, 0)
    except ExactlogError as error:  # describing a group must not need the right to read its topics
        _log.warning("unread is an upper bound: %s", error)
    return {each: Unread(counts[each] + left, is_exact=left == 0) for each, left in offsets_left.items()}


async def _count_held(client: Client, partition: TopicPartition, start: Offset, end: Offset) -> Unread:
    """Count the committed records behind an open transaction. Only their markers show there which ones those are."""
    undecided: Counter[int] = Counter()  # by producer
    count = value_bytes = 0
    position: int = start
    try:
        async for found in client.consume(
            {partition: start}, ends={partition: end}, isolation=IsolationLevel.READ_UNCOMMITTED, include_control=True
        ):
            batch, record = found.batch, found.record
            if not batch.is_transactional:
                count += not batch.is_control
            elif not batch.is_control:
                undecided[batch.producer_id] += 1
            elif (marker := decode_marker(record)) is not None:
                count += undecided.pop(batch.producer_id, 0) * marker.is_commit
            position = record.offset + 1
            value_bytes += len(record.value or b"")
            if position - start > RECORDS_MAX or value_bytes > VALUE_BYTES_MAX:
                break
        else:
            return Unread(count, is_exact=True)
    except ExactlogError as error:
        _log.warning("unread is an upper bound: %s", error)
    return Unread(count + undecided.total() + end - position, is_exact=False)
