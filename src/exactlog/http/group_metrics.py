"""Computes the metrics of groups, and prints them in Prometheus's text format.

Ten thousand groups have a quarter of a million samples. prometheus-client would hold them all as objects, and print
them in one turn of the event loop. This module keeps only the numbers, and prints a piece at a time.
"""

from asyncio.tasks import sleep
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from exactlog.broker.handling.turns import in_turns
from exactlog.core.model.ids import TopicPartition
from exactlog.http.caller import Caller
from exactlog.http.models import GroupDetail
from exactlog.http.operations.group_positions import GROUPS_PER_TURN, abandoned_groups, group_positions, share_group_ids
from exactlog.http.operations.groups import LagCounter, describe_groups

ABANDONED_GROUPS_MAX = 1_000
"""Groups stay until they are deleted, so throwaway ones would otherwise add series to every scrape for ever."""
_PIECE_LENGTH: Final = 60_000
_FAILURE_CAUSES: Final = ("rejected", "exhausted", "expired")


class GroupMetrics(Struct, frozen=True, gc=False):
    """The values of one group. `label` is its printed label. A partition that is not open has no lag."""

    label: str
    member_count: int
    offsets: Mapping[TopicPartition, int]
    lags: Mapping[TopicPartition, int]
    is_lag_exact: bool = True
    failed_jobs: Sequence[tuple[str, int]] = ()


async def measure_groups(caller: Caller) -> tuple[list[GroupMetrics], int]:
    """Return the groups that the caller may describe, and the number of abandoned ones that are left out.

    Sinks are left out too, because their offsets are not positions.
    """
    omitted = await abandoned_groups(caller, except_newest=ABANDONED_GROUPS_MAX)
    groups = await group_positions(caller, without=omitted)
    groups.sort(key=lambda each: (not each.member_count, -each.committed_at_ms, each.group))  # the first get exact lags
    keys: set[TopicPartition] = set()
    async for group in in_turns(groups, GROUPS_PER_TURN):
        keys.update(group.offsets)
    await caller.open(sorted(keys))
    lags = _Lags(caller)
    measured = [
        GroupMetrics(_label(group.group), group.member_count, group.offsets, *await lags.of(group.offsets))
        async for group in in_turns(groups, GROUPS_PER_TURN)
        if group.member_count is not None
    ]
    measured += map(_of_share_group, await describe_groups(caller, await share_group_ids(caller)))
    return measured, len(omitted)


class _Lags:
    """Counts the lags of one scrape. Groups at the same offset share one count."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._counter = LagCounter()
        self._counted: dict[tuple[TopicPartition, int], tuple[int, bool]] = {}

    async def of(self, offsets: Mapping[TopicPartition, int]) -> tuple[dict[TopicPartition, int], bool]:
        """Return a group's lags, and whether all of them are exact."""
        lags = {}
        are_exact = True
        for position in offsets.items():
            key, offset = position
            if (counted := self._counted.get(position)) is None:
                if (log := self._caller.open_log(key)) is None:
                    continue
                counted = self._counter.count(log, offset)
                if self._counter.batches_left:  # later counts are quick, because they do not read the log
                    self._counted[position] = counted
                    await sleep(0)
            lags[key], is_exact = counted
            are_exact &= is_exact
        return lags, are_exact


def _of_share_group(group: GroupDetail) -> GroupMetrics:
    offsets = {TopicPartition(each.topic, each.partition): each for each in group.offsets}
    return GroupMetrics(
        _label(group.group),
        len(group.members),
        {key: each.committed_offset for key, each in offsets.items() if each.committed_offset is not None},
        {key: each.unread for key, each in offsets.items() if each.unread is not None},
        failed_jobs=[(cause, getattr(group.failed_jobs, cause)) for cause in _FAILURE_CAUSES if group.failed_jobs],
    )


def _label(group_id: str) -> str:
    escaped = group_id.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
    return f'consumergroup="{escaped}"'


def print_groups(groups: Sequence[GroupMetrics]) -> Iterator[bytes]:
    """Yield the text in pieces. As in prometheus-client's text, labels are sorted and values have a decimal point."""
    for name, kind, description, samples_of in _FAMILIES:
        heading = f"# HELP {name} {description}\n# TYPE {name} {kind}\n"
        piece = ""
        for group in groups:
            piece += "".join(samples_of(name, group))
            if piece and (len(piece) >= _PIECE_LENGTH or group is groups[-1]):
                yield (heading + piece).encode()
                heading = piece = ""


def _members(name: str, group: GroupMetrics) -> list[str]:
    return [f"{name}{{{group.label}}} {group.member_count}.0\n"]


def _failed_jobs(name: str, group: GroupMetrics) -> list[str]:
    return [f'{name}{{cause="{cause}",{group.label}}} {count}.0\n' for cause, count in group.failed_jobs]


def _offsets(name: str, group: GroupMetrics) -> list[str]:
    return _by_partition(name, group.label, group.offsets)


def _lags(name: str, group: GroupMetrics) -> list[str]:
    return _by_partition(name, group.label, group.lags)


def _by_partition(name: str, label: str, values: Mapping[TopicPartition, int]) -> list[str]:
    return [
        f'{name}{{{label},partition="{partition}",topic="{topic}"}} {value}.0\n'
        for (topic, partition), value in values.items()
    ]


def _lag_sums(name: str, group: GroupMetrics) -> list[str]:
    sums: dict[str, int] = {}
    for key, lag in group.lags.items():
        sums[key.topic] = sums.get(key.topic, 0) + lag
    return [f'{name}{{{group.label},topic="{topic}"}} {lag}.0\n' for topic, lag in sums.items()]


_FAMILIES: Final = (
    ("kafka_consumergroup_members", "gauge", "Members of the group.", _members),
    ("exactlog_share_group_failed_total", "counter", "Jobs that the share group did not accept.", _failed_jobs),
    ("kafka_consumergroup_current_offset", "gauge", "The committed offset.", _offsets),
    ("kafka_consumergroup_lag", "gauge", "Committed records not yet read.", _lags),
    ("kafka_consumergroup_lag_sum", "gauge", "Lag in the topic.", _lag_sums),
)
