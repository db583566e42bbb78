"""Produce (key 0), versions 3 to 13.

Does: validates every record of each batch, stores the batch in the topic's codec, and responds after the commit. A
duplicate batch of an idempotent producer gets its original offsets (KIP-98). A transactional batch is appended once the
coordinator has registered its partition. A conditional append (feature `exactlog.append`) is appended if its conditions
hold, and is acknowledged when its delta version is published. A retry with the same txn_id gets the original result.
A direct append (level 2 of that feature) is described in `broker/state/direct_appends.py`.
Errors: UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID, TOPIC_AUTHORIZATION_FAILED, TRANSACTIONAL_ID_AUTHORIZATION_FAILED
(for the whole request: the transactional id is missing or not allowed), INVALID_PRODUCER_ID_MAPPING (the producer id is
not the transactional id's; or, for the whole request, transactional batches of several producers),
CONCURRENT_TRANSACTIONS, TRANSACTION_ABORTABLE, INVALID_TXN_STATE (no transaction is open), INVALID_TOPIC_EXCEPTION
(internal topic), INVALID_REQUIRED_ACKS, CORRUPT_MESSAGE, MESSAGE_TOO_LARGE, INVALID_RECORD, INVALID_TIMESTAMP,
UNSUPPORTED_FOR_MESSAGE_FORMAT, OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH, NOT_ENOUGH_REPLICAS,
KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE. With acks=0 an error closes the connection, as in Kafka. A conditional append
can also get INVALID_UPDATE_VERSION (with the actual delta version), INVALID_REQUEST (invalid conditions; or a txn_id
reused with another payload, with the original version) and REQUEST_TIMED_OUT (committed, but not yet published).
Versions: 0 to 2 are advertised but rejected (KAFKA-18659); 8 error messages; 9 flexible; 11 TRANSACTION_ABORTABLE; 12 a
write adds its partition to the transaction (KIP-890); 13 topic ids (KIP-516).
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, assert_never

from msgspec import Struct
from msgspec.structs import replace

from exactlog.broker.handling.transactional_produce import (
    check_direct_request,
    check_transactional_request,
    error_for_produce_version,
    transactional_producers,
    writer_of,
)
from exactlog.broker.request_context import RequestContext
from exactlog.broker.state.direct_appends import DirectBatch, DirectResult
from exactlog.broker.topics.partition_lookup import find_partition, open_partitions
from exactlog.broker.topics.topic_registry import Stopped, Topic
from exactlog.core.codec.compression import Compression
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.config.definition import LONG_MAX
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.append_conditions import AppendConditions, Committed, Conflicted, PayloadDiffers, Superseded
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import DecodeError, InvariantError, KafkaError
from exactlog.core.model.ids import TimestampMs, TopicPartition
from exactlog.core.model.topic_name import INTERNAL_TOPICS, TRANSACTION_STATE
from exactlog.core.protocol.messages.produce import (
    NO_DELTA_VERSION,
    BatchIndexAndErrorMessage,
    DirectConditions,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceConditions,
    ProduceRequest,
    ProduceResponse,
    TopicProduceResponse,
)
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
from exactlog.storage.partition.partition_log import Appended, AppendRejected, PartitionLog
from exactlog.storage.rate_limited_log import RateLimitedLog

_logger = logging.getLogger(__name__)
_rejections = RateLimitedLog(_logger, logging.WARNING)

TOPIC_IDS_SINCE = 13
ZSTD_SINCE = 7
LEGAL_ACKS = (-1, 0, 1)
BATCHES_PER_PART_MAX = 1_000
"""The batches that are checked and appended without serving other connections in between."""
ERRORS_WITH_LOG_START = frozenset(
    {
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_RECORD,
        ErrorCode.INVALID_TIMESTAMP,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
    }
)
"""The errors whose response includes the log start offset, as in Kafka."""
_LOGGED_ERRORS: Final = frozenset(
    {ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.POLICY_VIOLATION}
)
"""Errors that always come from the broker's disk or one of its limits. Most clients drop the response's message."""
INTERNAL_WRITER = "__admin_client"
"""The client id that may write to internal topics, as in Kafka."""
# Module-level aliases avoid a slow enum lookup in every request.
_WRITE: Final = Operation.WRITE
_TOPIC: Final = ResourceType.TOPIC

_CODECS: Final = {"producer": None, "uncompressed": Compression.NONE} | {
    codec.name.lower(): codec for codec in Compression
}
"""The codec for each value of `compression.type`."""

_ACKS_0_FAILED: Final = "acks-0-failed"
_NOT_COMMITTED: Final = "The write was not committed. Retry it."
_OVERLOADED: Final = InvalidRecords(
    ErrorCode.NOT_ENOUGH_REPLICAS,  # All clients retry this error, and know that nothing was written.
    "Too many large or compressed requests are waiting to be validated. Retry the batch.",
)
_NO_RESULT: Final = PartitionProduceResponse()
"""The placeholder for a partition whose result is not known yet."""


def handle(request: ProduceRequest, context: RequestContext) -> Coroutine[None, None, None] | None:
    """Append the request's batches. The response is sent when the last partition has a result."""
    produce = _PendingProduce(request, context, context.broker.clock.now_ms(), RequestBudget())
    producers = transactional_producers(request)
    if producers:
        rejection = check_transactional_request(request, context, producers)
        if rejection is not None:
            produce.reject(rejection)
            return None
    batch_count = 0
    for data in request.topic_data:
        batch_count += len(data.partition_data)
    if batch_count > BATCHES_PER_PART_MAX:
        return _handle_in_parts(request, context)
    writes, closed = produce.check()
    if closed or produce.unchecked:
        return _handle_slowly(produce, closed, RequestBudget(quick_bytes=0))
    produce.append(writes)
    return None


