"""Counts a group's unread records by fetching them, because Kafka's protocol reports only offsets."""

import logging
from collections.abc import Mapping
from itertools import groupby
from typing import Final

from msgspec import Struct

from exactlog.cli.arguments.offsets import starts_of
from exactlog.client.ports import Client, IsolationLevel
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import Offset, TopicPartition

RECORDS_MAX: Final = 100_000
VALUE_BYTES_MAX: Final = 32 * 1024 * 1024

_log = logging.getLogger(__name__)


class Unread(Struct):
    """A count of committed records. Unless it is exact, it includes every offset that was not fetched."""

    count: int
    is_exact: bool


async def count_unread(
    client: Client, positions: Mapping[TopicPartition, Offset], ends: Mapping[TopicPartition, Offset]
) -> dict[TopicPartition, Unread]:
    """Count the committed records from each position to its end, within the limits above for each topic."""
    oldest = await starts_of(client, positions)
    unread: dict[TopicPartition, Unread] = {}
    for _, partitions in groupby(sorted(positions), key=lambda each: each.topic):
        starts = {each: max(positions[each], oldest[each]) for each in partitions}
        unread |= await _count_in_topic(client, starts, ends)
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
