"""Gives an asynchronous handler access to the share groups and group settings of a coordinator shard."""

from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.broker.coordinator.groups import Runner
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.broker.services import BrokerServices
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.config.group_configs import DEAD_LETTER_TOPIC_KEY, GroupConfig, group_config
from exactlog.core.group.share.machine import ShareMachine
from exactlog.core.group.share.state import ShareDraft
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import NOTHING, Decision
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.limits import SHARE_MEMBER_ID_LENGTH_MAX
from exactlog.storage.partition.waiters import await_callback

_LIMIT_ERRORS: Final = frozenset({ErrorCode.GROUP_MAX_SIZE_REACHED, ErrorCode.POLICY_VIOLATION})


class ShareShard(Struct, frozen=True):
    """The loaded shard of one group. Its methods raise `KafkaError` if the coordinator fails."""

    group_id: str
    broker: BrokerServices
    runner: Runner
    machine: ShareMachine

    @classmethod
    async def load(cls, group_id: str, broker: BrokerServices) -> ShareShard:
        if not broker.has_share_groups:
            reason = "Share groups and group settings need cluster format 3. Run `exactlog cluster upgrade`."
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, reason)
        runner = broker.groups.find(group_id) or await broker.groups.load(group_id)
        if isinstance(runner, ErrorCode):
            raise KafkaError(runner)
        return cls(group_id, broker, runner, runner.machine.open_shares())

    @property
    def overrides(self) -> Mapping[str, str]:
        return self.machine.overrides.get(self.group_id, {})

    def config(self) -> GroupConfig:
        return self.config_with(self.overrides)

    def config_with(self, overrides: Mapping[str, str]) -> GroupConfig:
        """Return the settings that the group would have with these overrides."""
        config = group_config(overrides, self.broker.config)
        if DEAD_LETTER_TOPIC_KEY in overrides:
            return config
        return replace(config, errors_deadletterqueue_topic_name=self.machine.default_letter_topic(self.group_id))

    def check_is_current(self) -> None:
        """Fail if the request's decisions may have been rolled back, or if another member may lead the cluster."""
        cluster = self.broker.cluster
        is_leader = cluster is None or cluster.is_current
        if not (is_leader and self.runner.is_usable and self.runner.machine.shares is self.machine):
            raise KafkaError(ErrorCode.NOT_COORDINATOR)

    def decide[Result](self, work: Callable[[ShareDraft], Result]) -> Result:
        """Execute a decision now. Its result may be sent only after `committed`."""
        outcomes: list[Result | KafkaError] = []

        def run(*_: object) -> Decision:
            draft = ShareDraft()
            try:
                outcomes.append(work(draft))
            except KafkaError as error:
                outcomes.append(error)
                return NOTHING
            return draft.decision()

        self.check_is_current()
        self.runner.decide(run)
        self.check_is_current()  # any other exception has stopped the shard
        outcome = outcomes.pop()
        if not isinstance(outcome, KafkaError):
            return outcome
        if outcome.error_code in _LIMIT_ERRORS:
            log_rejection("a share group request", outcome.error_code, f"group {self.group_id!r}: {outcome}")
        raise outcome

    async def committed(self) -> None:
        """Wait until all decisions so far are committed."""
        error = await await_callback(self.runner.when_committed)
        if error is not ErrorCode.NONE:
            raise KafkaError(error)
        self.check_is_current()

    async def commit[Result](self, work: Callable[[ShareDraft], Result]) -> Result:
        """Execute a decision, and return its result or raise its error when the state behind that is committed."""
        try:
            return self.decide(work)
        finally:
            await self.committed()


def require_on_group(operation: Operation, group_id: str, context: RequestContext) -> None:
    """Raise `KafkaError` unless the client has a permission."""
    if not context.allows(operation, ResourceType.GROUP, group_id):
        raise KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED)


async def shard_for_admin(operation: Operation, group_id: str, context: RequestContext) -> ShareShard:
    """Check an administrative request, and load its group's shard."""
    require_on_group(operation, group_id, context)
    if not group_id:
        raise KafkaError(ErrorCode.INVALID_GROUP_ID, "The group id is empty.")
    return await ShareShard.load(group_id, context.broker)


def find_permitted_topic(operation: Operation, name: str, context: RequestContext) -> Topic | ErrorCode:
    """Look up a topic by its name, if the client has a permission on it."""
    if not context.allows(operation, ResourceType.TOPIC, name):
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    return context.broker.topics.by_name(name) or ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def check_member_id(member_id: str | None) -> str:
    """Return a member id, or raise `KafkaError` if it is invalid."""
    if not member_id or len(member_id) > SHARE_MEMBER_ID_LENGTH_MAX:
        message = f"The member id must have 1 to {SHARE_MEMBER_ID_LENGTH_MAX} characters."
        raise KafkaError(ErrorCode.INVALID_REQUEST, message)
    return member_id
