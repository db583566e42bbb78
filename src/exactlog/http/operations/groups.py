"""Describes consumer groups, with lag in records instead of offsets."""

import asyncio
from typing import Final

from exactlog.client.groups import CommittedOffset
from exactlog.client.ports import Client
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import CONSUMER_OFFSETS
from exactlog.http.caller import Caller
from exactlog.http.limits import LAG_BATCHES_MAX
from exactlog.http.models import Group, GroupDetail, GroupOffset, Member, PartitionName
from exactlog.http.operations.log_scan import count_committed

_BATCHES_PER_PARTITION_MAX: Final = LAG_BATCHES_MAX // 5  # scanned without yielding to the event loop


async def list_groups(caller: Caller) -> list[Group]:
    """Return the groups that the caller may describe, sorted by name."""
    if caller.services.topics.by_name(CONSUMER_OFFSETS) is None:
        return []
    listings = await (await caller.client()).list_groups()
    return [
        Group(each.group_id, each.state, each.protocol_type, each.group_type)
        for each in listings
        if caller.allows(Operation.DESCRIBE, ResourceType.GROUP, each.group_id)
    ]


async def describe_group(caller: Caller, group_id: str) -> GroupDetail:
    """Return a group's members, offsets and lag."""
    return await _Describer(caller, await caller.client()).describe(group_id)


async def describe_groups(caller: Caller) -> list[GroupDetail]:
    """Describe all groups that the caller may describe."""
    describer = _Describer(caller, await caller.client())
    described = []
    for group in await list_groups(caller):
        try:
            described.append(await describer.describe(group.group))
        except NotFoundError:
            pass  # it was deleted after the listing
        except KafkaError as error:
            if error.kafka_error is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:  # it reads a topic that is hidden
                raise
        await asyncio.sleep(0)
    return described


class _Describer:
    """Describes the groups of one request, which share a budget for counting lag."""

    def __init__(self, caller: Caller, client: Client) -> None:
        self._caller = caller
        self._client = client
        self._batches_left = LAG_BATCHES_MAX

    async def describe(self, group_id: str) -> GroupDetail:
        group = await self._client.describe_group(group_id)
        committed = await self._client.list_committed_offsets(group_id)
        readers = {key: member.member_id for member in group.members for key in member.assigned or ()}
        may_describe = self._caller.may_describe
        keys = sorted(key for key in committed.keys() | readers if may_describe(key.topic))
        await self._caller.open(keys)
        offsets = [await self._offset(key, committed.get(key), readers.get(key)) for key in keys]
        lags = [offset.lag for offset in offsets if offset.lag is not None]
        members = [
            Member(
                member.member_id,
                member.group_instance_id,
                member.client_id,
                member.client_host,
                None
                if member.assigned is None
                else [PartitionName(*key) for key in member.assigned if may_describe(key.topic)],
            )
            for member in group.members
        ]
        return GroupDetail(
            group=group_id,
            state=group.state,
            protocol_type=group.protocol_type,
            protocol=group.protocol or None,
            lag=sum(lags) if lags else None,
            members=members,
            offsets=offsets,
        )

    async def _offset(self, key: TopicPartition, committed: CommittedOffset | None, reader: str | None) -> GroupOffset:
        await asyncio.sleep(0)
        log = self._caller.open_log(key)
        lag, is_exact = None, True
        if log is not None and committed is not None:
            batches_max = min(self._batches_left, _BATCHES_PER_PARTITION_MAX)
            lag, is_exact, scanned = count_committed(log, committed.offset, batches_max=batches_max)
            self._batches_left -= scanned
        return GroupOffset(
            key.topic,
            key.partition,
            committed_offset=None if committed is None else committed.offset,
            last_stable_offset=None if log is None else log.last_stable_offset,
            end_offset=None if log is None else log.high_watermark,
            lag=lag,
            lag_is_exact=is_exact,
            member_id=reader,
            metadata=None if committed is None else committed.metadata,
        )
