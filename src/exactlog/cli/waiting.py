"""Finds how many records of a processor wait in each of its topics, by fetching them."""

from collections.abc import Mapping
from typing import Final

from exactlog.cli.arguments.offsets import ends_of
from exactlog.cli.formats.output import Row
from exactlog.cli.unread import Unread, count_unread
from exactlog.client.groups import CommittedOffset
from exactlog.client.ports import Client, IsolationLevel
from exactlog.core.deltalog.timestamps import TIMESTAMP_MS_MAX, format_timestamp
from exactlog.core.group.waiting import PartitionBacklog, Waiting, describe_waiting, watched_topics
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition
from exactlog.core.model.time_units import format_duration

WAITING_COLUMNS: Final = ("topic", "kind", "delay", "unread", "next_due", "overdue", "is_late", "waits_for")


async def find_waiting(
    client: Client,
    group_id: str,
    committed: Mapping[TopicPartition, CommittedOffset],
    counted: Mapping[TopicPartition, Unread],
    partition_counts: Mapping[str, int],
) -> list[Waiting]:
    """Return the rows of a processor's group. A partition without a commit is unread from its start."""
    report = await client.describe_delays(group_id)
    names = watched_topics(group_id, report, {key: each.metadata for key, each in committed.items()})
    keys = [TopicPartition(name, index) for name in names for index in range(partition_counts.get(name, 0))]
    unread = dict(counted)
    if missing := [key for key in keys if key not in counted]:
        unread |= await count_unread(
            client,
            dict.fromkeys(missing, Offset(0)),
            stable_ends=await ends_of(client, missing, isolation=IsolationLevel.READ_COMMITTED),
            ends=await ends_of(client, missing, isolation=IsolationLevel.READ_UNCOMMITTED),
        )
    backlogs = {key: PartitionBacklog(unread[key].count, unread[key].is_exact, unread[key].first_ms) for key in keys}
    return describe_waiting(group_id, report, backlogs)


def format_waiting(row: Row) -> Row:
    """Format the times of a row for table output."""
    delay_ms, due_ms, overdue_ms = row["delay_ms"], row["next_due_ms"], row["overdue_ms"]
    is_due_unknown = row["unread"] and due_ms is None
    return {
        **row,
        "delay": format_duration(delay_ms) if isinstance(delay_ms, int) else "unknown",
        "next_due": format_timestamp(TimestampMs(min(due_ms, TIMESTAMP_MS_MAX))) if isinstance(due_ms, int) else None,
        "overdue": format_duration(overdue_ms) if isinstance(overdue_ms, int) and overdue_ms else None,
        "is_late": "unknown" if is_due_unknown else row["is_late"],
    }
