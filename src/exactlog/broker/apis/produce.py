"""Produce (key 0), versions 3 to 13.

Does: validates each batch whole before any offset is given, appends it, and answers once what it was told is committed.
Answers an idempotent producer's repeated batch with its first offsets (KIP-98). Lets a transactional batch in once the
coordinator knows that its partition is part of the transaction. A batch with terms (the feature `exactlog.append`) is
appended if they hold, and answered once its delta version is published; who comes again with a txn_id gets the first
result.
Errors: UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID, TOPIC_AUTHORIZATION_FAILED, TRANSACTIONAL_ID_AUTHORIZATION_FAILED
(transactional batches without a transactional id, or with one that may not be used: for the whole request),
INVALID_PRODUCER_ID_MAPPING (transactional batches of several producers: for the whole request; or an id that is not the
transactional id's), CONCURRENT_TRANSACTIONS, TRANSACTION_ABORTABLE, INVALID_TXN_STATE (no transaction is open),
INVALID_TOPIC_EXCEPTION (a coordinator's topic), INVALID_REQUIRED_ACKS, CORRUPT_MESSAGE, MESSAGE_TOO_LARGE,
INVALID_RECORD, INVALID_TIMESTAMP, UNSUPPORTED_FOR_MESSAGE_FORMAT, OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH,
NOT_ENOUGH_REPLICAS, KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE. With acks=0 an error closes the connection, as in Kafka.
With terms also INVALID_UPDATE_VERSION (another delta version than the expected one; the actual one is told) and
INVALID_REQUEST (terms that cannot be met; or a txn_id that came before with another payload, whose version is told).
Versions: 0 to 2 are advertised and refused (KAFKA-18659); 8 error messages; 9 flexible; 11 TRANSACTION_ABORTABLE; 12
partitions become part of the transaction by being written to, before they must be it (KIP-890); 13 topic ids (KIP-516).
"""

import logging
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from typing import Final, assert_never

from msgspec import Struct

from exactlog.broker.handling.transactional_produce import (
    check_transactional_request,
    error_for_produce_version,
    transactional_producers,
    writer_of,
)
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.partition_lookup import find_partition, open_partitions
from exactlog.broker.topics.topic_registry import Stopped, Topic
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.append_conditions import AppendTerms, Committed, Conflicted, PayloadDiffers, Superseded
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import DecodeError, InvariantError, KafkaError
from exactlog.core.model.ids import TimestampMs, TopicPartition
from exactlog.core.model.topic_name import INTERNAL_TOPICS, TRANSACTION_STATE
from exactlog.core.protocol.messages.produce import (
    NO_DELTA_VERSION,
    BatchIndexAndErrorMessage,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    ProduceTerms,
    TopicProduceResponse,
)
from exactlog.core.record.batch_format import TRANSACTIONAL_BIT, BatchHeader, decode_header
from exactlog.core.record.batch_validation import InvalidRecords, validate_produced
from exactlog.storage.partition.partition_log import Appended, AppendRefused, PartitionLog
from exactlog.storage.rate_limited_log import RateLimitedLog

_logger = logging.getLogger(__name__)
_rejections = RateLimitedLog(_logger, logging.WARNING)

TOPIC_IDS_SINCE = 13
ZSTD_SINCE = 7
LEGAL_ACKS = (-1, 0, 1)
ERRORS_WITH_LOG_START = frozenset(
    {
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_RECORD,
        ErrorCode.INVALID_TIMESTAMP,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
    }
)
"""Errors found in what the log knows: they come with where it starts, as in Kafka."""
_LOGGED_ERRORS: Final = frozenset(
    {ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.POLICY_VIOLATION}
)
"""Errors that always come from the broker's disk or one of its limits. Most clients drop the response's message."""
INTERNAL_WRITER = "__admin_client"
"""The client id that may write to the coordinators' topics, as in Kafka."""
# As `NO_ERROR`: names for what every request asks.
_WRITE: Final = Operation.WRITE
_TOPIC: Final = ResourceType.TOPIC

