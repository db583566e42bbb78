"""A transactional producer on a plain socket. It sends only the requests that the test makes."""

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from exactlog.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from exactlog.core.protocol.messages.describe_transactions import DescribeTransactionsRequest
from exactlog.core.protocol.messages.end_txn import EndTxnRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.list_transactions import ListTransactionsRequest
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from exactlog.core.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from tests.support.raw_client import sequenced

TIMEOUT_MS = 60_000
WITH_IMPLICIT_ADD, WITHOUT_IMPLICIT_ADD = 12, 11
"""Produce versions with and without the implicit addition of partitions. Both identify topics by name."""
COMMIT, ABORT = True, False


class TransactionalProducer:
    """A producer for one transactional id. It tracks its id, epoch and sequences, and returns errors as codes."""

    def __init__(self, raw, transactional_id, *, timeout_ms=TIMEOUT_MS):
        self.raw = raw
        self.transactional_id = transactional_id
        self.timeout_ms = timeout_ms
        self.producer_id, self.epoch = -1, -1
        self._sequences = {}

    @property
    def identity(self):
        """Producer id and epoch."""
        return self.producer_id, self.epoch

    def become(self, producer_id, epoch):
        """Continue with this producer id and epoch. Sequences restart at 0 if either has changed."""
        if self.identity != (producer_id, epoch):
            self._sequences = {}
        self.producer_id, self.epoch = producer_id, epoch
        return self

    def skip_to(self, topic, index, *, sequence):
        """Set the next sequence for a partition."""
        self._sequences[topic.name, index] = sequence

    def init(self, *, version=5, keeps=False):
        """Send InitProducerId and return the error code. With `keeps`, send the current producer id and epoch."""
        given = {"producer_id": self.producer_id, "producer_epoch": self.epoch} if keeps else {}
        response = self.raw.ask(
            InitProducerIdRequest(
                transactional_id=self.transactional_id, transaction_timeout_ms=self.timeout_ms, **given
            ),
            version,
        )
        if response.error_code == 0:
            self.become(response.producer_id, response.producer_epoch)
        return ErrorCode(response.error_code)

    def add(self, *partitions, version=3):
        """Add (topic, index) pairs to the transaction, and return the error code of each."""
        topics = tuple(AddPartitionsToTxnTopic(name=topic.name, partitions=(index,)) for topic, index in partitions)
        response = self.raw.ask(
            AddPartitionsToTxnRequest(
                v3_and_below_transactional_id=self.transactional_id,
                v3_and_below_producer_id=self.producer_id,
                v3_and_below_producer_epoch=self.epoch,
                v3_and_below_topics=topics,
            ),
            version,
        )
        return _errors_of(response.results_by_topic_v3_and_below)

    def verify(self, *partitions, verify_only=True, version=5):
        """Send AddPartitionsToTxn as a broker does. Return the top-level error, or the error code of each partition."""
        topics = tuple(AddPartitionsToTxnTopic(name=topic.name, partitions=(index,)) for topic, index in partitions)
        transaction = AddPartitionsToTxnTransaction(
            transactional_id=self.transactional_id,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            verify_only=verify_only,
            topics=topics,
        )
        response = self.raw.ask(AddPartitionsToTxnRequest(transactions=(transaction,)), version)
        if response.error_code:
            return [ErrorCode(response.error_code)]
        (result,) = response.results_by_transaction
        return _errors_of(result.topic_results)

    def add_offsets(self, group_id, *, version=3):
        """Add the partition that stores a group's offsets to the transaction, and return the error code."""
        response = self.raw.ask(
            AddOffsetsToTxnRequest(
                transactional_id=self.transactional_id,
                producer_id=self.producer_id,
                producer_epoch=self.epoch,
                group_id=group_id,
            ),
            version,
        )
        return ErrorCode(response.error_code)

    def commit_offsets(self, group_id, topic, offset, *, partition=0, version=5):
        """Commit one offset of a group in the transaction, and return the error code."""
        part = TxnOffsetCommitRequestPartition(partition_index=partition, committed_offset=offset)
        named = {"topic_id": topic.topic_id} if version >= 6 else {"name": topic.name}
        response = self.raw.ask(
            TxnOffsetCommitRequest(
                transactional_id=self.transactional_id,
                group_id=group_id,
                producer_id=self.producer_id,
                producer_epoch=self.epoch,
                topics=(TxnOffsetCommitRequestTopic(**named, partitions=(part,)),),
            ),
            version,
        )
        return ErrorCode(response.topics[0].partitions[0].error_code)

    # --- records ------------------------------------------------------------------------------------------------

    def request(self, *writes, acks=-1, **batch):
        """Build a Produce request from (topic, index, values...) writes. Sequences advance even if it later fails."""
        topics = []
        for topic, index, *values in writes:
            sequence = self._sequences.get((topic.name, index), 0)
            self._sequences[topic.name, index] = sequence + len(values)
            fields = {"epoch": self.epoch, "is_transactional": True, **batch}
            records = sequenced(self.producer_id, sequence, *values, **fields)
            data = PartitionProduceData(index=index, records=records)
            topics.append(TopicProduceData(name=topic.name, topic_id=topic.topic_id, partition_data=(data,)))
        return ProduceRequest(
            transactional_id=self.transactional_id, acks=acks, timeout_ms=10_000, topic_data=tuple(topics)
        )

    def produce(self, *writes, version=WITH_IMPLICIT_ADD):
        """Produce one batch for each (topic, index, values...), and return the error code of each."""
        return produced(self.raw.ask(self.request(*writes), version))

    # --- ending a transaction -----------------------------------------------------------------------------------

    def end(self, outcome=COMMIT, *, version=5):
        """Commit or abort, adopt the producer id and epoch from the response, and return the error code."""
        response = self.raw.ask(self.end_request(outcome), version)
        if response.error_code == 0 and version >= 5:
            self.become(response.producer_id, response.producer_epoch)
        return ErrorCode(response.error_code)

    def end_request(self, outcome=COMMIT):
        return EndTxnRequest(
            transactional_id=self.transactional_id,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            committed=outcome,
        )


