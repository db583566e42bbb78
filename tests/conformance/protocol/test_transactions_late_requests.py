"""Under transaction version 1, requests and sequences of an ended transaction stay out of the next one."""

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer

from exactlog.broker.coordinator import late_requests
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.testing import Broker
from tests.support.isolated_reader import read_on, values
from tests.support.raw_client import ConnectionClosed
from tests.support.raw_groups import fetch_offset
from tests.support.raw_transactions import ABORT, COMMIT, TransactionalProducer, describe, produced
from tests.support.waiting import wait_until

NONE = ErrorCode.NONE
PRODUCE, END_TXN, OFFSET_COMMIT = 11, 4, 4
"""The last versions of these APIs before transaction version 2."""


@pytest.fixture
def dial(connect):
    """Return a function that opens a connection, and waits until the broker has accepted it."""

    def open_connection(software="librdkafka"):
        client = connect()
        client.ask(ApiVersionsRequest(client_software_name=software, client_software_version="1"), 3)
        return client

    return open_connection


@pytest.fixture
def producer(dial, topic):
    made = TransactionalProducer(dial(), f"writer-of-{topic.name}")
    wait_until(made.init, accept=NONE.__eq__)
    return made


def reconnect(producer, connection):
    """Move the producer to a connection, and return a copy of it that stays on its previous one."""
    left = TransactionalProducer(producer.raw, producer.transactional_id).become(*producer.identity)
    producer.raw = connection
    return left


def write(producer, topic, *records):
    assert producer.add((topic, 0)) == [NONE]
    assert producer.produce((topic, 0, *records), version=PRODUCE) == [NONE]


def end(producer, outcome):
    assert producer.end(outcome, version=END_TXN) is NONE
    wait_until(lambda: state_of(producer).startswith("Complete"))


def state_of(producer):
    return describe(producer.raw, producer.transactional_id).transaction_state


# --- an overtaken connection ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("second", [COMMIT, ABORT])
@pytest.mark.parametrize("first", [COMMIT, ABORT])
def test_late_end_txn_does_not_end_the_next_transaction(dial, topic, producer, first, second):
    """KAFKA-17754."""
    write(producer, topic, b"first")
    left = reconnect(producer, dial())
    end(producer, first)
    write(producer, topic, b"second")

    with pytest.raises(ConnectionClosed):
        left.end(first, version=END_TXN)

    assert state_of(producer) == "Ongoing"
    end(producer, second)
    assert values(read_on(producer.raw, topic)) == [b"first"] * first + [b"second"] * second


def test_late_offsets_do_not_replace_those_of_the_next_transaction(raw, dial, topic, producer):
    group = f"readers-of-{topic.name}"
    left = reconnect(producer, dial())
    for offset in (10, 20):
        assert producer.add_offsets(group) is NONE
        assert producer.commit_offsets(group, topic, offset, version=OFFSET_COMMIT) is NONE
        if offset == 20:
            with pytest.raises(ConnectionClosed):
                left.commit_offsets(group, topic, 10, version=OFFSET_COMMIT)
        end(producer, COMMIT)

    assert fetch_offset(raw, group, topic).committed_offset == 20


@pytest.mark.parametrize("adds_offsets", [False, True])
def test_late_addition_does_not_begin_a_transaction(dial, topic, producer, adds_offsets):
    def add(sender):
        return sender.add_offsets("readers") if adds_offsets else sender.add((topic, 0))[0]

    left = reconnect(producer, dial())
    assert add(producer) is NONE
    end(producer, COMMIT)

    with pytest.raises(ConnectionClosed):
        add(left)

    assert state_of(producer) == "CompleteCommit"


def test_late_batch_with_the_next_sequence_does_not_join_the_next_transaction(raw, dial, topic, producer):
    assert producer.add((topic, 0)) == [NONE]
    left = reconnect(producer, dial())
    left.skip_to(topic, 0, sequence=1)
    end(producer, ABORT)
    write(producer, topic, b"paid")

    with pytest.raises(ConnectionClosed):
        left.produce((topic, 0, b"cancelled"), version=PRODUCE)

    end(producer, COMMIT)
    assert values(read_on(raw, topic)) == [b"paid"]


def test_each_api_may_have_its_own_connection(raw, dial, topic, producer):
    for_records, for_coordinator = producer.raw, dial()
    for value in (b"first", b"second"):
        producer.raw = for_coordinator
        assert producer.add((topic, 0)) == [NONE]
        assert produced(for_records.ask(producer.request((topic, 0, value)), PRODUCE)) == [NONE]
        end(producer, COMMIT)

    assert values(read_on(raw, topic)) == [b"first", b"second"]


