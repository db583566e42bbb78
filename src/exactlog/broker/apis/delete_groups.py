"""DeleteGroups (key 42), versions 0 to 3.

Deletes empty groups and their offsets.

Errors, per group: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, GROUP_ID_NOT_FOUND, NON_EMPTY_GROUP, NOT_COORDINATOR,
COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from collections.abc import Sequence

from exactlog.broker.handling.coordinator_requests import Later, OutcomeCollector, submit_to_group
from exactlog.broker.handling.turns import CHEAP_ENTRIES_PER_TURN, in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.core.codec.message_schema import Message
from exactlog.core.group.requests import ErrorOutcome
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Decision, Outcome, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.delete_groups import (
    DeletableGroupResult,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
)


async def handle(request: DeleteGroupsRequest, context: RequestContext) -> None:
    names = tuple(dict.fromkeys(request.groups_names))

    def respond(outcomes: Sequence[Outcome | ErrorCode]) -> Message:
        return DeleteGroupsResponse(
            results=tuple(
                DeletableGroupResult(group_id=name, error_code=_error_of(outcome))
                for name, outcome in zip(names, outcomes, strict=True)
            )
        )

    slots = OutcomeCollector(len(names), context, respond).slots
    async for name, slot in in_turns(zip(names, slots, strict=True), CHEAP_ENTRIES_PER_TURN):
        if (late := _delete(name, slot, context)) is not None:
            await late


def _delete(group_id: str, waiter: Waiter, context: RequestContext) -> Later:
    def decide(shard: GroupShard, waiter: Waiter, now_ms: int) -> Decision:
        return shard.delete_group(group_id, waiter, now_ms=now_ms)

    if not context.allows(Operation.DELETE, ResourceType.GROUP, group_id):
        waiter.fail(ErrorCode.GROUP_AUTHORIZATION_FAILED)
        return None
    return submit_to_group(group_id, context, decide, waiter)


def _error_of(outcome: Outcome | ErrorCode) -> ErrorCode:
    if isinstance(outcome, ErrorCode):
        return outcome
    assert isinstance(outcome, ErrorOutcome)
    return outcome.error_code
