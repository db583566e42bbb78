"""Counts a group's unread records by fetching them, because Kafka's protocol reports only offsets."""

import logging
from collections import Counter, defaultdict
from collections.abc import Mapping
from contextlib import suppress
from itertools import groupby
from typing import Final

from msgspec import Struct

from exactlog.cli.arguments.offsets import starts_of
from exactlog.client.ports import Client, IsolationLevel
from exactlog.core.backup.known_archives_format import are_archived
from exactlog.core.group.limits import is_lag_report
from exactlog.core.model.errors import ExactlogError, KafkaError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.control_record_format import decode_marker

RECORDS_MAX: Final = 100_000
VALUE_BYTES_MAX: Final = 32 * 1024 * 1024

type _Offsets = Mapping[TopicPartition, Offset]
_log = logging.getLogger(__name__)


class Unread(Struct):
    """A count of committed records. Unless it is exact, it includes every offset that was not fetched.

    `first_ms` is the timestamp of the first record, if that was fetched.
    """

    count: int
    is_exact: bool
    first_ms: int | None = None


async def count_unread(
    client: Client,
    positions: Mapping[TopicPartition, Offset],
    *,
    stable_ends: Mapping[TopicPartition, Offset],
    ends: Mapping[TopicPartition, Offset],
) -> dict[TopicPartition, Unread]:
    """Count the committed records from each position to its end, within the limits above for each topic."""
    oldest = await starts_of(client, positions)
    unread: dict[TopicPartition, Unread] = {}
    for _, partitions in groupby(sorted(positions), key=lambda each: each.topic):
        starts = {each: max(positions[each], oldest[each]) for each in partitions}
        errors: list[ExactlogError] = []  # describing a group must not need the right to read its topics
        unread |= await _count_in_topic(client, starts, stable_ends, errors)
        firsts = {each: max(start, stable_ends[each]) for each, start in starts.items()}
        if firsts := {each: first for each, first in firsts.items() if first < ends[each]}:
            for each, held in (await _count_held(client, firsts, ends, errors)).items():
                stable = unread[each]
                first_ms = stable.first_ms if stable.count else held.first_ms
                unread[each] = Unread(stable.count + held.count, stable.is_exact and held.is_exact, first_ms)
        if errors:
            _log.warning("unread is an upper bound: %s", errors[0])
    return unread


async def count_lost(
    client: Client, group_id: str, positions: Mapping[TopicPartition, Offset]
) -> dict[TopicPartition, int]:
    """Count the offsets that were deleted unread, for each position that is below its log start."""
    oldest = await starts_of(client, positions)
    histories = await client.describe_histories([each for each in positions if positions[each] < oldest[each]])
    lost = {each: history.count_lost(positions[each]) for each, history in histories.items()}
    if lost and is_lag_report(group_id):  # A stream or an export continues through the archives.
        with suppress(KafkaError):  # Only a user who may read the topic learns of them.
            for each, known in (await client.describe_archives(list(lost))).items():
                if are_archived(range(positions[each], positions[each] + lost[each]), known or ()):
                    lost[each] = 0
    return lost


async def _count_in_topic(
    client: Client, starts: _Offsets, ends: _Offsets, errors: list[ExactlogError]
) -> dict[TopicPartition, Unread]:
    counts = dict.fromkeys(starts, 0)
    offsets_left = {each: max(0, ends[each] - start) for each, start in starts.items()}
    firsts_ms: dict[TopicPartition, int] = {}
    record_count = value_bytes = 0
    try:
        async for each, records in client.consume_lists(starts, ends=ends, isolation=IsolationLevel.READ_COMMITTED):
            counts[each] += len(records)
            firsts_ms.setdefault(each, records[0].timestamp_ms)
            offsets_left[each] = ends[each] - records[-1].offset - 1
            record_count += len(records)
            value_bytes += sum(len(record.value or b"") for record in records)
            if record_count > RECORDS_MAX or value_bytes > VALUE_BYTES_MAX:
                break
        else:
            offsets_left = dict.fromkeys(starts, 0)
    except ExactlogError as error:
        errors.append(error)
    return {each: Unread(counts[each] + left, left == 0, firsts_ms.get(each)) for each, left in offsets_left.items()}


async def _count_held(
    client: Client, starts: _Offsets, ends: _Offsets, errors: list[ExactlogError]
) -> dict[TopicPartition, Unread]:
    """Count the committed records behind open transactions. Only their markers show there which ones those are."""
    counts = dict.fromkeys(starts, 0)
    offsets_left = {each: ends[each] - start for each, start in starts.items()}
    undecided: dict[TopicPartition, Counter[int]] = {each: Counter() for each in starts}  # by producer
    begun: dict[tuple[TopicPartition, int], tuple[int, int]] = {}  # the offset and time of a transaction's first record
    committed: defaultdict[TopicPartition, list[tuple[int, int]]] = defaultdict(list)
    record_count = value_bytes = 0
    try:
        async for found in client.consume(
            starts, ends=ends, isolation=IsolationLevel.READ_UNCOMMITTED, include_control=True
        ):
            each, batch, record = found.topic_partition, found.batch, found.record
            if not batch.is_transactional:
                counts[each] += not batch.is_control
                committed[each].append((record.offset, record.timestamp_ms))
            elif not batch.is_control:
                undecided[each][batch.producer_id] += 1
                begun.setdefault((each, batch.producer_id), (record.offset, record.timestamp_ms))
            elif (marker := decode_marker(record)) is not None:
                counts[each] += undecided[each].pop(batch.producer_id, 0) * marker.is_commit
                if (first := begun.pop((each, batch.producer_id), None)) and marker.is_commit:
                    committed[each].append(first)
            offsets_left[each] = ends[each] - record.offset - 1
            record_count += 1
            value_bytes += len(record.value or b"")
            if record_count > RECORDS_MAX or value_bytes > VALUE_BYTES_MAX:
                break
        else:
            offsets_left = dict.fromkeys(starts, 0)
    except ExactlogError as error:
        errors.append(error)
    return {
        each: Unread(
            counts[each] + left + (undecided[each].total() if left else 0),
            is_exact=left == 0,
            first_ms=min(committed[each])[1] if committed[each] else None,
        )
        for each, left in offsets_left.items()
    }
