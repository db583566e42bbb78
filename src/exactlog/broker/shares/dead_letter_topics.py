"""Decides whether a share group may write to its dead-letter topic, and opens the partition for it."""

from typing import Final

from exactlog.broker.handling.dead_letter_rights import dead_letter_needs
from exactlog.broker.handling.share_shard import ShareShard
from exactlog.broker.handling.topic_creation import config_of_new_topic, create_topic
from exactlog.broker.services import BrokerServices
from exactlog.broker.topics.partition_lookup import find_partition, offline_reason
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.config.group_configs import DEAD_LETTER_COPY_KEY, DEAD_LETTER_TOPIC_KEY
from exactlog.core.group.share.dead_letter_format import own_dead_letter_topic
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, Requester, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.topic_name import reason_name_is_invalid
from exactlog.storage.partition.partition_log import PartitionLog

_ENABLE_KEY: Final = "errors.deadletterqueue.group.enable"
_NEW_TOPIC: Final = {_ENABLE_KEY: "true", "cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}


def copies_jobs(shard: ShareShard) -> bool:
    """Return whether letters get copies. Release 1.1 checked no permission for that key if the group had no topic."""
    has_owner = shard.machine.owners.get(shard.group_id) is not None
    return has_owner and shard.config().errors_deadletterqueue_copy_record_enable


def configuration_problem(shard: ShareShard, source: str) -> str | None:
    """Return the setting or permission that prevents dead letters for the records of a topic, if any."""
    config = shard.config()
    name = config.errors_deadletterqueue_topic_name
    if not name:
        return None
    if fault := reason_name_is_invalid(name):
        return f"{DEAD_LETTER_TOPIC_KEY} is invalid: {fault:.300}"
    is_own = name == own_dead_letter_topic(shard.group_id)
    for operation, topic in () if is_own and not copies_jobs(shard) else dead_letter_needs(config, [source]):
        if not _owner_may(shard, operation, ResourceType.TOPIC, topic):
            return (
                f"the user who set {DEAD_LETTER_COPY_KEY if is_own else DEAD_LETTER_TOPIC_KEY} may not "
                f"{operation.name.lower()} topic {topic}; grant that, or set the key again as another user"
            )
    prefix = shard.broker.config.errors_deadletterqueue_topic_name_prefix
    if not (is_own or name.startswith(prefix)):
        return f"the name {name} must start with {prefix!r}, the broker's errors.deadletterqueue.topic.name.prefix"
    if name == source:
        return f"the group reads {name}, so each dead letter would be a new job; choose another topic"
    return _topic_problem(shard, name, is_own=is_own)


def _topic_problem(shard: ShareShard, name: str, *, is_own: bool) -> str | None:
    topic = shard.broker.topics.by_name(name)
    if topic is None:
        may_create = is_own or _may_create(shard, name)
        return None if may_create else f"topic {name} does not exist; create it with {_ENABLE_KEY}=true"
    config = topic.config
    # A reader of the group's own topic may have created it, automatically and so without the key.
    is_enabled = config.errors_deadletterqueue_group_enable or (is_own and _ENABLE_KEY not in topic.overrides)
    if not is_enabled or shard.broker.is_internal(name):
        return f"topic {name} does not accept dead letters; set its {_ENABLE_KEY}=true"
    if "compact" in config.cleanup_policy:
        return f"compaction of topic {name} would delete dead letters; set its cleanup.policy=delete"
    if config.confluent_key_schema_validation or config.confluent_value_schema_validation:
        return f"topic {name} validates schemas, which a failed job may not have; turn that off"
    return None


def _may_create(shard: ShareShard, name: str) -> bool:
    return shard.broker.config.errors_deadletterqueue_auto_create_topics_enable and (
        _owner_may(shard, Operation.CREATE, ResourceType.TOPIC, name)
        or _owner_may(shard, Operation.CREATE, ResourceType.CLUSTER, CLUSTER_NAME)
    )


def _owner_may(shard: ShareShard, operation: Operation, resource_type: ResourceType, name: str) -> bool:
    owner = shard.machine.owners.get(shard.group_id)
    assert owner is not None, "a chosen dead-letter topic is stored with its owner"
    requester = Requester(owner.principal, owner.host, owner.client_id)
    return shard.broker.authorizer.is_allowed(requester, operation, resource_type, name)


async def dead_letter_topic(shard: ShareShard, source: str) -> Topic:
    """Return the group's dead-letter topic, after creating it if that is allowed. Raise `KafkaError` if unusable."""
    if problem := configuration_problem(shard, source):
        raise KafkaError(ErrorCode.INVALID_CONFIG, problem)
    name = shard.config().errors_deadletterqueue_topic_name
    if (topic := shard.broker.topics.by_name(name)) is not None:
        shard.broker.groups.share_sessions.failures.warn_of_retention(topic)
        return topic
    config = config_of_new_topic(shard.broker, _NEW_TOPIC)
    try:
        return await create_topic(shard.broker, name, config=config)
    except KafkaError as error:
        if error.error_code is not ErrorCode.TOPIC_ALREADY_EXISTS:
            raise
    return await dead_letter_topic(shard, source)  # the writer of another partition was quicker


async def open_log(broker: BrokerServices, topic: Topic, index: int) -> PartitionLog:
    """Return a usable partition, or raise `KafkaError`."""
    await broker.topics.open(topic.name, index)
    if broker.topics.by_id(topic.topic_id) is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, f"topic {topic.name} was deleted")
    log = find_partition(broker.topics, topic.name, index)
    if isinstance(log, ErrorCode):
        reason = offline_reason(broker.topics, topic.name, index) or log.name
        raise KafkaError(log, f"{topic.name}-{index} is unavailable: {reason}")
    return log


def check_can_append(broker: BrokerServices, topic: Topic, size_bytes: int) -> None:
    """Raise `KafkaError` if a producer's batch of this size would be rejected now."""
    if size_bytes > topic.config.max_message_bytes:
        reason = f"a dead letter has {size_bytes} bytes; raise max.message.bytes of topic {topic.name}"
        raise KafkaError(ErrorCode.MESSAGE_TOO_LARGE, reason)
    if (shortage := broker.admit(topic.config, size_bytes)) is not None:
        raise KafkaError(shortage.error_code, f"topic {topic.name}: {shortage.message}")
