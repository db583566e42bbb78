"""Bounds the entries of a request, and the work that it causes by naming one resource many times.

A response describes each resource as often as the request names it, as in Kafka. Without a limit, a request of a few
bytes for each mention of a large group would need gigabytes for its response. A read therefore loses its surplus
mentions, which is harmless because clients match results by name. A write cannot be shortened, so it is rejected.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable
from typing import Any, Final

from msgspec.structs import replace

from exactlog.broker.services import BrokerServices
from exactlog.core.codec.message_schema import ArrayOf, Message, fields_of
from exactlog.core.model.errors import RequestLimitError
from exactlog.core.model.limits import RESOURCE_MENTIONS_MAX
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.describe_configs import DescribeConfigsRequest
from exactlog.core.protocol.messages.describe_producers import DescribeProducersRequest
from exactlog.core.protocol.messages.offset_commit import OffsetCommitRequest
from exactlog.core.protocol.messages.offset_fetch import OffsetFetchRequest
from exactlog.core.protocol.messages.produce import ProduceRequest
from exactlog.core.protocol.messages.txn_offset_commit import TxnOffsetCommitRequest

ENTRIES_PER_RESOURCE: Final = 3
"""A topic of one partition takes two entries, and a Fetch or a heartbeat may name it in a second list."""
PRODUCT_ENTRIES_PER_RESOURCE: Final = 40
"""For requests that name a product. Kafka UI fetches offsets for 25 groups times the partitions of a topic, and a tool
may request many keys of every topic."""
_PRODUCT_APIS: Final = frozenset({ApiKey.OFFSET_FETCH, ApiKey.DESCRIBE_CONFIGS})

_FEW_WRITES: Final = 1_000
"""A request with at most this many writes may repeat partitions freely, because it is cheap anyway."""

MentionLimit = Callable[[Any], Message]
"""Returns a read without its surplus mentions. Raises `RequestLimitError` for a write that has any."""


def entries_for_all_resources(api_key: int, broker: BrokerServices) -> int:
    """Return enough entries for a request that names all of the broker's partitions and groups."""
    resources = sum(topic.partition_count for topic in broker.topics.topics()) + broker.groups.count_groups()
    return resources * (PRODUCT_ENTRIES_PER_RESOURCE if api_key in _PRODUCT_APIS else ENTRIES_PER_RESOURCE)


def mention_limit_of(api_key: int) -> MentionLimit | None:
    """Return the limit for an API's requests, or None if repeating a resource is cheap."""
    return _LIMITS.get(api_key, _trim_arrays if "Describe" in APIS[api_key].name else None)


def _trim[T: Hashable](mentions: tuple[T, ...], counts: dict[T, int]) -> tuple[T, ...]:
    """Count the mentions, and return those that are within the limit."""
    if not counts and len(first := dict.fromkeys(mentions, 1)) == len(mentions):  # the usual case, and much faster
        counts.update(first)
        return mentions
    kept = []
    for mention in mentions:
        count = counts[mention] = counts.get(mention, 0) + 1
        if count <= RESOURCE_MENTIONS_MAX:
            kept.append(mention)
    return tuple(kept)


def _trim_arrays(request: Message) -> Message:
    arrays = (field.name for field in fields_of(type(request)) if isinstance(field.type, ArrayOf))
    return replace(request, **{name: _trim(entries, {}) for name in arrays if (entries := getattr(request, name))})


def _trim_configs(request: DescribeConfigsRequest) -> Message:
    """A client may name a resource once for each key that it wants."""
    counts: defaultdict[Hashable, dict[Any, int]] = defaultdict(dict)
    resources = []
    for resource in request.resources:
        keys = resource.configuration_keys
        if kept := _trim(keys or (None,), counts[resource.resource_type, resource.resource_name]):
            resources.append(replace(resource, configuration_keys=kept) if keys else resource)
    return replace(request, resources=tuple(resources))


def _trim_partitions(topics: Iterable[Any], counts: defaultdict[Hashable, dict[int, int]]) -> tuple[Any, ...]:
    return tuple(
        replace(
            topic, partition_indexes=_trim(topic.partition_indexes, counts[topic.name, getattr(topic, "topic_id", 0)])
        )
        for topic in topics
    )


def _trim_producers(request: DescribeProducersRequest) -> Message:
    return replace(request, topics=_trim_partitions(request.topics, defaultdict(dict)))


def _trim_offsets(request: OffsetFetchRequest) -> Message:
    partitions: defaultdict[str, defaultdict[Hashable, dict[int, int]]] = defaultdict(lambda: defaultdict(dict))
    whole_groups: dict[str, int] = {}
    groups = []
    for group in request.groups:
        if group.topics is not None:
            groups.append(replace(group, topics=_trim_partitions(group.topics, partitions[group.group_id])))
        elif _trim((group.group_id,), whole_groups):
            groups.append(group)
    topics = request.topics and _trim_partitions(request.topics, defaultdict(dict))
    return replace(request, topics=topics, groups=tuple(groups))


def _check_commits(request: OffsetCommitRequest | TxnOffsetCommitRequest) -> Message:
    if sum([len(topic.partitions) for topic in request.topics]) > _FEW_WRITES:
        _check((each.name, each.topic_id, part.partition_index) for each in request.topics for part in each.partitions)
    return request


def _check_batches(request: ProduceRequest) -> Message:
    if sum([len(topic.partition_data) for topic in request.topic_data]) > _FEW_WRITES:
        _check((each.name, each.topic_id, part.index) for each in request.topic_data for part in each.partition_data)
    return request


def _check(mentions: Iterable[Hashable]) -> None:
    ((resource, count),) = Counter(mentions).most_common(1)
    if count > RESOURCE_MENTIONS_MAX:
        raise RequestLimitError(f"it names {resource!r:.100} more than {RESOURCE_MENTIONS_MAX} times")


_LIMITS: Final[dict[int, MentionLimit]] = {
    ApiKey.DESCRIBE_CONFIGS: _trim_configs,
    ApiKey.DESCRIBE_PRODUCERS: _trim_producers,
    ApiKey.PRODUCE: _check_batches,
    ApiKey.OFFSET_COMMIT: _check_commits,
    ApiKey.TXN_OFFSET_COMMIT: _check_commits,
    ApiKey.OFFSET_FETCH: _trim_offsets,
}
