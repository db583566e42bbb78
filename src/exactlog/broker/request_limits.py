"""Rejects requests that would multiply their work by naming one resource many times.

A response describes each resource as often as the request names it, as in Kafka. Without a limit, a request of a few
bytes for each mention of a large group would need gigabytes for its response.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, Final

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

_FEW_WRITES: Final = 1_000
"""A request with at most this many writes may repeat partitions freely, because it is cheap anyway."""

Mentions = Callable[[Any], Iterable[Hashable]]
"""Yields a key for each resource that a request names."""


def mentions_of(api_key: int) -> Mentions | None:
    """Return how to list the resources of an API's requests, or None if repeating them is cheap."""
    return _MENTIONS.get(api_key, _array_entries if "Describe" in APIS[api_key].name else None)


def check_mentions(mentions: Iterable[Hashable]) -> None:
    """Raise `RequestLimitError` if a resource is named more than `RESOURCE_MENTIONS_MAX` times."""
    counts: dict[Hashable, int] = {}
    for resource in mentions:
        count = counts[resource] = counts.get(resource, 0) + 1
        if count > RESOURCE_MENTIONS_MAX:
            raise RequestLimitError(f"it names {resource!r:.100} more than {RESOURCE_MENTIONS_MAX} times")


def _array_entries(request: Message) -> Iterator[Hashable]:
    for field in fields_of(type(request)):
        if isinstance(field.type, ArrayOf):
            yield from getattr(request, field.name) or ()


def _configs(request: DescribeConfigsRequest) -> Iterator[Hashable]:
    """A client may name a resource once for each key that it wants."""
    for resource in request.resources:
        for key in resource.configuration_keys or (None,):
            yield resource.resource_type, resource.resource_name, key


def _producers(request: DescribeProducersRequest) -> Iterator[Hashable]:
    return ((topic.name, index) for topic in request.topics for index in topic.partition_indexes)


def _offsets(request: OffsetFetchRequest) -> Iterator[Hashable]:
    for topic in request.topics or ():
        yield from ((topic.name, index) for index in topic.partition_indexes)
    for group in request.groups:
        if group.topics is None:
            yield group.group_id
        for named in group.topics or ():
            yield from ((group.group_id, named.name, named.topic_id, index) for index in named.partition_indexes)


def _commits(request: OffsetCommitRequest | TxnOffsetCommitRequest) -> Iterator[Hashable]:
    if sum([len(topic.partitions) for topic in request.topics]) > _FEW_WRITES:
        for topic in request.topics:
            yield from ((topic.name, topic.topic_id, part.partition_index) for part in topic.partitions)


def _batches(request: ProduceRequest) -> Iterator[Hashable]:
    if sum([len(topic.partition_data) for topic in request.topic_data]) > _FEW_WRITES:
        for topic in request.topic_data:
            yield from ((topic.name, topic.topic_id, part.index) for part in topic.partition_data)


_MENTIONS: Final[dict[int, Mentions]] = {
    ApiKey.DESCRIBE_CONFIGS: _configs,
    ApiKey.DESCRIBE_PRODUCERS: _producers,
    ApiKey.PRODUCE: _batches,
    ApiKey.OFFSET_COMMIT: _commits,
    ApiKey.TXN_OFFSET_COMMIT: _commits,
    ApiKey.OFFSET_FETCH: _offsets,
}
