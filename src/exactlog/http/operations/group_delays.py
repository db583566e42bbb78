"""Finds how many records of a processor wait in each of its topics, and when they are due."""

from asyncio.tasks import sleep
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from exactlog.broker.handling.delay_reports import delay_report
from exactlog.core.group.waiting import PartitionBacklog, Waiting, describe_waiting, watched_topics
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.http.caller import Caller
from exactlog.http.models import GroupOffset
from exactlog.http.operations.log_scan import COMMITTED_ONLY, scan
from exactlog.http.operations.topics import partitions_of
from exactlog.storage.partition.partition_log import PartitionLog

_CHUNKS_MAX: Final = 16  # of aborted records before the first committed one


async def find_waiting(
    caller: Caller,
    group_id: str,
    offsets: Sequence[GroupOffset],
    *,
    only_topic: str | None,
    count: Callable[[PartitionLog, int], tuple[int, bool]],
    wait_s: float,
) -> list[Waiting]:
    """Return the rows of a processor's group. A topic is left out while one of its partitions is not open."""
    report = delay_report(caller.services, group_id, caller.may_describe)
    committed = {TopicPartition(each.topic, each.partition): each for each in offsets}
    names = watched_topics(group_id, report, {key: each.metadata for key, each in committed.items()})
    topics = (caller.services.topics.by_name(name) for name in names if only_topic in {None, name})
    keys = [key for topic in topics if topic is not None for key in partitions_of(topic)]
    await caller.open(keys, wait_s=wait_s)
    backlogs, closed = {}, set()
    for key in keys:
        await sleep(0)
        if (log := caller.open_log(key)) is None:
            closed.add(key.topic)
            continue
        row = committed.get(key)
        start = max(log.log_start_offset, (row.committed_offset or 0) if row else 0)
        unread, is_exact = count(log, start) if row is None or row.unread is None else (row.unread, row.unread_is_exact)
        backlogs[key] = PartitionBacklog(unread, is_exact, await first_timestamp_ms(log, start) if unread else None)
    return describe_waiting(group_id, report, {key: each for key, each in backlogs.items() if key.topic not in closed})


async def first_timestamp_ms(log: PartitionLog, start: int) -> int | None:
    """Return the timestamp of the first committed record from an offset on, or None if none was found."""
    with suppress(ExactlogError, OSError):  # the page calls the time unknown, and a read of the record names the error
        for _ in range(_CHUNKS_MAX):
            if start >= log.high_watermark:
                break
            found, start = scan(log, start, log.high_watermark, states=COMMITTED_ONLY, limit=1)
            if found:
                return found[0].record.timestamp_ms
            await sleep(0)
    return None
