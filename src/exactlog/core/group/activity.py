"""Decides which groups are still in use, because kept offsets outlive the programs that committed them."""

from collections.abc import Mapping
from typing import Final

from exactlog.core.group.committed_offsets import Group, Offsets, is_empty, is_kept
from exactlog.core.group.consumer_group import ConsumerGroup
from exactlog.core.group.limits import GroupLimits, is_sink_record
from exactlog.core.model.ids import TopicPartition

REPORTED_IDLE_MS: Final = 7 * 24 * 60 * 60 * 1_000
"""A listing has a group's idle time from this on. Apache Kafka would have deleted the group by then."""
LONG_IDLE_MS: Final = 30 * 24 * 60 * 60 * 1_000
"""This is well above the 7 to 14 days after which a stopped consumer loses records with a week of retention."""


def idle_ms(group: Group, offsets: Offsets, *, now_ms: int) -> int:
    """Return the time since the group last had a member or a commit."""
    if not is_empty(group):
        return 0
    emptied_ms = group.epoch.timestamp if isinstance(group, ConsumerGroup) else group.state_timestamp_ms
    return max(0, now_ms - max([emptied_ms, *(each.commit_timestamp_ms for each in offsets.values())]))


def abandoned_ms(group: Group, offsets: Offsets, limits: GroupLimits, *, now_ms: int) -> int:
    """Return the idle time of a group that Kafka's default would have deleted by now, and otherwise 0."""
    idle = idle_ms(group, offsets, now_ms=now_ms)
    return idle if idle >= REPORTED_IDLE_MS and not is_kept(group.group_id, offsets, limits) else 0


def losses_to_report(
    group: Group, offsets: Offsets, deleted: Mapping[TopicPartition, range], *, now_ms: int
) -> dict[TopicPartition, range]:
    """Return the newly deleted offsets that a group had not read.

    A group can keep its offsets in a topic that it stopped reading long ago. Only its first loss there is reported, or
    every later deletion would be.
    """
    behind = [key for key in offsets.keys() & deleted.keys() if 0 <= offsets[key].offset < deleted[key].stop]
    if not behind or is_sink_record(group.group_id):
        return {}
    in_use = group.topics_in_use(key.topic for key in behind)
    losses = {}
    for key in sorted(behind):
        committed = offsets[key]
        is_first_loss = committed.offset in deleted[key]
        if is_first_loss or key.topic in in_use or now_ms - committed.commit_timestamp_ms < LONG_IDLE_MS:
            losses[key] = range(max(committed.offset, deleted[key].start), deleted[key].stop)
    return losses