def produced(response):
    """Return the error code of each partition in a Produce response."""
    return [ErrorCode(part.error_code) for topic in response.responses for part in topic.partition_responses]


def sent_until_taken(raw, request):
    """Send a Produce request, retrying on CONCURRENT_TRANSACTIONS as clients do, and return its error codes."""
    for _ in range(50):  # the broker defers each attempt while it waits for the markers
        errors = produced(raw.ask(request, WITH_IMPLICIT_ADD))
        if set(errors) != {ErrorCode.CONCURRENT_TRANSACTIONS}:
            break
    return errors


def _errors_of(topics):
    return [ErrorCode(part.partition_error_code) for topic in topics for part in topic.results_by_partition]


def describe(raw, transactional_id):
    """Return the description of one transactional id."""
    (found,) = raw.ask(DescribeTransactionsRequest(transactional_ids=(transactional_id,)), 0).transaction_states
    return found


def list_transactions(raw, *, version=2, **filters):
    """Return the ListTransactions response."""
    return raw.ask(ListTransactionsRequest(**filters), version)


def write_marker(raw, topic, producer_id, epoch, outcome, *, partition=0, version=2, coordinator_epoch=0, tv=0):
    """Write a marker directly, bypassing the coordinator, and return the error code."""
    marker = WritableTxnMarker(
        producer_id=producer_id,
        producer_epoch=epoch,
        transaction_result=outcome,
        coordinator_epoch=coordinator_epoch,
        transaction_version=tv,
        topics=(WritableTxnMarkerTopic(name=topic.name, partition_indexes=(partition,)),),
    )
    (of_marker,) = raw.ask(WriteTxnMarkersRequest(markers=(marker,)), version).markers
    return ErrorCode(of_marker.topics[0].partitions[0].error_code)