async def _handle_in_parts(request: ProduceRequest, context: RequestContext) -> None:
    """Handle a request with very many batches as several consecutive requests, which share one response."""
    batches = [(data, part) for data in request.topic_data for part in data.partition_data]
    starts = range(0, len(batches), BATCHES_PER_PART_MAX)
    finished: dict[int, Sequence[PartitionProduceResponse]] = {}

    def finish(start: int, results: Sequence[PartitionProduceResponse]) -> None:
        finished[start] = results
        if len(finished) == len(starts):
            _respond(request, context, [result for at in starts for result in finished[at]])

    budget = RequestBudget(quick_bytes=0)
    for start in starts:
        await asyncio.sleep(0.001)  # unlike sleep(0), this resumes only after the loop has read the sockets
        chosen = batches[start : start + BATCHES_PER_PART_MAX]
        part = replace(request, topic_data=tuple(replace(data, partition_data=(each,)) for data, each in chosen))
        produce = _PendingProduce(part, context, context.broker.clock.now_ms(), budget, then=partial(finish, start))
        writes, closed = produce.check()
        if closed or produce.unchecked:
            await _handle_slowly(produce, closed, budget)
        else:
            produce.append(writes)


async def _handle_slowly(produce: "_PendingProduce", closed: list[TopicPartition], budget: RequestBudget) -> None:
    """Open the closed partitions and validate the long batches, then append the request.

    The request is checked again after each wait, because topics may have changed. The connection delivers no other
    request meanwhile, so a producer's batches stay in order.
    """
    broker = produce.context.broker
    if closed:
        await open_partitions(broker.topics, closed)
    verdicts: dict[int, RecordsVerdict] = {}
    while True:
        for result_index, batch, header, rules in produce.unchecked:
            steps = validate_in_steps(batch, header, rules, budget)
            frame_bytes = memoryview(memoryview(batch).obj).nbytes  # the batch keeps its whole frame in memory
            verdicts[result_index] = await broker.long_work.run_if_room(steps, held_bytes=frame_bytes) or _OVERLOADED
        produce = _PendingProduce(
            produce.request, produce.context, broker.clock.now_ms(), budget, verdicts, produce.then
        )
        writes, _ = produce.check()
        if not produce.unchecked:
            produce.append(writes)
            return


