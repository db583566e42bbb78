"""Transactional Produce: the writes that the coordinator admits, and the error code for each version."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnTopic
from exactlog.core.protocol.messages.produce import ProduceRequest
from tests.support.isolated_reader import COMMITTED, aborted_of, read_on, values
from tests.support.raw_client import batch_of, sequenced
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, produced, sent_until_taken

pytestmark = [pytest.mark.usefixtures("patient_parking"), pytest.mark.both_engines]


@pytest.fixture
def producer(raw, topic):
    """A producer with a unique transactional id."""
    made = TransactionalProducer(raw, topic.name)
    assert made.init() is ErrorCode.NONE
    return made


def read_committed(raw, topic):
    """Return the values that a read_committed consumer sees."""
    return values(read_on(raw, topic))


@pytest.mark.parametrize("version", [12, 13])
def test_write_adds_its_partition_to_the_transaction(raw, topic, producer, version):
    assert producer.produce((topic, 0, b"one"), version=version) == [ErrorCode.NONE]
    assert producer.produce((topic, 0, b"two"), version=version) == [ErrorCode.NONE]
    assert read_committed(raw, topic) == []

    assert producer.end(COMMIT) is ErrorCode.NONE
    assert producer.produce((topic, 0, b"three"), version=version) == [ErrorCode.NONE]  # waits for the markers

    assert read_committed(raw, topic) == [b"one", b"two"]


def test_aborted_transaction_is_listed_in_fetch_responses(raw, topic, producer):
    aborted = (producer.producer_id, 0)
    producer.produce((topic, 0, b"one"))
    assert producer.end(ABORT) is ErrorCode.NONE
    producer.produce((topic, 0, b"two"))
    assert producer.end(COMMIT) is ErrorCode.NONE
    producer.produce((topic, 0, b"three"))

    assert read_committed(raw, topic) == [b"two"]
    assert aborted_of(raw.fetch(topic, 0, isolation_level=COMMITTED)) == [aborted]


@pytest.mark.parametrize(
    ("version", "code"),
    [(version, ErrorCode.INVALID_TXN_STATE) for version in range(3, 11)] + [(11, ErrorCode.TRANSACTION_ABORTABLE)],
)
def test_up_to_version_11_partitions_must_be_added_first(raw, topic, producer, version, code):
    assert producer.produce((topic, 0, b"too soon"), version=version) == [code]
    assert raw.fetch(topic, 0).high_watermark == 0
    producer.become(-1, -1).init()

    assert producer.add((topic, 0)) == [ErrorCode.NONE]

    assert producer.produce((topic, 0, b"value"), version=version) == [ErrorCode.NONE]


@pytest.mark.parametrize("version", [3, 11, 12, 13])
def test_fenced_producer_gets_invalid_producer_epoch(raw, topic, producer, version):
    newer = TransactionalProducer(raw, producer.transactional_id)
    assert newer.init() is ErrorCode.NONE

    assert producer.produce((topic, 0, b"late"), version=version) == [ErrorCode.INVALID_PRODUCER_EPOCH]


@pytest.mark.parametrize("version", [3, 11, 12, 13])
def test_wrong_producer_id_is_rejected(topic, producer, version):
    producer.become(producer.producer_id + 1_000_000, 0)

    assert producer.produce((topic, 0, b"value"), version=version) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]


@pytest.mark.parametrize("version", [3, 12])
def test_request_with_batches_of_two_producers_is_rejected_as_a_whole(raw, topic, producer, version):
    producer.add((topic, 0))
    two = producer.request((topic, 0, b"one"), (topic, 0, b"two"))
    other = sequenced(producer.producer_id + 1, 0, b"two", is_transactional=True)
    data = [part.partition_data[0] for part in two.topic_data]
    changed = (data[0], type(data[1])(index=0, records=other))
    topic_data = (type(two.topic_data[0])(name=topic.name, topic_id=topic.topic_id, partition_data=changed),)

    rejected = raw.ask(ProduceRequest(transactional_id=topic.name, acks=-1, topic_data=topic_data), version)

    assert produced(rejected) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING] * 2
    assert raw.fetch(topic, 0).high_watermark == 0


@pytest.mark.parametrize("version", [3, 12])
def test_non_transactional_batch_in_the_same_request_is_stable_immediately(raw, version):
    topic = raw.create_topic(partitions=2)
    producer = TransactionalProducer(raw, topic.name)
    producer.init()
    producer.add((topic, 0))
    mixed = producer.request((topic, 0, b"one"), (topic, 1, b"two"))
    plain = sequenced(producer.producer_id, 0, b"two")
    first, second = mixed.topic_data
    changed = type(second)(
        name=topic.name,
        topic_id=topic.topic_id,
        partition_data=(type(second.partition_data[0])(index=1, records=plain),),
    )

    response = raw.ask(ProduceRequest(transactional_id=topic.name, acks=-1, topic_data=(first, changed)), version)

    assert produced(response) == [ErrorCode.NONE] * 2
    assert raw.list_offset(topic, -1, partition=1, isolation_level=COMMITTED).offset == 1


def test_each_partition_gets_its_own_result(raw):
    topic = raw.create_topic(partitions=3)
    producer = TransactionalProducer(raw, topic.name)
    producer.init()

    errors = producer.produce((topic, 0, b"a"), (topic, 7, b"b"), (topic, 2, b"c"))

    assert errors == [ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.NONE]
    assert producer.end(COMMIT) is ErrorCode.NONE


def test_write_with_acks_0_is_part_of_the_transaction(raw, topic, producer):
    raw.send(producer.request((topic, 0, b"quiet"), acks=0), 12, expects_response=False)
    assert producer.produce((topic, 0, b"loud")) == [ErrorCode.NONE]
    assert producer.end(COMMIT) is ErrorCode.NONE
    producer.produce((topic, 0, b"next"))

    assert read_committed(raw, topic) == [b"quiet", b"loud"]


def test_rejected_write_with_acks_0_closes_the_connection(connect, topic, producer):
    quiet = connect()
    producer.become(producer.producer_id, producer.epoch + 1)
    quiet.send(producer.request((topic, 0, b"quiet"), acks=0), 12, expects_response=False)

    assert quiet.is_closed()


def test_batches_pipelined_after_end_txn_keep_their_order(raw, topic, producer):
    producer.produce((topic, 0, b"before"))
    end = producer.end_request(COMMIT)
    next_one = TransactionalProducer(raw, topic.name).become(producer.producer_id, producer.epoch + 1)
    requests = [next_one.request((topic, 0, str(number).encode())) for number in range(5)]

    raw.send_all((end, 5), *[(request, 12) for request in requests])

    assert raw.receive().error_code == 0
    responses = [produced(raw.receive()) for _ in requests]
    # On a slow disk a batch may time out. No later batch may overtake it, and the rejected ones are retried.
    rejected = [request for request, response in zip(requests, responses, strict=True) if response != [ErrorCode.NONE]]
    assert rejected == requests[5 - len(rejected) :]
    assert [sent_until_taken(raw, request) for request in rejected] == [[ErrorCode.NONE]] * len(rejected)
    assert next_one.end(COMMIT) is ErrorCode.NONE
    next_one.produce((topic, 0, b"after"))
    assert read_committed(raw, topic) == [b"before", b"0", b"1", b"2", b"3", b"4"]


def test_retried_batch_gets_its_original_offset(raw, topic, producer):
    request = producer.request((topic, 0, b"once"))

    responses = [raw.ask(request, 12).responses[0].partition_responses[0] for _ in range(2)]

    assert [(response.error_code, response.base_offset) for response in responses] == [(0, 0)] * 2
    assert raw.fetch(topic, 0).high_watermark == 1


def test_out_of_order_batch_is_rejected_and_the_transaction_stays_open(topic, producer):
    producer.produce((topic, 0, b"one"))
    producer.request((topic, 0, b"lost"))

    assert producer.produce((topic, 0, b"three")) == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
    assert producer.end(ABORT) is ErrorCode.NONE


def test_non_transactional_batch_during_a_transaction_is_rejected(raw, topic, producer):
    producer.produce((topic, 0, b"inside"))

    outside = raw.produce(topic, sequenced(producer.producer_id, 1, b"outside", epoch=producer.epoch))

    assert ErrorCode(outside.error_code) is ErrorCode.INVALID_TXN_STATE


def test_first_batch_must_have_sequence_0_only_in_transaction_version_2(raw, topic, producer):
    """Version 2 rejects a batch that overtakes the first (KIP-890). Version 1 accepts any sequence (KIP-360)."""
    assert raw.produce(topic, batch_of(b"the log is not empty")).error_code == ErrorCode.NONE
    producer.skip_to(topic, 0, sequence=5)

    assert producer.produce((topic, 0, b"overtakes"), version=12) == [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER]
    producer.add((topic, 0))
    assert producer.produce((topic, 0, b"what came before is forgotten"), version=11) == [ErrorCode.NONE]


def test_request_pipelined_after_end_txn_belongs_to_the_next_transaction(raw, topic, producer):
    """This holds even while the ending transaction is not yet durable."""
    assert producer.add((topic, 0)) == [ErrorCode.NONE]
    first = producer.request((topic, 0, b"first"))
    end = producer.end_request(COMMIT)
    add = AddPartitionsToTxnRequest(
        v3_and_below_transactional_id=producer.transactional_id,
        v3_and_below_producer_id=producer.producer_id,
        v3_and_below_producer_epoch=producer.epoch,
        v3_and_below_topics=(AddPartitionsToTxnTopic(name=topic.name, partitions=(0,)),),
    )

    raw.send_all((first, 11), (end, 4), (add, 3))
    assert produced(raw.receive()) == [ErrorCode.NONE]
    assert raw.receive().error_code == 0
    (result,) = raw.receive().results_by_topic_v3_and_below
    assert [part.partition_error_code for part in result.results_by_partition] == [ErrorCode.NONE]
    assert producer.produce((topic, 0, b"second"), version=11) == [ErrorCode.NONE]

    assert read_committed(raw, topic) == [b"first"]
    assert producer.end(ABORT, version=4) is ErrorCode.NONE
    assert read_committed(raw, topic) == [b"first"]
