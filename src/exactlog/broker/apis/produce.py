"""Produce (key 0), versions 3 to 13.

Does: validates every record of each batch, stores the batch in the topic's codec, and responds after the commit. A
duplicate batch of an idempotent producer gets its original offsets (KIP-98). A transactional batch is appended once the
coordinator has registered its partition. A conditional append (feature `exactlog.append`) is appended if its conditions
hold. `broker/handling/conditional_produce.py` describes it, and the direct append.
Errors: UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID, TOPIC_AUTHORIZATION_FAILED, TRANSACTIONAL_ID_AUTHORIZATION_FAILED
(for the whole request: the transactional id is missing or not allowed), INVALID_PRODUCER_ID_MAPPING (the producer id is
not the transactional id's; or, for the whole request, transactional batches of several producers),
CONCURRENT_TRANSACTIONS, TRANSACTION_ABORTABLE, INVALID_TXN_STATE (no transaction is open), INVALID_TOPIC_EXCEPTION
(internal topic), INVALID_REQUIRED_ACKS, CORRUPT_MESSAGE, MESSAGE_TOO_LARGE, INVALID_RECORD, INVALID_TIMESTAMP,
UNSUPPORTED_FOR_MESSAGE_FORMAT, OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH, NOT_ENOUGH_REPLICAS,
UNKNOWN_PRODUCER_ID (a batch of an ended transaction has the sequence), KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE. With
acks=0 an error closes the connection, as in Kafka. So does a late request (see `late_requests`). A conditional append
can also get INVALID_UPDATE_VERSION (with the actual delta version), INVALID_REQUEST (invalid conditions; or a txn_id
reused with another payload, with the original version) and REQUEST_TIMED_OUT (committed, but not yet published).
Versions: 0 to 2 are advertised but rejected (KAFKA-18659); 8 error messages; 9 flexible; 11 TRANSACTION_ABORTABLE; 12 a
write adds its partition to the transaction (KIP-890); 13 topic ids (KIP-516).
"""

from asyncio.tasks import sleep
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.broker.handling.conditional_produce import (
    append_conditionally,
    append_directly,
    check_conditional_request,
)
from exactlog.broker.handling.pending_produce import (
    PendingProduce,
    ProducedBatch,
    Result,
    log_rejection,
    rejection,
    respond,
)
from exactlog.broker.handling.reserve_use import may_use_reserve
from exactlog.broker.handling.transactional_produce import (
    TransactionalBatch,
    append_in_transaction,
    check_transactional_request,
)
from exactlog.broker.request_context import RequestContext
from exactlog.broker.state.produce_throttle import ProduceThrottle
from exactlog.broker.topics.partition_lookup import OPENING_WAIT_S, find_partition, offline_reason, open_partitions
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.log.record_rules import record_rules
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.clock import Clock
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import INTERNAL_TOPICS, SCHEMAS_TOPIC, TRANSACTION_STATE
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.record.batch_format import TRANSACTIONAL_BIT, BatchHeader, decode_header
from exactlog.core.record.batch_validation import validate_header
from exactlog.core.record.record_validation import (
    InvalidRecords,
    RecordRules,
    RecordsVerdict,
    RequestBudget,
    ValidRecords,
    validate_in_steps,
    validate_quickly,
)
from exactlog.core.schemas.state import RegistryState
from exactlog.core.schemas.subjects import SubjectRule
from exactlog.storage.guarded_clock import other_times_ms
from exactlog.storage.partition.partition_log import PartitionLog

TOPIC_IDS_SINCE = 13
ZSTD_SINCE = 7
LEGAL_ACKS = (-1, 0, 1)
BATCHES_PER_PART_MAX = 1_000
"""The batches that are checked and appended without serving other connections in between."""
INTERNAL_WRITER = "__admin_client"
"""The client id that may write to internal topics, as in Kafka."""
# Module-level aliases avoid a slow enum lookup in every request.
_WRITE: Final = Operation.WRITE
_TOPIC: Final = ResourceType.TOPIC

