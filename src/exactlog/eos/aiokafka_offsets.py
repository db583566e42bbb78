"""Makes an aiokafka consumer fetch stable offsets (KIP-447).

aiokafka's own OffsetFetch ignores the offsets of a transaction that is still committing, so a partition's new owner
would process that transaction's input again. Version 7 of the request fails until the transaction has ended.
"""

import logging
from collections.abc import Iterable
from functools import cache, partial
from importlib import import_module
from operator import attrgetter
from typing import Any, Final

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError

_logger = logging.getLogger("exactlog.eos")

TESTED_VERSIONS: Final = ("0.12", "0.13", "0.14")
_PRIVATE_NAMES: Final = (
    "_coordinator._do_fetch_commit_offsets",
    "_coordinator._do_heartbeat",
    "_coordinator._send_req",
    "_coordinator.coordinator_dead",
    "_coordinator.fetch_committed_offsets",
    "_coordinator.generation",
    "_coordinator.member_id",
    "_subscription.partitions_auto_assigned",
    "_subscription.subscription",
)


def require_stable_offsets(consumer: Any) -> None:  # noqa: ANN401  the user's own object
    """Replace the method through which this consumer fetches all committed offsets.

    Raises:
        ConfigError: the consumer is not started, or its version of aiokafka lacks a private name that we use.
    """
    version = import_module("aiokafka").__version__
    advice = f"install one of the tested versions of aiokafka ({', '.join(TESTED_VERSIONS)})"
    try:
        attrgetter(*_PRIVATE_NAMES)(consumer)
    except AttributeError as error:
        raise ConfigError(
            f"the consumer is not started, or aiokafka {version} is not supported: {error}",
            hint=f"await consumer.start() before the block, or {advice}",
        ) from error
    if ".".join(version.split(".")[:2]) not in TESTED_VERSIONS:
        _logger.warning("Transaction blocks use private names that may differ in aiokafka %s; %s.", version, advice)
    coordinator = consumer._coordinator  # noqa: SLF001
    coordinator._do_fetch_commit_offsets = partial(_fetch_stable_offsets, coordinator)  # noqa: SLF001


async def _fetch_stable_offsets(coordinator: Any, partitions: Iterable[Any]) -> dict[Any, Any]:  # noqa: ANN401
    structs = import_module("aiokafka.structs")
    indexes: dict[str, list[int]] = {}
    for topic, index in partitions:
        indexes.setdefault(topic, []).append(index)
    topics: list[object] = [(topic, of_topic, {}) for topic, of_topic in indexes.items()]
    request = _request_class()(group=coordinator.group_id, topics=topics, require_stable=True, tags={})
    response = await coordinator._send_req(request)  # noqa: SLF001
    _check(coordinator, response.error_code)
    offsets = {}
    for topic, results, _tags in response.topics:
        for index, offset, _epoch, metadata, error_code, _ in results:
            _check(coordinator, error_code)
            if offset >= 0:
                offsets[structs.TopicPartition(topic, index)] = structs.OffsetAndMetadata(offset, metadata)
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


@cache
def _request_class() -> Any:  # noqa: ANN401  aiokafka is optional
    """Declare OffsetFetch version 7 with aiokafka's own types."""
    api = import_module("aiokafka.protocol.api")
    types = import_module("aiokafka.protocol.types")
    text = types.CompactString("utf-8")
    tags = ("tags", types.TaggedFields)
    error_code = ("error_code", types.Int16)
    offsets = types.CompactArray(
        ("index", types.Int32), ("offset", types.Int64), ("epoch", types.Int32), ("metadata", text), error_code, tags
    )
    request_base: Any = getattr(api, "RequestStruct", api.Request)  # renamed in 0.13
    response_base: Any = api.Response

    class StableOffsetsResponse(response_base):  # type: ignore[misc]
        API_KEY = 9
        API_VERSION = 7
        SCHEMA = types.Schema(
            ("throttle_time_ms", types.Int32),
            ("topics", types.CompactArray(("name", text), ("partitions", offsets), tags)),
            error_code,
            tags,
        )

    class StableOffsetsRequest(request_base):  # type: ignore[misc]
        API_KEY = 9
        API_VERSION = 7
        FLEXIBLE_VERSION = True
        RESPONSE_TYPE = StableOffsetsResponse
        SCHEMA = types.Schema(
            ("group", text),
            ("topics", types.CompactArray(("name", text), ("indexes", types.CompactArray(types.Int32)), tags)),
            ("require_stable", types.Boolean),
            tags,
        )

        def prepare(self, _versions: object) -> object:
            """Skip the negotiation of a version. Every broker since Kafka 2.5 has this one."""
            return self

    return StableOffsetsRequest
