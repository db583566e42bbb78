"""Makes an aiokafka consumer fetch stable offsets (KIP-447).

aiokafka's own OffsetFetch ignores the offsets of a transaction that is still committing, so a partition's new owner
would process that transaction's input again. Version 7 of the request fails until the transaction has ended.
"""

from collections.abc import Iterable
from functools import partial
from importlib import import_module
from typing import Any, Final

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError
from exactlog.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestTopic,
    OffsetFetchResponse,
)
from exactlog.eos.aiokafka_request import EncodedRequest

_VERSION: Final = 7  # every broker since Kafka 2.5 has it


def require_stable_offsets(consumer: Any) -> None:  # noqa: ANN401  the user's own object
    """Replace the method through which this consumer fetches all committed offsets.

    Raises:
        ConfigError: the consumer is not started.
    """
    coordinator = consumer._coordinator  # noqa: SLF001
    if coordinator is None:
        raise ConfigError("the consumer is not started", hint="await consumer.start() before the block")
    coordinator._do_fetch_commit_offsets = partial(_fetch_stable_offsets, coordinator)  # noqa: SLF001


async def _fetch_stable_offsets(coordinator: Any, partitions: Iterable[Any]) -> dict[Any, Any]:  # noqa: ANN401
    structs = import_module("aiokafka.structs")
    indexes: dict[str, list[int]] = {}
    for topic, index in partitions:
        indexes.setdefault(topic, []).append(index)
    topics = tuple(OffsetFetchRequestTopic(name=name, partition_indexes=tuple(each)) for name, each in indexes.items())
    request = OffsetFetchRequest(group_id=coordinator.group_id, topics=topics, require_stable=True)
    encoded = EncodedRequest(request, OffsetFetchResponse, version=_VERSION)
    response: OffsetFetchResponse = await coordinator._send_req(encoded)  # noqa: SLF001
    _check(coordinator, response.error_code)
    offsets = {}
    for topic in response.topics:
        for result in topic.partitions:
            _check(coordinator, result.error_code)
            if result.committed_offset >= 0:
                partition = structs.TopicPartition(topic.name, result.partition_index)
                offsets[partition] = structs.OffsetAndMetadata(result.committed_offset, result.metadata)
    return offsets


def _check(coordinator: Any, error_code: int) -> None:  # noqa: ANN401
    """Raise aiokafka's error for a code. aiokafka repeats the fetch after a retriable one."""
    if error_code in {ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}:
        return
    if error_code in {ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE}:
        coordinator.coordinator_dead()
    if error_code == ErrorCode.UNSTABLE_OFFSET_COMMIT:
        error_code = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS  # aiokafka knows that this one is retriable
    raise import_module("aiokafka.errors").for_code(error_code)(coordinator.group_id)