_OVERLOADED: Final = InvalidRecords(
    ErrorCode.NOT_ENOUGH_REPLICAS,  # All clients retry this error, and know that nothing was written.
    "Too many large or compressed requests are waiting to be validated. Retry the batch.",
)
_REGISTRY_OFF: Final = InvalidRecords(
    ErrorCode.INVALID_RECORD, "The topic requires registered schemas, but the broker has schema.registry.enable=false."
)
_REGISTRY_NOT_LOADED: Final = InvalidRecords(
    ErrorCode.NOT_ENOUGH_REPLICAS, "The topic requires registered schemas, and they are not loaded. Retry the batch."
)


def handle(request: ProduceRequest, context: RequestContext) -> Coroutine[None, None, None] | None:
    """Authorize the request, validate all of its batches, and append the valid ones.

    `PendingProduce` sends the response when each partition has a result, which is usually after the next group commit.
    """
    throttle = context.broker.throttle
    if throttle is not None and throttle.must_wait():
        return _handle_throttled(request, context, throttle)
    return _handle_now(request, context)


def _handle_now(request: ProduceRequest, context: RequestContext) -> Coroutine[None, None, None] | None:
    produce = PendingProduce(request, context)
    batch_count = 0
    for data in request.topic_data:
        batch_count += len(data.partition_data)

    error = check_transactional_request(request, context)
    if error is not None:
        for data in request.topic_data:
            _reject_all(produce, data, error)
        produce.finish_without_waiting()
        return None
    if batch_count > BATCHES_PER_PART_MAX:
        return _handle_in_parts(request, context)

    validation = _Validation(context.broker.clock.now_ms(), RequestBudget())
    _validate(produce, validation)
    if validation.closed or validation.too_long or validation.needs_schemas:
        return _handle_slowly(produce, validation, RequestBudget(quick_bytes=0))
    _append(produce, validation)
    return None


# --- validating ---------------------------------------------------------------------------------------------------


class _Validation(Struct, eq=False):
    """The validation of a request. Each batch is rejected or is put into one of the three lists.

    Attributes:
        verdicts: the results of the long validations so far, by result index.
        valid: the batches to append.
        closed: the partitions that are not open yet.
        too_long: the result index of each batch whose validation would stall other clients, and what it needs.
        needs_schemas: whether a batch was rejected only because the schema registry is still loading.
    """

    now_ms: int
    budget: RequestBudget
    verdicts: dict[int, RecordsVerdict] = {}
    valid: list[ProducedBatch] = []
    closed: list[TopicPartition] = []
    too_long: list[tuple[int, Buffer, BatchHeader, RecordRules]] = []
    needs_schemas: bool = False


def _validate(produce: PendingProduce, validation: _Validation) -> None:
    """Apply every check that does not depend on a partition's log."""
    context = produce.context
    topics = context.broker.topics
    for data in produce.request.topic_data:
        topic = topics.by_id(data.topic_id) if context.api_version >= TOPIC_IDS_SINCE else topics.by_name(data.name)
        if topic is None or not context.allows(_WRITE, _TOPIC, topic.name):
            _reject_all(produce, data, _topic_error(topic, data.name, context))
            continue
        for part in data.partition_data:
            partition = find_partition(topics, topic.name, part.index)
            if not isinstance(partition, PartitionLog):
                _reject_unavailable(produce, validation, topic, part, partition)
                continue
            verdict = _check_request(produce, topic, part) or _check_batch(produce, validation, topic, part)
            if isinstance(verdict, ValidRecords):
                _check_age(produce, topic, verdict.header, validation.now_ms)
                _accept(produce, validation, part, partition, verdict)
            elif verdict is None:
                produce.reserve()
            else:
                _reject_invalid(produce, part, partition, verdict)