class _PendingProduce(Struct, eq=False):
    """One request, from validation until its response.

    Its partition appends refer to it, but it does not refer to them. This avoids a reference cycle.

    Attributes:
        now_ms: the time of validation, or 0 if queued appends must read the clock again.
        verdicts: the results of `validate_in_steps`, by result index.
        then: for a part of a request, receives the results instead of the client.
        unchecked: the arguments for `validate_in_steps` of each batch that `check` found too long.
        may_add: see `Writer`.
        queued: the number of transactional batches that are neither appended nor rejected yet.
    """

    request: ProduceRequest
    context: RequestContext
    now_ms: TimestampMs
    budget: RequestBudget
    verdicts: dict[int, RecordsVerdict] | None = None
    then: Callable[[Sequence[PartitionProduceResponse]], None] | None = None
    unchecked: list[tuple[int, Buffer, BatchHeader, RecordRules]] = []
    may_add: bool = False
    queued: int = 0
    _deferred_bytes: int = 0  # The size of the transactional batches, if any of them had to be queued.
    _results: list[PartitionProduceResponse] = []
    _missing: int = 0
    """The number of callbacks that the response waits for: one for each batch, and two for a transactional batch.

    The second is for the partition's registration. Responding without it could acknowledge data that is later aborted
    as an orphan.
    """
    _has_error: bool = False

    def check(self) -> "tuple[list[_PartitionAppend], list[TopicPartition]]":
        """Validate all batches and record the rejections. Return the valid batches and the partitions to open first."""
        context, results = self.context, self._results
        topics = context.broker.topics
        by_id = context.api_version >= TOPIC_IDS_SINCE
        writes: list[_PartitionAppend] = []
        closed: list[TopicPartition] = []
        for data in self.request.topic_data:
            topic = topics.by_id(data.topic_id) if by_id else topics.by_name(data.name)
            if topic is None or not context.allows(_WRITE, _TOPIC, topic.name):
                rejection = self._reject_topic(topic, data.name)
                results += [_rejection(part.index, rejection, rejection.name) for part in data.partition_data]
                self._has_error = True
                continue
            for part in data.partition_data:
                checked = self._check_part(part, topic, len(results))
                if isinstance(checked, _PartitionAppend):
                    writes.append(checked)
                    results.append(_NO_RESULT)
                    continue
                results.append(checked)
                if checked is _NO_RESULT:
                    continue
                self._has_error = True
                if ErrorCode(checked.error_code).is_retriable:
                    with suppress(DecodeError):  # A batch without a readable header has no known producer.
                        self._note_first(TopicPartition(topic.name, part.index), decode_header(part.records or b""))
                if checked.error_code == ErrorCode.LEADER_NOT_AVAILABLE:
                    closed.append(TopicPartition(topic.name, part.index))
        return writes, closed

    def _reject_topic(self, topic: Topic | None, name: str) -> ErrorCode:
        """Return the error for an unusable topic. An unauthorized client does not learn whether the name exists."""
        if topic is None and self.context.api_version >= TOPIC_IDS_SINCE:
            return ErrorCode.UNKNOWN_TOPIC_ID
        if topic is None and self.context.allows(_WRITE, _TOPIC, name):
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED

    def _offline_reason(self, topic_name: str, index: int) -> str | None:
        """Return why a partition is offline, or None if it is not."""
        found = self.context.broker.topics.partition(topic_name, index)
        if isinstance(found, PartitionLog):
            return found.failure
        return found.reason if isinstance(found, Stopped) else None

    def _check_part(
        self, part: PartitionProduceData, topic: Topic, result_index: int
    ) -> "_PartitionAppend | PartitionProduceResponse":
        """Validate one partition's batch, without the checks that depend on the log. Return it or its rejection.

        If validation would take too long, add the batch to `unchecked` and return `_NO_RESULT`.
        """
        partition = find_partition(self.context.broker.topics, topic.name, part.index)
        if not isinstance(partition, PartitionLog):
            reason = self._offline_reason(topic.name, part.index)
            if reason is not None:
                _log_rejection(TopicPartition(topic.name, part.index), partition, reason)
            return _rejection(part.index, partition, reason or partition.name)
        try:
            self._check_request(part, topic.name, topic.config)
        except KafkaError as error:
            if error.error_code is ErrorCode.NOT_ENOUGH_REPLICAS:
                _log_rejection(partition.topic_partition, error.error_code, str(error))
            return _rejection(part.index, error.error_code, str(error), partition=partition)
        verdict = self._validate(part.records or b"", topic.config, result_index)
        if verdict is None:
            return _NO_RESULT
        if not isinstance(verdict, ValidRecords):
            if verdict is _OVERLOADED:
                _log_rejection(partition.topic_partition, verdict.error_code, verdict.message)
            return _rejection(
                part.index, verdict.error_code, verdict.message, partition=partition, faults=verdict.record_errors
            )
        header = verdict.header
        if topic.name == TRANSACTION_STATE and header.is_transactional:
            message = f"A transaction cannot write to '{topic.name}'."
            return _rejection(part.index, ErrorCode.INVALID_TOPIC_EXCEPTION, message, partition=partition)
        if header.base_sequence >= 0 and partition.committed.producers.get(header.producer_id) is None:
            self._note_first(partition.topic_partition, header)
        return _PartitionAppend(self, result_index, part, partition, header, memoryview(verdict.batch))

    def _validate(self, batch: Buffer, config: TopicConfig, result_index: int) -> RecordsVerdict | None:
        if self.verdicts and result_index in self.verdicts:
            return self.verdicts[result_index]
        is_zstd_known = self.context.api_version >= ZSTD_SINCE
        header = validate_header(batch, batch_bytes_max=config.max_message_bytes, is_zstd_known=is_zstd_known)
        if not isinstance(header, BatchHeader):
            return header
        rules = _rules_of(config, self.now_ms)
        verdict = validate_quickly(batch, header, rules, self.budget)
        if verdict is None:
            self.unchecked.append((result_index, batch, header, rules))
        return verdict

    def _note_first(self, topic_partition: TopicPartition, header: BatchHeader) -> None:
        self.context.broker.first_sequences.note(
            (topic_partition, header.producer_id),
            producer_epoch=header.producer_epoch,
            first_sequence=header.base_sequence,
        )

    def _check_request(self, part: PartitionProduceData, topic_name: str, config: TopicConfig) -> None:
        acks = self.request.acks
        if acks not in LEGAL_ACKS:
            raise KafkaError(ErrorCode.INVALID_REQUIRED_ACKS, f"acks must be -1, 0 or 1, not {acks}.")
        if topic_name in INTERNAL_TOPICS and self.context.client_id != INTERNAL_WRITER:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Cannot write to internal topic '{topic_name}'.")
        if acks == -1 and config.min_insync_replicas > 1:
            view = self.context.broker.view()
            if len(view.in_sync) < (required := min(config.min_insync_replicas, len(view.replicas))):
                reason = f"min.insync.replicas requires {required} replicas in sync, and there are {len(view.in_sync)}."
                raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, reason)
        cluster = self.context.broker.cluster
        if cluster is not None and (shortage := cluster.disk_shortage) is not None:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, shortage)
        if part.conditions is not None and acks == 0:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "A conditional append needs a response, so acks cannot be 0.")
        if part.direct is not None:
            check_direct_request(self.request, part, self.context)

    def reject(self, error_code: ErrorCode) -> None:
        """Reject every partition with the same error."""
        parts = [part for data in self.request.topic_data for part in data.partition_data]
        self._results = [_rejection(part.index, error_code, error_code.name) for part in parts]
        self._has_error = True
        self._finish_without_waiting()

    def append(self, writes: "Sequence[_PartitionAppend]") -> None:
        """Append the validated batches. With acks=0, do not wait for their results."""
        self._missing = len(writes)
        in_transaction: list[_PartitionAppend] = []
        for write in writes:
            if write.data.conditions is not None:
                write.append_conditional(_conditions_of(write.data.conditions), now_ms=self.now_ms)
            elif write.data.direct is not None:
                write.append_directly(write.data.direct, now_ms=self.now_ms)
            elif write.header.attributes & TRANSACTIONAL_BIT:
                in_transaction.append(write)
            else:
                lowest = self.context.broker.first_sequences.lowest(write.sender)
                write.outcome = write.partition.append(
                    write.header, write.records, now_ms=self.now_ms, first_sequence_max=lowest
                )
                write.partition.when_committed(write.on_committed)
        if in_transaction:
            context, count = self.context, len(in_transaction)
            writer = writer_of(self.request, context, in_transaction[0].header)
            self.may_add = writer.may_add
            self.queued = count
            self._missing += count  # Each also waits for its partition's registration.
            context.broker.transactions.writes.write(writer, in_transaction)
            if self.queued:
                self._deferred_bytes = sum(len(write.records) for write in in_transaction)
                context.count_deferred(self._deferred_bytes)
                self.now_ms = TimestampMs(0)  # The queued batches are appended later.
        if not writes or self.request.acks == 0:
            self._finish_without_waiting()

    def _finish_without_waiting(self) -> None:
        """Finish a request that waits for no append, because all batches were rejected or acks is 0."""
        if self.request.acks != 0:
            self._send()
        elif self._has_error:
            self.context.close(_ACKS_0_FAILED)  # With acks=0, this is the only way to signal an error.
        elif not self.queued:  # With queued batches the request stays in flight, which limits further reads.
            self._send()

    def set_result(self, write: "_PartitionAppend", result: PartitionProduceResponse) -> None:
        """Record one partition's result."""
        if write.join_error is not None:
            result = write.rejection(*write.join_error)
        self._results[write.result_index] = result
        if result.error_code:
            self._has_error = True
        self.count_down()

    def set_join_error(self, write: "_PartitionAppend", error_code: ErrorCode, message: str) -> None:
        """Fail an appended batch because its partition did not become part of the transaction."""
        write.join_error = error_code, message
        self._has_error = True
        if self._results[write.result_index] is not _NO_RESULT:
            self._results[write.result_index] = write.rejection(error_code, message)

    def count_down(self) -> None:
        """Count one awaited callback. The last one sends the response."""
        missing = self._missing = self._missing - 1
        if self.request.acks == 0:
            if self._has_error:  # The error occurred after the request was finished.
                self.context.close(_ACKS_0_FAILED)
        elif not missing:
            self.context.finish(self._send)

    def on_dequeued(self) -> None:
        """Record that a transactional batch has been appended or rejected."""
        self.queued -= 1
        if self._deferred_bytes and not self.queued:
            self.context.release_deferred(self._deferred_bytes)
            if self.request.acks == 0 and not self._has_error:
                self._send()

    def _send(self) -> None:
        if self.then is None:
            _respond(self.request, self.context, self._results)
        else:
            self.then(self._results)


