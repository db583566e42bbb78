"""Sends a request to the leader of each partition."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

from exactlog.client.ports import ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.connection import BrokerConnection
from exactlog.client.wire.retries import retry
from exactlog.core.model.errors import DecodeError, KafkaError
from exactlog.core.model.ids import BrokerId, TopicPartition


async def ask_leaders(
    cluster: Cluster,
    what: str,
    topic_partitions: Collection[TopicPartition],
    found: Mapping[TopicPartition, object],
    ask: Callable[[BrokerConnection, Sequence[TopicPartition]], Awaitable[list[KafkaError]]],
    *,
    settings: ClientSettings,
) -> None:
    """Query the partitions' leaders, with retries, until every partition has a result.

    Args:
        cluster: the source of leaders and connections.
        what: the operation, for error messages.
        topic_partitions: the partitions.
        found: the results so far. Partitions in it are not queried again.
        ask: queries one leader, stores the results in `found`, and returns the partitions' errors.
        settings: the deadline and backoff.

    Raises:
        ExactlogError: an error is not retryable, or the deadline has passed.
    """

    async def attempt() -> None:
        by_leader: defaultdict[BrokerId, list[TopicPartition]] = defaultdict(list)
        for topic_partition in topic_partitions:
            if topic_partition not in found:
                by_leader[await cluster.leader_of(topic_partition)].append(topic_partition)
        errors: list[KafkaError] = []
        for leader_id, led in by_leader.items():
            errors += await ask(await cluster.connection_to(leader_id), led)
        if errors:
            raise errors[0]
        missing = [topic_partition for topic_partition in topic_partitions if topic_partition not in found]
        if missing:
            raise DecodeError(f"{what}: {min(missing)} is missing from the brokers' responses")

    await retry(what, attempt, settings)
