"""Writes outside transactions. Each is one Produce request, and is never retried here."""

import random
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from exactlog.broker.topics.topic_registry import Topic
from exactlog.client.ports import ACKS_ALL
from exactlog.client.wire.partitioner import partition_of_key
from exactlog.client.wire.produce_exchange import detail_of
from exactlog.client.wire.record_distributor import stamp
from exactlog.client.wire.rejections import rejection
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import UnavailableError
from exactlog.core.protocol.messages.produce import (
    NO_DELTA_VERSION,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceConditions,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.payload_crc import payload_crc
from exactlog.http.caller import Caller
from exactlog.http.limits import BROKER_TIMEOUT_MS
from exactlog.http.models import BatchResult, WriteResult, Written
from exactlog.http.operations.idempotency_keys import KEYS_TOPIC
from exactlog.http.problems import ProblemError, as_problem, invalid, outcome_unknown

_PRODUCE_VERSION: Final = 12  # the last with topic names
_MAY_BE_APPENDED: Final = frozenset(
    {ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND, ErrorCode.UNKNOWN_SERVER_ERROR}
)


def writable_topic(caller: Caller, name: str, partition: int | None = None) -> Topic:
    """Return a topic that the caller may write to."""
    topic = caller.topic(name, Operation.WRITE, partition)
    if topic.is_internal or name == KEYS_TOPIC:
        raise invalid(f"topic {name} is internal, so only the broker writes to it")
    return topic


def choose_partitions(topic: Topic, records: Sequence[NewRecord]) -> list[int]:
    """Return each record's partition, by key as in Kafka's Java client. Records without a key share a random one."""
    count = topic.partition_count
    sticky = random.randrange(count)  # noqa: S311  spreads load; not a secret
    return [sticky if record.key is None else partition_of_key(record.key, partition_count=count) for record in records]


async def append_batch(
    caller: Caller,
    topic: str,
    partition: int,
    records: Sequence[NewRecord],
    *,
    expected_version: int | None = None,
    txn_id: str | None = None,
    conflict_status: int = 409,
) -> BatchResult:
    """Append records to one partition in a single delta version, if the conditions hold."""
    writable_topic(caller, topic, partition)
    conditions = ProduceConditions(
        expected_version=NO_DELTA_VERSION if expected_version is None else expected_version,
        txn_id=txn_id,
        payload_crc=0 if txn_id is None else int(payload_crc(records), 16),
    )
    (response,) = await _produce(caller, topic, {partition: records}, conditions)
    code, version = response.error_code, response.delta_version
    if not code:
        return BatchResult(version, response.base_offset, response.base_offset + len(records) - 1)
    if code == ErrorCode.INVALID_UPDATE_VERSION and version != NO_DELTA_VERSION:
        raise ProblemError(
            conflict_status,
            "version-conflict",
            f"partition {topic}-{partition} is at version {version}, not {expected_version}; nothing was appended",
            hint="Read the new records, then retry with current_version.",
            kafka_error=code,
            expected_version=expected_version,
            current_version=version,
        )
    if code == ErrorCode.INVALID_REQUEST and version != NO_DELTA_VERSION:
        raise ProblemError(422, "payload-differs", response.error_message or "", hint="Use a new key for new records.")
    raise _error_of(response, topic, has_key=txn_id is not None)


async def append_by_key(caller: Caller, topic: str, records: Sequence[NewRecord]) -> WriteResult:
    """Append records to the partitions that their keys select. This is atomic only within each partition."""
    partitions = choose_partitions(writable_topic(caller, topic), records)
    batches: defaultdict[int, list[NewRecord]] = defaultdict(list)
    for partition, record in zip(partitions, records, strict=True):
        batches[partition].append(record)
    responses = await _produce(caller, topic, batches, None)
    next_offsets = {response.index: response.base_offset for response in responses if not response.error_code}
    written: list[Written | None] = []
    for partition in partitions:
        if partition in next_offsets:
            written.append(Written(topic, partition, next_offsets[partition]))
            next_offsets[partition] += 1
        else:
            written.append(None)
    errors = [_error_of(response, topic, has_key=False) for response in responses if response.error_code]
    if not errors:
        return WriteResult([position for position in written if position is not None])
    error = max(errors, key=lambda found: found.problem.status)  # an unknown outcome has the highest status
    if not next_offsets:
        raise error
    raise ProblemError(
        error.problem.status,
        "partly-done",
        f"some of the records were written, and the others failed: {error}",
        hint="`records` has null for each record that failed. With an Idempotency-Key, the request is atomic.",
        kafka_error=error.problem.kafka_error,
        records=written,
    )


async def _produce(
    caller: Caller, topic: str, batches: Mapping[int, Sequence[NewRecord]], conditions: ProduceConditions | None
) -> Sequence[PartitionProduceResponse]:
    now_ms = caller.services.clock.now_ms()
    data = [
        PartitionProduceData(
            index=partition,
            records=build_batch([stamp(record, now_ms=now_ms) for record in records]),
            conditions=conditions,
        )
        for partition, records in batches.items()
    ]
    request = ProduceRequest(
        acks=ACKS_ALL,
        timeout_ms=BROKER_TIMEOUT_MS,
        topic_data=(TopicProduceData(name=topic, partition_data=tuple(data)),),
    )
    try:
        response = await caller.broker.request(
            caller.peer, request, ProduceResponse, version=_PRODUCE_VERSION, principal=caller.identity.principal
        )
    except UnavailableError as error:
        raise outcome_unknown(error, has_key=conditions is not None and conditions.txn_id is not None) from error
    return response.responses[0].partition_responses


def _error_of(response: PartitionProduceResponse, topic: str, *, has_key: bool) -> ProblemError:
    error = rejection(response.error_code, f"cannot append to {topic}-{response.index}", detail_of(response))
    return outcome_unknown(error, has_key=has_key) if error.error_code in _MAY_BE_APPENDED else as_problem(error)
