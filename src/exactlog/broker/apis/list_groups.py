"""ListGroups (key 16), versions 0 to 5.

Lists the groups that the client may describe, optionally filtered by state (KIP-518) and type (KIP-848).

Errors: NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from exactlog.broker.handling.coordinator_requests import OutcomeCollector, read_latest
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import GroupOverview
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Outcome
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse


class _Found(Struct, frozen=True):
    """The groups of one shard."""

    groups: Sequence[GroupOverview]
    idle_times_ms: Mapping[str, int]


async def handle(request: ListGroupsRequest, context: RequestContext) -> ListGroupsResponse | None:
    runners = await context.broker.groups.load_all()
    if isinstance(runners, ErrorCode):
        return ListGroupsResponse(error_code=runners)
    now_ms = context.broker.clock.now_ms()

    def read(shard: GroupShard) -> _Found:
        return _Found(shard.groups(), shard.kept_idle_times_ms(now_ms=now_ms) if request.wants_idle_times else {})

    slots = OutcomeCollector(len(runners), context, lambda outcomes: _list(outcomes, request, context)).slots
    for runner, slot in zip(runners, slots, strict=True):
        read_latest(runner, read, slot)
    return None


def _list(
    outcomes: Sequence[Outcome | ErrorCode], request: ListGroupsRequest, context: RequestContext
) -> ListGroupsResponse:
    error = next((outcome for outcome in outcomes if isinstance(outcome, ErrorCode)), None)
    if error is not None:
        return ListGroupsResponse(error_code=error)
    sees_all = context.allows_on_cluster(Operation.DESCRIBE)
    states = {state.lower() for state in request.states_filter}
    types = {group_type.lower() for group_type in request.types_filter}
    listed = [
        ListedGroup(
            group_id=group.group_id,
            protocol_type=group.protocol_type,
            group_state=group.state,
            group_type=group.group_type,
            kept_idle_ms=found.idle_times_ms.get(group.group_id, 0),
        )
        for found in outcomes
        if isinstance(found, _Found)
        for group in found.groups
        if (not states or group.state.lower() in states)
        and (not types or group.group_type in types)
        and (sees_all or context.would_allow(Operation.DESCRIBE, ResourceType.GROUP, group.group_id))
    ]
    return ListGroupsResponse(groups=tuple(listed))