def _respond(request: ProduceRequest, context: RequestContext, results: Sequence[PartitionProduceResponse]) -> None:
    if request.acks == 0:
        context.skip()
        return
    topics, start = [], 0
    for data in request.topic_data:
        if data.partition_data:
            stop = start + len(data.partition_data)
            of_topic = tuple(results[start:stop])
            topics.append(TopicProduceResponse(name=data.name, topic_id=data.topic_id, partition_responses=of_topic))
            start = stop
    context.respond(ProduceResponse(responses=tuple(topics)))


class _PartitionAppend(Struct, eq=False):
    """One partition's batch in a request. For a transactional batch, it implements `transaction_writes.Write`.

    Attributes:
        result_index: the index of its result in the flat list for all topics.
        outcome: the result of the append, which is reported after the commit.
        join_error: the error and message if the batch was appended but its partition's registration failed.
    """

    produce: _PendingProduce
    result_index: int
    data: PartitionProduceData
    partition: PartitionLog
    header: BatchHeader
    records: memoryview
    outcome: Appended | AppendRejected | None = None
    join_error: tuple[ErrorCode, str] | None = None

    @property
    def sender(self) -> tuple[TopicPartition, int]:
        """The partition and the producer id."""
        return self.partition.topic_partition, self.header.producer_id

    def append_conditional(self, conditions: AppendConditions, *, now_ms: int) -> None:
        """Append the batch if its conditions hold, and record the result once its version is published."""
        partition = self.partition
        outcome = partition.append_conditional(self.header, self.records, conditions, now_ms=now_ms)

        def when_published(error: ErrorCode) -> None:
            if error is NO_ERROR:
                self.produce.set_result(self, _conditional_result(self, outcome))
            elif isinstance(outcome, Committed) and outcome.offset_end < partition.high_watermark:
                # Clients take a storage error to mean that nothing was appended, but these records are visible.
                reason = f"The records are committed, but their version is not published: {partition.storage_error}"
                self.produce.set_result(self, self.rejection(ErrorCode.REQUEST_TIMED_OUT, reason))
            else:
                self.produce.set_result(self, self.rejection(error, partition.storage_error or _NOT_COMMITTED))

        partition.when_published(when_published)

    def append_directly(self, conditions: DirectConditions, *, now_ms: int) -> None:
        """Execute a direct append, and record the result after the commit."""
        broker, partition = self.produce.context.broker, self.partition
        name, topic = self.produce.request.transactional_id, broker.topics.by_name(partition.topic_partition.topic)
        if name is None or topic is None:
            raise InvariantError("a direct append without a transactional id or a topic passed validation")

        def on_result(result: DirectResult) -> None:
            broker.first_sequences.end(self.sender)  # its writer has only one batch in flight
            if result.rejection is None:
                response = PartitionProduceResponse(
                    index=self.data.index, base_offset=result.base_offset, log_start_offset=partition.log_start_offset
                )
            else:
                response = self.rejection(result.rejection.error_code, result.rejection.message)
            self.produce.set_result(self, replace(response, direct=result.outcome))

        batch = DirectBatch(name, conditions, self.header, self.records, self.data.records or b"")
        broker.direct_appends.append(topic, partition, batch, on_result, now_ms=now_ms)

    def append(self) -> None:
        """Append the transactional batch, even if the client has disconnected, as an acks=0 client may have."""
        produce, partition = self.produce, self.partition
        try:
            self.outcome = partition.append(
                self.header,
                self.records,
                now_ms=produce.now_ms or produce.context.broker.clock.now_ms(),
                is_verified=True,
                first_sequence_max=0 if produce.may_add else produce.context.broker.first_sequences.lowest(self.sender),
            )
            partition.when_committed(self.on_committed)
            produce.on_dequeued()
        except Exception:  # The request would never get a response, so close its connection.
            _logger.exception("cannot append a transactional batch to %s", partition.topic_partition)
            produce.context.close("handler-error")

    def on_committed(self, error: ErrorCode) -> None:
        """Record the result, now that the append is committed or has failed."""
        outcome, partition = self.outcome, self.partition
        if error is not NO_ERROR:
            result = self.rejection(error, partition.storage_error or _NOT_COMMITTED)
        elif isinstance(outcome, Appended):
            self.produce.context.broker.first_sequences.end(self.sender)
            result = PartitionProduceResponse(
                index=self.data.index,
                base_offset=outcome.base_offset,
                log_append_time_ms=outcome.log_append_time_ms,
                log_start_offset=partition.log_start_offset,
            )
        else:
            assert outcome is not None
            if self.produce.may_add:  # Its retry must start at sequence 0 anyway.
                self.produce.context.broker.first_sequences.end(self.sender)
            result = self.rejection(outcome.error_code, outcome.message)
        self.produce.set_result(self, result)

    def on_joined(self, error: ErrorCode) -> None:
        """Handle the commit or failure of the partition's registration in the transaction."""
        produce = self.produce
        if error is not NO_ERROR:
            produce.set_join_error(self, *self._coordinator_error(error))
        produce.count_down()

    def reject(self, error: ErrorCode) -> None:
        """Reject the batch with the coordinator's error."""
        produce = self.produce
        if not error.is_retriable:
            produce.context.broker.first_sequences.end(self.sender)
        produce.set_result(self, self.rejection(*self._coordinator_error(error)))
        produce.on_dequeued()
        produce.count_down()  # There is no registration to wait for either.

    def _coordinator_error(self, error: ErrorCode) -> tuple[ErrorCode, str]:
        """Return the error code and message for a batch that the coordinator rejected, and log a broker-side cause."""
        request, context = self.produce.request, self.produce.context
        reason = context.broker.transactions.explain_rejection(
            request.transactional_id or "",
            error,
            may_add=self.produce.may_add,
            partition_count=sum(len(data.partition_data) for data in request.topic_data),
        )
        error_code = error_for_produce_version(error, context.api_version)
        if reason is not None:
            _log_rejection(self.partition.topic_partition, error_code, reason)
        detail = "" if reason is None else f": {reason}"
        return error_code, f"The transaction coordinator rejected the batch with {error.name}{detail}."

    def rejection(
        self, error_code: ErrorCode, message: str, *, delta_version: int = NO_DELTA_VERSION
    ) -> PartitionProduceResponse:
        """Build the partition's error result."""
        return _rejection(self.data.index, error_code, message, partition=self.partition, delta_version=delta_version)