_ACKS_0_FAILED: Final = "acks-0-failed"
_NOT_COMMITTED: Final = "The write was not committed. Retry it."
_NO_RESULT: Final = PartitionProduceResponse()
"""In place of one that is not known yet."""


def handle(request: ProduceRequest, context: RequestContext) -> Coroutine[None, None, None] | None:
    """Appends what the request brings; the answer follows when the last of its partitions is committed."""
    produce = _PendingProduce(request, context, context.broker.clock.now_ms())
    producers = transactional_producers(request)
    if producers:
        refusal = check_transactional_request(request, context, producers)
        if refusal is not None:
            produce.refuse(refusal)
            return None
    writes, closed = produce.check()
    if closed:
        return _handle_when_open(request, context, closed)
    produce.append(writes)
    return None


async def _handle_when_open(request: ProduceRequest, context: RequestContext, closed: list[TopicPartition]) -> None:
    """Begins anew once what has to be opened is open, or will not be."""
    await open_partitions(context.broker.topics, closed)
    produce = _PendingProduce(request, context, context.broker.clock.now_ms())
    writes, _ = produce.check()
    produce.append(writes)


class _PendingProduce(Struct, eq=False):
    """One request on its way: checked, appended, and answered when the last partition's result is known.

    It does not hold its shares: they hold it, for as long as something is to come of them.

    Attributes:
        now_ms: when it is checked; 0 where that is over.
        may_add: of the shares that are part of a transaction, see `Writer`.
        queued: how many of those, by now, have neither gone nor been refused.
    """

    request: ProduceRequest
    context: RequestContext
    now_ms: TimestampMs
    may_add: bool = False
    queued: int = 0
    _deferred_bytes: int = 0  # of those that could not go at once
    _results: list[PartitionProduceResponse] = []
    _missing: int = 0
    _has_error: bool = False

    def check(self) -> "tuple[list[_PartitionAppend], list[TopicPartition]]":
        """Refuses what cannot be appended; gives the rest, and what has to be opened before all is known."""
        context, results = self.context, self._results
        topics = context.broker.topics
        by_id = context.api_version >= TOPIC_IDS_SINCE
        writes: list[_PartitionAppend] = []
        closed: list[TopicPartition] = []
        for data in self.request.topic_data:
            topic = topics.by_id(data.topic_id) if by_id else topics.by_name(data.name)
            if topic is None or not context.allows(_WRITE, _TOPIC, topic.name):
                refusal = self._refuse_topic(topic, data.name)
                results += [_refusal(part.index, refusal, refusal.name) for part in data.partition_data]
                self._has_error = True
                continue
            for part in data.partition_data:
                checked = self._check_part(part, topic, len(results))
                if isinstance(checked, _PartitionAppend):
                    writes.append(checked)
                    results.append(_NO_RESULT)
                    continue
                results.append(checked)
                self._has_error = True
                if ErrorCode(checked.error_code).is_retriable:
                    with suppress(DecodeError):  # then nobody can tell whose it is
                        self._note_first(TopicPartition(topic.name, part.index), decode_header(part.records or b""))
                if checked.error_code == ErrorCode.LEADER_NOT_AVAILABLE:
                    closed.append(TopicPartition(topic.name, part.index))
        return writes, closed

    def _refuse_topic(self, topic: Topic | None, name: str) -> ErrorCode:
        """Why a topic cannot be written to. Who may not is not told whether there is one of that name."""
        if topic is None and self.context.api_version >= TOPIC_IDS_SINCE:
            return ErrorCode.UNKNOWN_TOPIC_ID
        if topic is None and self.context.allows(_WRITE, _TOPIC, name):
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED

    def _offline_reason(self, topic_name: str, index: int) -> str | None:
        """Why a partition cannot be used, where there is more to say than its error code does."""
        found = self.context.broker.topics.partition(topic_name, index)
        if isinstance(found, PartitionLog):
            return found.failure
        return found.reason if isinstance(found, Stopped) else None

    def _check_part(
        self, part: PartitionProduceData, topic: Topic, result_index: int
    ) -> "_PartitionAppend | PartitionProduceResponse":
        """What is to be appended to a partition, or why it cannot be; no log is asked."""
        partition = find_partition(self.context.broker.topics, topic.name, part.index)
        if not isinstance(partition, PartitionLog):
            reason = self._offline_reason(topic.name, part.index)
            if reason is not None:
                _log_rejection(TopicPartition(topic.name, part.index), partition, reason)
            return _refusal(part.index, partition, reason or partition.name)
        config = topic.config
        records = part.records
        if records is None:
            records = b""
        try:
            self._check_request(part, topic.name, config)
            validated = validate_produced(
                records,
                batch_bytes_max=config.max_message_bytes,
                is_compacted="compact" in config.cleanup_policy,
                is_zstd_known=self.context.api_version >= ZSTD_SINCE,
            )
            if isinstance(validated, InvalidRecords):
                return _refusal(
                    part.index,
                    validated.error_code,
                    validated.message,
                    partition=partition,
                    batch_index=validated.batch_index,
                )
            _check_batch(validated.header, topic, now_ms=self.now_ms)
        except KafkaError as error:
            if error.error_code is ErrorCode.NOT_ENOUGH_REPLICAS:
                _log_rejection(partition.topic_partition, error.error_code, str(error))
            return _refusal(part.index, error.error_code, str(error), partition=partition)
        header = validated.header
        if header.base_sequence >= 0 and partition.committed.producers.get(header.producer_id) is None:
            self._note_first(partition.topic_partition, header)
        return _PartitionAppend(self, result_index, part, partition, header, memoryview(records))

    def _note_first(self, topic_partition: TopicPartition, header: BatchHeader) -> None:
        self.context.broker.first_sequences.note(
            (topic_partition, header.producer_id),
            producer_epoch=header.producer_epoch,
            first_sequence=header.base_sequence,
        )

    def _check_request(self, part: PartitionProduceData, topic_name: str, config: TopicConfig) -> None:
        acks = self.request.acks
        if acks not in LEGAL_ACKS:
            raise KafkaError(ErrorCode.INVALID_REQUIRED_ACKS, f"acks is {acks}; it can be -1, 0 or 1.")
        if topic_name in INTERNAL_TOPICS and self.context.client_id != INTERNAL_WRITER:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Only the broker writes to '{topic_name}'.")
        if acks == -1 and config.min_insync_replicas > 1:
            raise KafkaError(
                ErrorCode.NOT_ENOUGH_REPLICAS, "min.insync.replicas is above 1 and this broker is the only replica."
            )
        if part.terms is not None and acks == 0:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "An append on terms needs an answer: acks cannot be 0.")

    def refuse(self, error_code: ErrorCode) -> None:
        """Refuses every partition."""
        parts = [part for data in self.request.topic_data for part in data.partition_data]
        self._results = [_refusal(part.index, error_code, error_code.name) for part in parts]
        self._has_error = True
        self._finish_without_waiting()

    def append(self, writes: "Sequence[_PartitionAppend]") -> None:
        """Appends what was checked just now; with acks=0 nobody waits for what comes of it."""
        self._missing = len(writes)
        in_transaction: list[_PartitionAppend] = []
        for write in writes:
            if write.data.terms is not None:
                write.append_on_terms(_terms_of(write.data.terms), now_ms=self.now_ms)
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
            self._missing += count  # each waits for the coordinator too
            context.broker.transactions.writes.write(writer, in_transaction)
            if self.queued:
                self._deferred_bytes = sum(len(write.records) for write in in_transaction)
                context.park(self._deferred_bytes)
                self.now_ms = TimestampMs(0)  # they go later
        if not writes or self.request.acks == 0:
            self._finish_without_waiting()

    def _finish_without_waiting(self) -> None:
        """Answers what waits for no append: all is refused, or nobody wants to know what comes of it."""
        if self.request.acks != 0:
            self._send()
        elif self._has_error:
            self.context.close(_ACKS_0_FAILED)  # what else could tell the client
        elif not self.queued:  # else it is in flight until the last one has gone: so many are read, and no more
            self.context.skip()

    def set_result(self, write: "_PartitionAppend", result: PartitionProduceResponse) -> None:
        """One partition's result is known."""
        if write.join_error is not None:
            result = write.refusal(*write.join_error)
        self._results[write.result_index] = result
        if result.error_code:
            self._has_error = True
        self.count_down()

    def set_join_error(self, write: "_PartitionAppend", error_code: ErrorCode, message: str) -> None:
        """A share that has gone is part of no transaction, whatever comes of its append."""
        write.join_error = error_code, message
        self._has_error = True
        if self._results[write.result_index] is not _NO_RESULT:
            self._results[write.result_index] = write.refusal(error_code, message)

    def count_down(self) -> None:
        """One more of what the answer waits for is known: the last one completes it."""
        missing = self._missing = self._missing - 1
        if self.request.acks == 0:
            if self._has_error:  # found out after the request was let go
                self.context.close(_ACKS_0_FAILED)
        elif not missing:
            self.context.finish(self._send)

    def on_dequeued(self) -> None:
        """One more share that is part of a transaction has gone, or been refused."""
        self.queued -= 1
        if self._deferred_bytes and not self.queued:
            self.context.unpark(self._deferred_bytes)
            if self.request.acks == 0 and not self._has_error:
                self.context.skip()

    def _send(self) -> None:
        results, start = self._results, 0
        topics = []
        for data in self.request.topic_data:
            if data.partition_data:
                stop = start + len(data.partition_data)
                of_topic = tuple(results[start:stop])
                topics.append(
                    TopicProduceResponse(name=data.name, topic_id=data.topic_id, partition_responses=of_topic)
                )
                start = stop
        self.context.answer(ProduceResponse(responses=tuple(topics)))


