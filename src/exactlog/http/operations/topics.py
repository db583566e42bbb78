"""Lists, describes, creates, changes and deletes topics."""

from collections.abc import Mapping

from exactlog.client.ports import TopicListing
from exactlog.core.config.definition import format_config_value
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.http.caller import Caller
from exactlog.http.limits import TOPIC_CHANGE_TIMEOUT_MS
from exactlog.http.models import NewTopic, Partition, Topic, TopicChange, TopicConfig, TopicDetail
from exactlog.http.operations.idempotency_keys import KEYS_TOPIC
from exactlog.http.problems import ProblemError, as_problem, invalid


async def list_topics(caller: Caller, *, include_internal: bool = False) -> list[Topic]:
    """Return the topics that the caller may describe, sorted by name."""
    listings = await (await caller.client()).list_topics(include_internal=True)
    return [topic for topic in map(_topic_of, listings) if include_internal or not topic.internal]


async def describe_topic(caller: Caller, name: str) -> TopicDetail:
    """Return a topic's partitions, and its configuration if the caller may describe that too."""
    topic = caller.topic(name, Operation.DESCRIBE)
    if not caller.allows(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC, name):
        partitions = (await describe_partitions(caller, {name: topic.partition_count}))[name]
        return TopicDetail(name, str(topic.topic_id), topic.is_internal or name == KEYS_TOPIC, partitions, [])
    found = await (await caller.client()).describe_topic(name)
    configs = [TopicConfig(each.name, each.value, each.source.name.lower(), each.is_default) for each in found.configs]
    partitions = (await describe_partitions(caller, {name: len(found.partitions)}))[name]
    return TopicDetail(name, str(found.topic_id), found.is_internal or name == KEYS_TOPIC, partitions, configs)


async def describe_partitions(caller: Caller, counts: Mapping[str, int]) -> dict[str, list[Partition]]:
    """Return the state of the partitions of topics with these partition counts. This does not check permissions."""
    keys = {name: [TopicPartition(name, index) for index in range(count)] for name, count in counts.items()}
    await caller.open([key for of_topic in keys.values() for key in of_topic])
    return {name: [_partition_of(caller, key) for key in of_topic] for name, of_topic in keys.items()}


async def create_topic(caller: Caller, new: NewTopic) -> Topic:
    """Create a topic. It is usable on return."""
    if new.name == KEYS_TOPIC:
        raise invalid(f"the topic name {KEYS_TOPIC} is reserved")
    caller.require(Operation.DESCRIBE, ResourceType.TOPIC, new.name)  # now, because the response describes the topic
    configs = {name: format_config_value(value) for name, value in new.config.items()}
    async with caller.changing(TOPIC_CHANGE_TIMEOUT_MS) as client:
        return _topic_of(await client.create_topic(new.name, partition_count=new.partitions or -1, configs=configs))


async def change_topic(caller: Caller, name: str, change: TopicChange) -> TopicDetail:
    """Change a topic's configuration, then add partitions. The second step comes last because it cannot be undone."""
    count = caller.topic(name, Operation.DESCRIBE).partition_count
    if change.partitions is not None and change.partitions < count:
        raise invalid(f"topic {name} has {count} partitions, and partitions cannot be removed")
    if change.config:
        changes = {key: None if value is None else format_config_value(value) for key, value in change.config.items()}
        async with caller.changing(TOPIC_CHANGE_TIMEOUT_MS) as client:
            await client.alter_topic_configs(name, changes)
    if change.partitions is not None and change.partitions > count:
        try:
            async with caller.changing(TOPIC_CHANGE_TIMEOUT_MS) as client:
                await client.create_partitions(name, change.partitions)
        except ExactlogError as error:
            if not change.config:
                raise
            detail = f"the configuration of topic {name} was changed, but adding partitions failed: {error}"
            raise ProblemError(as_problem(error).problem.status, "partly-done", detail, hint=error.hint) from error
    return await describe_topic(caller, name)


async def delete_topic(caller: Caller, name: str) -> None:
    """Delete a topic and its records."""
    if caller.topic(name, Operation.DELETE).is_internal or name == KEYS_TOPIC:
        raise invalid(f"topic {name} is internal, so it cannot be deleted over HTTP")
    async with caller.changing(TOPIC_CHANGE_TIMEOUT_MS) as client:
        await client.delete_topic(name)


def _topic_of(listing: TopicListing) -> Topic:
    is_internal = listing.is_internal or listing.name == KEYS_TOPIC
    return Topic(listing.name, str(listing.topic_id), listing.partition_count, is_internal)


def _partition_of(caller: Caller, key: TopicPartition) -> Partition:
    log = caller.open_log(key)
    if log is None:
        return Partition(partition=key.partition, error=caller.why_unusable(key))
    return Partition(
        partition=key.partition,
        version=log.table.version,
        log_start_offset=log.log_start_offset,
        last_stable_offset=log.last_stable_offset,
        end_offset=log.high_watermark,
        size_bytes=sum(segment.size for segment in log.segments),
    )
