"""Distinguishes a processor's records that wait for their delay from those that are late.

Both are unread, so lag cannot tell them apart. Only the workers know a topic's delay, and they report it to the broker
(docs/formats/delay_report.md). The command line and HTTP collect the facts in their own ways, and share these rules.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.group.limits import is_processor_group
from exactlog.core.group.retry_format import retry_step_of
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.offset_fetch import DelayReport

LATE_MS: Final = 5 * 60_000


class PartitionBacklog(NamedTuple):
    """A partition's unread records. The timestamp of the first is None if it could not be read."""

    unread: int
    is_exact: bool
    first_timestamp_ms: int | None


class Waiting(Struct, frozen=True, kw_only=True):
    """The unread records of a processor in one topic.

    `kind` is `input` for a topic without a delay, and `unknown` if no worker has reported whether it has one.
    `next_due_ms` is the time at which the first unread record is or was due. It is null if there is none, or if its
    delay or its timestamp is unknown. `is_late` says that this was five minutes ago or more, unless the group is a
    scheduled job between its runs. A due timeout also waits for the records of the topic in `waits_for`.
    """

    topic: str
    kind: Literal["input", "delayed", "retry", "unknown"]
    delay_ms: int | None
    unread: int
    unread_is_exact: bool
    next_due_ms: int | None
    overdue_ms: int | None
    is_late: bool
    waits_for: str | None = None


def watched_topics(group_id: str, report: DelayReport, metadata: Mapping[TopicPartition, str | None]) -> list[str]:
    """Return the topics that a processor reads, given the metadata of its offsets. Another group has none.

    A group keeps its offsets in a topic that it has left, so those count only if there is no report.
    """
    topics = {key.topic for key in metadata}
    if report.topics:
        return sorted({each.name for each in report.topics} | {each for each in topics if _is_retry(group_id, each)})
    return sorted(topics) if is_processor_group(metadata.values()) else []


def describe_waiting(
    group_id: str, report: DelayReport, backlogs: Mapping[TopicPartition, PartitionBacklog]
) -> list[Waiting]:
    """Return a row for each topic among the backlogs."""
    by_topic: dict[str, dict[int, PartitionBacklog]] = {}
    for (topic, partition), backlog in sorted(backlogs.items()):
        by_topic.setdefault(topic, {})[partition] = backlog
    rows = [_row(group_id, report, topic, partitions) for topic, partitions in by_topic.items()]
    obstacle = _obstacle(rows)
    return [replace(row, waits_for=obstacle) if row.kind == "delayed" and row.overdue_ms else row for row in rows]


def is_late(rows: Iterable[Waiting]) -> bool | None:
    """Return whether a group is late, or None if that depends on a due time that is unknown."""
    states = {None if row.unread and row.next_due_ms is None else row.is_late for row in rows}
    return True if True in states else None if None in states else False


def _is_retry(group_id: str, topic: str) -> bool:
    return (step := retry_step_of(topic)) is not None and step.group == group_id


def _row(group_id: str, report: DelayReport, topic: str, partitions: Mapping[int, PartitionBacklog]) -> Waiting:
    reported = next((each for each in report.topics if each.name == topic), None)
    kind: Literal["input", "delayed", "retry", "unknown"] = "retry"
    if not _is_retry(group_id, topic):
        kind = "unknown" if reported is None else "delayed" if reported.delay_ms else "input"
    due_times = []
    if reported is not None:
        # Input can have old timestamps, as in a backfill. It is overdue only while its partition does not move.
        moved_at = dict(enumerate(reported.commit_times_ms)) if kind == "input" else {}
        due_times = [
            max(each.first_timestamp_ms + reported.delay_ms, moved_at.get(partition, 0))
            for partition, each in partitions.items()
            if each.unread and each.first_timestamp_ms is not None and each.first_timestamp_ms >= 0
        ]
    due_ms = min(due_times, default=None)
    overdue_ms = None if due_ms is None else max(0, report.now_ms - due_ms)
    return Waiting(
        topic=topic,
        kind=kind,
        delay_ms=None if reported is None else reported.delay_ms,
        unread=sum(each.unread for each in partitions.values()),
        unread_is_exact=all(each.is_exact for each in partitions.values()),
        next_due_ms=due_ms,
        overdue_ms=overdue_ms,
        is_late=(overdue_ms or 0) >= LATE_MS and not report.is_between_runs,
    )


def _obstacle(rows: Sequence[Waiting]) -> str | None:
    """Return the topic that holds up due timeouts. A retry is the likelier cause than input that is not late."""
    inputs = [row for row in rows if row.kind == "input" and row.unread]
    retries = [row for row in rows if row.kind == "retry" and row.unread]
    return next((row.topic for row in (*(row for row in inputs if row.is_late), *retries, *inputs)), None)