class _PartitionAppend(Struct, eq=False):
    """One partition's share of a request: what it brings, where it goes, what comes of it.

    Where it is part of a transaction it is a `coordinator.transaction_writes.Write`.

    Attributes:
        result_index: of its result in the answer, where those of all topics follow each other.
        outcome: of its append.
        join_error: why it is part of no transaction, though it has gone.
    """

    produce: _PendingProduce
    result_index: int
    data: PartitionProduceData
    partition: PartitionLog
    header: BatchHeader
    records: memoryview
    outcome: Appended | AppendRefused | None = None
    join_error: tuple[ErrorCode, str] | None = None

    @property
    def sender(self) -> tuple[TopicPartition, int]:
        """Its partition and its producer id."""
        return self.partition.topic_partition, self.header.producer_id

    def append_on_terms(self, terms: AppendTerms, *, now_ms: int) -> None:
        """Appends it if the terms hold; what came of it is told once it is published."""
        partition = self.partition
        outcome = partition.append_on_terms(self.header, self.records, terms, now_ms=now_ms)

        def when_published(error: ErrorCode) -> None:
            if error is NO_ERROR:
                self.produce.set_result(self, _conditional_result(self, outcome))
            else:
                self.produce.set_result(self, self.refusal(error, partition.storage_error or _NOT_COMMITTED))

        partition.when_published(when_published)

    def go(self) -> None:
        """Appends it: also where nobody waits any more, for whoever wants no answer may have gone by now."""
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
        except Exception:  # the request would never be answered: its connection ends, and nobody else is hurt
            _logger.exception("a batch of a transaction could not be appended to %s", partition.topic_partition)
            produce.context.close("handler-error")

    def on_committed(self, error: ErrorCode) -> None:
        """What came of its append is committed, or never will be."""
        outcome, partition = self.outcome, self.partition
        if error is not NO_ERROR:
            result = self.refusal(error, partition.storage_error or _NOT_COMMITTED)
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
            if self.produce.may_add:  # it has to begin with 0, whatever came before
                self.produce.context.broker.first_sequences.end(self.sender)
            result = self.refusal(outcome.error_code, outcome.message)
        self.produce.set_result(self, result)

    def is_joined(self, error: ErrorCode) -> None:
        """What makes it part of the transaction is committed, or never will be."""
        produce = self.produce
        if error is not NO_ERROR:
            produce.set_join_error(self, *self._coordinator_error(error))
        produce.count_down()

    def refuse(self, error: ErrorCode) -> None:
        """It may not be appended."""
        produce = self.produce
        if not error.is_retriable:
            produce.context.broker.first_sequences.end(self.sender)
        produce.set_result(self, self.refusal(*self._coordinator_error(error)))
        produce.on_dequeued()
        produce.count_down()  # nor does it wait for the coordinator any more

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

    def refusal(
        self, error_code: ErrorCode, message: str, *, delta_version: int = NO_DELTA_VERSION
    ) -> PartitionProduceResponse:
        """The result that says why nothing was appended."""
        return _refusal(self.data.index, error_code, message, partition=self.partition, delta_version=delta_version)