def _rules_of(config: TopicConfig, now_ms: int) -> RecordRules:
    earliest, latest = -LONG_MAX - 1, LONG_MAX
    if config.message_timestamp_type != "LogAppendTime":
        earliest = now_ms - config.message_timestamp_before_max_ms
        if config.message_timestamp_after_max_ms < LONG_MAX - now_ms:
            latest = now_ms + config.message_timestamp_after_max_ms
    codec = _CODECS[config.compression_type]
    level = getattr(config, f"compression_{config.compression_type}_level", None) if codec else None
    return RecordRules(config.max_message_bytes, "compact" in config.cleanup_policy, earliest, latest, codec, level)


def _conditions_of(conditions: ProduceConditions) -> AppendConditions:
    return AppendConditions(
        expected_version=None if conditions.expected_version == NO_DELTA_VERSION else conditions.expected_version,
        txn_id=conditions.txn_id,
        payload_crc=f"{conditions.payload_crc:08x}",
    )


def _conditional_result(
    write: _PartitionAppend,
    outcome: Committed | Conflicted | Superseded | PayloadDiffers | AppendRejected,
) -> PartitionProduceResponse:
    match outcome:
        case Committed():
            return PartitionProduceResponse(
                index=write.data.index,
                base_offset=outcome.offset_start,
                log_start_offset=write.partition.log_start_offset,
                delta_version=outcome.version,
            )
        case Conflicted(expected=expected, actual=actual):
            message = f"The append expects delta version {expected}; the newest one is {actual}."
            return write.rejection(ErrorCode.INVALID_UPDATE_VERSION, message, delta_version=actual)
        case PayloadDiffers(message=message, version=version):
            return write.rejection(ErrorCode.INVALID_REQUEST, message, delta_version=version)
        case AppendRejected(error_code=error_code, message=message):
            return write.rejection(error_code, message)
        case Superseded():
            raise InvariantError("a Produce request has no origin sequence, so it cannot be superseded")
        case unreachable:
            assert_never(unreachable)


def _log_rejection(topic_partition: TopicPartition, error_code: ErrorCode, reason: str) -> None:
    message = f"rejected a produce to {topic_partition} with {error_code.name}: {reason}"
    _rejections.log((topic_partition.topic, error_code), message)


def _rejection(
    index: int,
    error_code: ErrorCode,
    message: str,
    *,
    partition: PartitionLog | None = None,
    faults: Sequence[tuple[int, str]] = (),
    delta_version: int = NO_DELTA_VERSION,
) -> PartitionProduceResponse:
    if error_code in _LOGGED_ERRORS and partition is not None:
        _log_rejection(partition.topic_partition, error_code, message)
    log_start_offset = -1
    if error_code in ERRORS_WITH_LOG_START and partition is not None:
        log_start_offset = partition.log_start_offset
    return PartitionProduceResponse(
        index=index,
        error_code=error_code,
        base_offset=-1,
        log_append_time_ms=-1,
        log_start_offset=log_start_offset,
        record_errors=tuple(
            [BatchIndexAndErrorMessage(batch_index=index, batch_index_error_message=why) for index, why in faults]
        ),
        error_message=message,
        delta_version=delta_version,
    )
