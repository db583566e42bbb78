"""Finds the partitions in which a database lacks the rows of records that its group has committed."""

from collections.abc import Mapping
from typing import NamedTuple

from exactlog.core.group.pass_format import GroupOffset
from exactlog.core.log.positions import ReadPosition
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.positions.stable_offsets import decode_offsets
from exactlog.eos.processing.processor_format import Progress, print_group_offset
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.settings import selects


class RowGap(NamedTuple):
    """The database's position, if it has one, and the group's."""

    start: ReadPosition | None
    end: ReadPosition


def gap_between(stored: Progress | None, group: GroupOffset | None) -> RowGap | None:
    """Return a partition's gap, if it has one. Read `group` before `stored`, because the database commits first."""
    if group is None or not group.has_database:
        return None
    if stored is None:
        return RowGap(None, group.position)
    if stored.replaces == print_group_offset(group):
        return None
    is_behind = stored.position.offset < group.position.offset or stored.position.topic_id != group.position.topic_id
    return RowGap(stored.position, group.position) if is_behind else None


def gaps_between(
    stored: Mapping[PartitionKey, Progress], groups: Mapping[PartitionKey, GroupOffset]
) -> dict[PartitionKey, RowGap]:
    return {each: gap for each in sorted(groups) if (gap := gap_between(stored.get(each), groups[each]))}


def group_offsets(job: ProcessorJob, admin: TopicAdmin, cluster_id: str) -> dict[PartitionKey, GroupOffset]:
    """Return the offsets in all of the group's topics. They are not stable, so no other worker can delay this."""
    return decode_offsets(admin.group_offsets(job.options.group), cluster_id=cluster_id)


def is_input(job: ProcessorJob, topic: str) -> bool:
    return any(selects(wanted, topic) for wanted in job.topics)