def test_first_transaction_of_each_epoch_may_be_shared_by_connections(raw, dial, topic, producer):
    connections = [dial(), dial()]
    for _ in range(2):
        assert producer.init() is NONE
        for producer.raw in reversed(connections):
            write(producer, topic, b"part")
        end(producer, COMMIT)

    assert values(read_on(raw, topic)) == [b"part"] * 4


def test_fenced_producer_learns_it_and_does_not_erase_the_history_of_its_successor(dial, topic, producer):
    zombie = reconnect(producer, dial())
    assert producer.init() is NONE
    write(producer, topic, b"first")
    left = reconnect(producer, dial())
    end(producer, COMMIT)

    assert zombie.end(COMMIT, version=END_TXN) is ErrorCode.PRODUCER_FENCED
    with pytest.raises(ConnectionClosed):
        left.end(COMMIT, version=END_TXN)


def test_histories_forget_the_longest_idle_producer_at_their_limit(monkeypatch):
    monkeypatch.setattr(late_requests, "HISTORIES_MAX", 2)
    histories = late_requests.ProducerHistories()
    busy, idle = histories.of("busy", 1, 0), histories.of("idle", 2, 0)
    histories.of("busy", 1, 0)
    histories.of("new", 3, 0)

    assert histories.of("busy", 1, 0) is busy
    assert histories.of("idle", 2, 0) is not idle


# --- a batch with the sequence of another -----------------------------------------------------------------------------


@pytest.mark.parametrize("software", ["librdkafka", "confluent-kafka-python"])
@pytest.mark.parametrize("own", [(b"paid",), (b"paid", b"paid too")])
def test_batch_is_rejected_if_a_late_one_has_taken_its_sequence(dial, topic, producer, software, own):
    assert producer.add((topic, 0)) == [NONE]
    left = reconnect(producer, dial(software))
    end(producer, ABORT)
    assert producer.add((topic, 0)) == [NONE]
    assert left.produce((topic, 0, b"cancelled"), version=PRODUCE) == [NONE]

    assert producer.produce((topic, 0, *own), version=PRODUCE) == [ErrorCode.UNKNOWN_PRODUCER_ID]


@pytest.mark.parametrize(
    ("software", "retry_ms", "config"),
    [
        ("librdkafka", 1_000, {}),
        ("librdkafka", 1_000, {"message.timestamp.type": "LogAppendTime", "compression.type": "gzip"}),
        ("sarama", 2_000, {}),
    ],
)
def test_retry_after_an_abort_stays_a_duplicate(raw, dial, software, retry_ms, config):
    topic = raw.create_topic(**config)
    producer = TransactionalProducer(dial(software), f"writer-of-{topic.name}")
    wait_until(producer.init, accept=NONE.__eq__)
    write(producer, topic, b"cancelled")
    end(producer, ABORT)
    assert producer.add((topic, 0)) == [NONE]

    for timestamp_ms in (1_000, retry_ms):
        producer.skip_to(topic, 0, sequence=1)
        request = producer.request((topic, 0, b"paid"), timestamp_ms=timestamp_ms)
        assert produced(dial(software).ask(request, PRODUCE)) == [NONE]

    end(producer, COMMIT)
    assert values(read_on(raw, topic)) == [b"paid"]


@pytest.mark.parametrize("count", [1, 2])
def test_confluent_kafka_commits_its_records_after_an_abort_has_discarded_a_stored_one(count):
    committed, errors = [], []

    def commit():
        records = [b"paid %d" % (len(committed) + index) for index in range(count)]
        producer.begin_transaction()
        try:
            for record in records:
                producer.produce("payments", record)
            producer.commit_transaction(60)
        except KafkaException as error:
            errors.append((error.args[0].code(), error.args[0].txn_requires_abort()))
            producer.abort_transaction(60)
        else:
            committed.extend(records)

    def abort_and_commit():
        """The abort discards the record only if it comes before the client's retry."""
        fault = broker.faults.drop_response("Produce", topic="payments", times=1)
        producer.begin_transaction()
        producer.produce("payments", b"cancelled")
        wait_until(lambda: fault.hits)
        producer.poll(0.02)
        producer.abort_transaction(60)
        commit()
        assert [record.value for record in broker.records("payments")] == committed
        return errors

    with Broker() as broker:
        broker.create_topic("payments")
        producer = Producer({**broker.client_config(), "transactional.id": "payer", "log_level": 0})
        producer.init_transactions(60)
        commit()
        wait_until(abort_and_commit)
        commit()

        assert errors == [(KafkaError.UNKNOWN_PRODUCER_ID, True)]
        assert [record.value for record in broker.records("payments")] == committed
        producer.close()
