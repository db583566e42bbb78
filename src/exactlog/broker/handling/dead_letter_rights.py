"""The permissions behind a group's dead-letter settings.

The broker writes dead letters on behalf of the client that last changed those settings, their owner. The owner is
checked at the change and before each write, because a group can later read other topics, and rights can be revoked.

Letters without copies in the group's own topic need no owner. They reveal no record, and no client chose the topic.
"""

from collections.abc import Iterable, Mapping, Sequence

from exactlog.broker.handling.share_shard import ShareShard
from exactlog.broker.request_context import RequestContext
from exactlog.core.config.config_changes import ConfigChange
from exactlog.core.config.group_configs import DEAD_LETTER_COPY_KEY, DEAD_LETTER_TOPIC_KEY, GroupConfig
from exactlog.core.group.share.share_group_format import StoredOwner
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError


def dead_letter_needs(config: GroupConfig, sources: Iterable[str]) -> list[tuple[Operation, str]]:
    """Return the owner's operations on topics. Without a copy, a letter reveals only a name and an offset."""
    on_source = Operation.READ if config.errors_deadletterqueue_copy_record_enable else Operation.DESCRIBE
    return [(Operation.WRITE, config.errors_deadletterqueue_topic_name), *((on_source, name) for name in sources)]


def owner_after(
    changes: Sequence[ConfigChange], overrides: Mapping[str, str], shard: ShareShard, context: RequestContext
) -> StoredOwner | None:
    """Return the owner of the settings `overrides`, which result from a client's changes.

    Raises:
        KafkaError: TOPIC_AUTHORIZATION_FAILED.
    """
    config = shard.config_with(overrides)
    is_chosen = DEAD_LETTER_TOPIC_KEY in overrides or config.errors_deadletterqueue_copy_record_enable
    if not (is_chosen and config.errors_deadletterqueue_topic_name):
        return None
    if not any(change.name in (DEAD_LETTER_TOPIC_KEY, DEAD_LETTER_COPY_KEY) for change in changes):
        return shard.machine.owners.get(shard.group_id)
    group = shard.machine.groups.get(shard.group_id)
    topics = map(shard.broker.topics.by_id, () if group is None else group.windows)
    for operation, name in dead_letter_needs(config, [topic.name for topic in topics if topic is not None]):
        if not context.allows(operation, ResourceType.TOPIC, name):
            where = "the dead-letter topic" if operation is Operation.WRITE else "every topic of the group"
            reason = f"These settings need the {operation.name.lower()} permission on {where}."
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, reason)
    client = context.requester()
    return StoredOwner(principal=client.principal, host=client.host, client_id=client.client_id)
