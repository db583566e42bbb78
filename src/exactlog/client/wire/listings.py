"""Collects groups or transactions, which each broker lists only for the coordinators that it runs."""

from collections.abc import Awaitable, Callable, Iterable

from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.connection import BrokerConnection
from exactlog.concurrency.tasks import all_of
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import BrokerId


async def list_from_brokers[T](
    cluster: Cluster, state_topic: str, request: Callable[[BrokerConnection], Awaitable[T]]
) -> dict[BrokerId, T]:
    """Send a request to every broker, and return the results by broker id. The result is never partial.

    A broker that is unavailable is skipped only if it runs no coordinator, which means that it leads no partition of
    `state_topic`. The others are then asked again, because one of them may have taken over since its first response.

    Raises:
        ExactlogError: the error of a broker that cannot be skipped.
    """

    async def ask(broker_id: BrokerId) -> T | ExactlogError:
        try:
            return await request(await cluster.connection_to(broker_id))
        except ExactlogError as error:
            return error

    async def ask_all(broker_ids: Iterable[BrokerId]) -> tuple[dict[BrokerId, T], list[ExactlogError]]:
        ordered = sorted(broker_ids)
        outcomes = dict(zip(ordered, await all_of(map(ask, ordered)), strict=True))
        results = {broker_id: each for broker_id, each in outcomes.items() if not isinstance(each, ExactlogError)}
        return results, [each for each in outcomes.values() if isinstance(each, ExactlogError)]

    results, errors = await ask_all(BrokerId(broker.node_id) for broker in (await cluster.metadata(())).brokers)
    if results and errors and all(error.retryable for error in errors):
        coordinators = await _coordinators(cluster, state_topic)
        if coordinators is not None and coordinators <= results.keys():
            results, errors = await ask_all(coordinators)
    if errors:
        raise min(errors, key=lambda error: error.retryable)
    return results


async def _coordinators(cluster: Cluster, state_topic: str) -> set[BrokerId] | None:
    """Return the leaders of the topic's partitions, with -1 for an offline one, or None if they cannot be seen."""
    for topic in (await cluster.metadata([state_topic])).topics:
        if topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # it is created with the first group or producer
            return set()
        if not topic.error_code and topic.partitions:
            return {BrokerId(partition.leader_id) for partition in topic.partitions}
    return None