def _check_batch(header: BatchHeader, topic: Topic, *, now_ms: int) -> None:
    """What its topic asks of a batch.

    Raises:
        KafkaError: INVALID_TIMESTAMP; INVALID_TOPIC_EXCEPTION: no transaction has a part in that topic.
    """
    config = topic.config
    if config.message_timestamp_type != "LogAppendTime":
        latest = now_ms + config.message_timestamp_after_max_ms
        earliest = now_ms - config.message_timestamp_before_max_ms
        if header.max_timestamp > latest or 0 <= header.base_timestamp < earliest:
            raise KafkaError(
                ErrorCode.INVALID_TIMESTAMP,
                f"Timestamps {header.base_timestamp} to {header.max_timestamp} of the batch are out of range. "
                f"They should be within [{earliest}, {latest}].",
            )
    if topic.name == TRANSACTION_STATE and header.is_transactional:
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"No transaction has a part in '{topic.name}'.")


def _terms_of(terms: ProduceTerms) -> AppendTerms:
    return AppendTerms(
        expected_version=None if terms.expected_version == NO_DELTA_VERSION else terms.expected_version,
        txn_id=terms.txn_id,
        payload_crc=f"{terms.payload_crc:08x}",
    )


def _conditional_result(
    write: _PartitionAppend,
    outcome: Committed | Conflicted | Superseded | PayloadDiffers | AppendRefused,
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
            return write.refusal(ErrorCode.INVALID_UPDATE_VERSION, message, delta_version=actual)
        case PayloadDiffers(message=message, version=version):
            return write.refusal(ErrorCode.INVALID_REQUEST, message, delta_version=version)
        case AppendRefused(error_code=error_code, message=message):
            return write.refusal(error_code, message)
        case Superseded():
            raise InvariantError("no sequence of an origin travels in a request")
        case unreachable:
            assert_never(unreachable)


def _log_rejection(topic_partition: TopicPartition, error_code: ErrorCode, reason: str) -> None:
    message = f"rejected a produce to {topic_partition} with {error_code.name}: {reason}"
    _rejections.log((topic_partition.topic, error_code), message)


def _refusal(
    index: int,
    error_code: ErrorCode,
    message: str,
    *,
    partition: PartitionLog | None = None,
    batch_index: int | None = None,
    delta_version: int = NO_DELTA_VERSION,
) -> PartitionProduceResponse:
    if error_code in _LOGGED_ERRORS and partition is not None:
        _log_rejection(partition.topic_partition, error_code, message)
    log_start_offset = -1
    if error_code in ERRORS_WITH_LOG_START and partition is not None:
        log_start_offset = partition.log_start_offset
    faults: tuple[BatchIndexAndErrorMessage, ...] = ()
    if batch_index is not None:
        faults = (BatchIndexAndErrorMessage(batch_index=batch_index, batch_index_error_message=message),)
    return PartitionProduceResponse(
        index=index,
        error_code=error_code,
        base_offset=-1,
        log_append_time_ms=-1,
        log_start_offset=log_start_offset,
        record_errors=faults,
        error_message=message,
        delta_version=delta_version,
    )