def _check_request(produce: PendingProduce, topic: Topic, part: PartitionProduceData) -> InvalidRecords | None:
    """Return the error if this client may not write to the topic in this way, or cannot at the moment."""
    acks, context = produce.request.acks, produce.context
    if acks not in LEGAL_ACKS:
        return InvalidRecords(ErrorCode.INVALID_REQUIRED_ACKS, f"acks must be -1, 0 or 1, not {acks}.")
    if (topic.name in INTERNAL_TOPICS and context.client_id != INTERNAL_WRITER) or (
        topic.name == SCHEMAS_TOPIC and context.broker.schemas is not None
    ):
        return InvalidRecords(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Cannot write to internal topic '{topic.name}'.")
    shortage = context.broker.admit(topic.config, len(part.records or b""), needs_replicas=acks == -1)
    if shortage is not None and not may_use_reserve(shortage, topic.name, part.records or b""):
        return shortage
    if part.conditions is not None or part.direct is not None:
        return check_conditional_request(produce.request, part, context)
    return None


def _check_batch(
    produce: PendingProduce, validation: _Validation, topic: Topic, part: PartitionProduceData
) -> RecordsVerdict | None:
    """Validate the header and the records. If that would take too long, add the batch to `too_long` and return None."""
    if validation.verdicts and len(produce.results) in validation.verdicts:
        return validation.verdicts[len(produce.results)]
    config = topic.config
    batch, is_zstd_known = part.records or b"", produce.context.api_version >= ZSTD_SINCE
    header = validate_header(batch, batch_bytes_max=config.max_message_bytes, is_zstd_known=is_zstd_known)
    if not isinstance(header, BatchHeader):
        return header
    rules = _rules_of(config, validation.now_ms, produce.context.broker.clock, produce.context.broker.client_clock)
    if config.confluent_value_schema_validation or config.confluent_key_schema_validation:
        schemas = produce.context.broker.schemas
        if schemas is None:
            return _REGISTRY_OFF
        if schemas.log.loaded is None:
            validation.needs_schemas = True
            return _REGISTRY_NOT_LOADED
        rules = _with_schemas(rules, topic, schemas.log.loaded)
    verdict = validate_quickly(batch, header, rules, validation.budget)
    if verdict is None:
        validation.too_long.append((len(produce.results), batch, header, rules))
    return verdict


def _rules_of(config: TopicConfig, now_ms: int, clock: Clock, client_clock: Clock | None) -> RecordRules:
    """Return rules that accept a timestamp if it is valid at any time that may be the right one."""
    now_ms_min = now_ms_max = now_ms
    for other_ms in other_times_ms(clock):
        now_ms_min = min(now_ms_min, other_ms)
        now_ms_max = max(now_ms_max, other_ms)
    if client_clock is not None:
        now_ms_max = max(now_ms_max, client_clock.now_ms())
    return record_rules(config, now_ms_min=now_ms_min, now_ms_max=now_ms_max)


def _with_schemas(rules: RecordRules, topic: Topic, state: RegistryState) -> RecordRules:
    config, keys, values = topic.config, None, None
    if config.confluent_key_schema_validation:
        keys = SubjectRule(state, topic.name, "key", config.confluent_key_subject_name_strategy.rpartition(".")[2])
    if config.confluent_value_schema_validation:
        values = SubjectRule(
            state, topic.name, "value", config.confluent_value_subject_name_strategy.rpartition(".")[2]
        )
    return replace(rules, key_schemas=keys, value_schemas=values)


def _check_age(produce: PendingProduce, topic: Topic, header: BatchHeader, now_ms: int) -> None:
    if 0 <= topic.config.retention_ms < now_ms - header.base_timestamp:
        broker = produce.context.broker
        broker.expired_writes.note(broker.topics, topic, (header.base_timestamp, header.max_timestamp), now_ms=now_ms)


def _accept(
    produce: PendingProduce,
    validation: _Validation,
    part: PartitionProduceData,
    partition: PartitionLog,
    records: ValidRecords,
) -> None:
    header, topic_partition = records.header, partition.topic_partition
    is_transactional = header.attributes & TRANSACTIONAL_BIT
    if is_transactional and topic_partition.topic == TRANSACTION_STATE:
        message = f"A transaction cannot write to '{TRANSACTION_STATE}'."
        _reject_invalid(produce, part, partition, InvalidRecords(ErrorCode.INVALID_TOPIC_EXCEPTION, message))
        return
    if header.base_sequence >= 0 and partition.committed.producers.get(header.producer_id) is None:
        _note_first_sequence(produce, topic_partition, header)
    index, sender = produce.reserve(), (topic_partition, header.producer_id)
    view = records.batch if isinstance(records.batch, memoryview) else memoryview(records.batch)
    if is_transactional:
        validation.valid.append(TransactionalBatch(produce, index, part, partition, header, view, sender))
    else:
        validation.valid.append(ProducedBatch(produce, index, part, partition, header, view, sender))


def _note_first_sequence(produce: PendingProduce, topic_partition: TopicPartition, header: BatchHeader) -> None:
    """Keep a later batch of an unknown producer from overtaking this one. See `FirstSequences`."""
    produce.context.broker.first_sequences.note(
        (topic_partition, header.producer_id), producer_epoch=header.producer_epoch, first_sequence=header.base_sequence
    )


# --- appending ----------------------------------------------------------------------------------------------------


def _append(produce: PendingProduce, validation: _Validation) -> None:
    """Append the valid batches. Each sets its result when it is committed, but acks=0 does not wait for that."""
    in_transaction = []
    for batch in validation.valid:
        if batch.data.conditions is not None:
            append_conditionally(batch, batch.data.conditions, now_ms=validation.now_ms)
        elif batch.data.direct is not None:
            append_directly(batch, batch.data.direct, now_ms=validation.now_ms)
        elif isinstance(batch, TransactionalBatch):
            in_transaction.append(batch)
        else:
            batch.append_plain(now_ms=validation.now_ms)
    if in_transaction:
        append_in_transaction(in_transaction)
    if not validation.valid or produce.request.acks == 0:
        produce.finish_without_waiting()


# --- rejecting ----------------------------------------------------------------------------------------------------


def _topic_error(topic: Topic | None, name: str, context: RequestContext) -> ErrorCode:
    """Return the error for an unusable topic. An unauthorized client does not learn whether the name exists."""
    if topic is None and context.api_version >= TOPIC_IDS_SINCE:
        return ErrorCode.UNKNOWN_TOPIC_ID
    if topic is None and context.allows(_WRITE, _TOPIC, name):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.TOPIC_AUTHORIZATION_FAILED


def _reject_all(produce: PendingProduce, data: TopicProduceData, error: ErrorCode) -> None:
    produce.results += [rejection(part.index, error, error.name) for part in data.partition_data]


def _reject_unavailable(
    produce: PendingProduce, validation: _Validation, topic: Topic, part: PartitionProduceData, error: ErrorCode
) -> None:
    """Reject the batch of a partition that is unknown, offline or not open yet. The last kind is validated again."""
    topic_partition = TopicPartition(topic.name, part.index)
    if error is ErrorCode.LEADER_NOT_AVAILABLE:
        validation.closed.append(topic_partition)
    reason = offline_reason(produce.context.broker.topics, topic.name, part.index)
    if reason is not None:
        log_rejection(topic_partition, error, reason)
    _reject(produce, topic_partition, part, rejection(part.index, error, reason or error.name))


def _reject_invalid(
    produce: PendingProduce, part: PartitionProduceData, partition: PartitionLog, invalid: InvalidRecords
) -> None:
    error, message = invalid.error_code, invalid.message
    if error is ErrorCode.NOT_ENOUGH_REPLICAS:
        log_rejection(partition.topic_partition, error, message)
    result = rejection(part.index, error, message, partition=partition, record_errors=invalid.record_errors)
    _reject(produce, partition.topic_partition, part, result)


def _reject(
    produce: PendingProduce, topic_partition: TopicPartition, part: PartitionProduceData, result: Result
) -> None:
    produce.results.append(result)
    if ErrorCode(result.error_code).is_retriable:
        with suppress(DecodeError):  # A batch without a readable header has no known producer.
            _note_first_sequence(produce, topic_partition, decode_header(part.records or b""))


# --- requests that take several turns of the event loop -----------------------------------------------------------


async def _handle_throttled(request: ProduceRequest, context: RequestContext, throttle: ProduceThrottle) -> None:
    """Wait until the cluster can replicate more. If too many requests wait already, `admit` rejects the batches."""
    if not throttle.is_overloaded():
        await throttle.wait(_size_of(request))
    rest = _handle_now(request, context)
    if rest is not None:
        await rest


def _size_of(request: ProduceRequest) -> int:
    return sum([len(part.records or b"") for data in request.topic_data for part in data.partition_data])


async def _handle_slowly(produce: PendingProduce, validation: _Validation, budget: RequestBudget) -> None:
    """Open the closed partitions and validate the long batches, then append the request.

    The request is validated again after each wait, because topics may have changed. The connection delivers no other
    request meanwhile, so a producer's batches stay in order.
    """
    broker, verdicts = produce.context.broker, validation.verdicts
    if validation.closed:
        await open_partitions(broker.topics, validation.closed)
    if broker.schemas is not None and broker.schemas.log.loaded is None:
        await broker.schemas.wait_for_start(OPENING_WAIT_S)
    while True:
        for result_index, batch, header, rules in validation.too_long:
            steps = validate_in_steps(batch, header, rules, budget)
            frame_bytes = memoryview(memoryview(batch).obj).nbytes  # the batch keeps its whole frame in memory
            verdicts[result_index] = await broker.long_work.run_if_room(steps, held_bytes=frame_bytes) or _OVERLOADED
        if broker.throttle is not None:  # Other requests may have filled the group commit meanwhile.
            await broker.throttle.wait(_size_of(produce.request))
        produce = PendingProduce(produce.request, produce.context, produce.then)
        validation = _Validation(broker.clock.now_ms(), budget, verdicts)
        _validate(produce, validation)
        if not validation.too_long:
            _append(produce, validation)
            return


class _PartResults(Struct, eq=False):
    """Collects the results of a request's parts by the index of their first batch, and responds after the last."""

    _request: ProduceRequest
    _context: RequestContext
    _starts: range
    _finished: dict[int, Sequence[Result]] = {}

    def add(self, start: int, results: Sequence[Result]) -> None:
        self._finished[start] = results
        if len(self._finished) == len(self._starts):
            respond(self._request, self._context, [result for at in self._starts for result in self._finished[at]])


async def _handle_in_parts(request: ProduceRequest, context: RequestContext) -> None:
    """Handle a request with very many batches as several consecutive requests, which share one response."""
    batches = [(data, part) for data in request.topic_data for part in data.partition_data]
    starts = range(0, len(batches), BATCHES_PER_PART_MAX)
    results = _PartResults(request, context, starts)
    budget = RequestBudget(quick_bytes=0)
    for start in starts:
        await sleep(0.001)  # unlike sleep(0), this resumes only after the loop has read the sockets
        chosen = batches[start : start + BATCHES_PER_PART_MAX]
        part = replace(request, topic_data=tuple(replace(data, partition_data=(each,)) for data, each in chosen))
        produce = PendingProduce(part, context, partial(results.add, start))
        validation = _Validation(context.broker.clock.now_ms(), budget)
        _validate(produce, validation)
        if validation.closed or validation.too_long or validation.needs_schemas:
            await _handle_slowly(produce, validation, budget)
        else:
            _append(produce, validation)
