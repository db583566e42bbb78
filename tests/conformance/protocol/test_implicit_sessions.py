"""A Fetch without a session reads only the changed partitions, and returns what reading all of them would."""

import random

import pytest
from msgspec.structs import replace

from exactlog.broker.apis import fetch
from exactlog.broker.state import fetch_sessions
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from exactlog.testing import Broker
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with
from tests.support.raw_client import BY_ID, BY_NAME, RawClient, base_offsets, batch_of, produce_request
from tests.support.raw_transactions import TransactionalProducer, describe
from tests.support.waiting import wait_until
from tests.support.watching import RequestCount

PARTITIONS = 10
LONG_MS = 60_000
BATCH = batch_of(b"v")


@pytest.fixture
def topic(raw):
    return raw.create_topic(partitions=PARTITIONS)


def request_for(positions, **fields):
    """Build a request from pairs of (topic, partition) and offset."""
    topics = tuple(
        FetchTopic(
            topic=topic.name,
            topic_id=topic.topic_id,
            partitions=(FetchPartition(partition=index, fetch_offset=offset, partition_max_bytes=100_000),),
        )
        for (topic, index), offset in positions
    )
    return FetchRequest(topics=topics, **{"min_bytes": 1} | fields)


def from_start(topic, count=PARTITIONS, **fields):
    return request_for([((topic, index), 0) for index in range(count)], **fields)


def results(response):
    return [data for topic in response.responses for data in topic.partitions]


def records(response):
    assert len(results(response)) == PARTITIONS
    return {data.partition_index: base_offsets(data.records) for data in results(response) if data.records}


def send_and_wait(broker, reader, *requests):
    fetches = RequestCount(broker, "Fetch")
    reader.send_all(*((request, BY_ID) for request in requests))
    fetches.wait_for(len(requests))


def tracked(broker):
    return broker.metrics()["exactlog_fetch_implicit_partitions"]


@pytest.mark.sample(3)
@pytest.mark.parametrize("version", [4, 7, 11, 12, 13, 18])
def test_responses_equal_those_of_a_full_read(raw, connect, topic, version):
    chance, reader = random.Random(version), connect()
    other = raw.create_topic(partitions=3)
    keys = [*((topic, index) for index in range(PARTITIONS)), *((other, index) for index in range(3))]
    offsets = dict.fromkeys(keys, 0)
    producer = TransactionalProducer(raw, topic.name)
    producer.init()
    changes = [
        lambda to, index: raw.produce(to, batch_of(bytes(chance.choice([1, 5_000]))), partition=index),
        lambda to, index: producer.produce((to, index, b"open")),
        lambda to, index: raw.delete_records(to, offsets[to, index], partition=index),
        lambda to, index: offsets.update({(to, index): chance.randrange(3)}),
        lambda *_: producer.end(chance.random() < 0.5),
    ]
    for step in range(60):
        chance.choice(changes)(*chance.choice(keys))
        wait_until(lambda: not describe(raw, topic.name).transaction_state.startswith("Prepare"))  # for its markers
        listed = [(key, offsets[key]) for key in chance.sample(keys, chance.choice([9, 13, 13]))]
        if step % 7 == 6:
            listed.insert(2, ((other, 99), 0))
        request = request_for(listed, isolation_level=step // 20 % 2, max_bytes=chance.choice([100, 10**6]))
        # A repeated partition rules out an implicit session, and is returned only once.
        full_read = replace(request, topics=(*request.topics, request.topics[-1]))

        found, expected = reader.ask(request, version), raw.ask(full_read, version)
        assert results(found) == results(expected)
        assert found == expected

        for to, index in chance.sample(keys, 4):
            offsets[to, index] = raw.list_offset(to, -1, partition=index).offset


def test_idle_partitions_are_read_only_once(broker, raw, connect, topic, monkeypatch):
    reads, read = [], fetch._Fetch._read_partition

    def recording(self, partition, part, **limits):
        reads.append(part.partition)
        return read(self, partition, part, **limits)

    monkeypatch.setattr(fetch._Fetch, "_read_partition", recording)
    assert records(raw.ask(from_start(topic, max_wait_ms=5), BY_ID)) == {}
    send_and_wait(broker, raw, from_start(topic, max_wait_ms=LONG_MS))

    connect().produce(topic, BATCH, partition=4)

    assert records(raw.receive()) == {4: [0]}
    assert reads == [*range(PARTITIONS), 4]


def test_waiting_fetch_returns_all_records_of_one_group_commit(broker, raw, connect, topic):
    send_and_wait(broker, raw, from_start(topic, max_wait_ms=LONG_MS))

    first, second = (produce_request(topic, BATCH, partition=index) for index in (2, 5))
    connect().ask(replace(first, topic_data=first.topic_data + second.topic_data), BY_ID)

    assert records(raw.receive()) == {2: [0], 5: [0]}


def test_min_bytes_counts_the_records_of_idle_partitions(broker, raw, connect, topic):
    writer = connect()
    writer.produce(topic, BATCH)
    send_and_wait(broker, raw, from_start(topic, max_wait_ms=LONG_MS, min_bytes=3 * len(BATCH)))

    for index in (1, 2):
        writer.produce(topic, BATCH, partition=index)

    assert records(raw.receive()) == {0: [0], 1: [0], 2: [0]}


def test_pipelined_fetches_each_get_their_own_partitions(broker, raw, connect, topic):
    send_and_wait(broker, raw, from_start(topic, max_wait_ms=LONG_MS), from_start(topic, 8))

    connect().produce(topic, BATCH, partition=9)

    assert records(raw.receive()) == {9: [0]}
    assert len(results(raw.receive())) == 8


def test_connection_can_change_its_fetch_version(raw, topic):
    assert [records(raw.ask(from_start(topic), version)) for version in (4, BY_NAME, BY_ID)] == [{}] * 3


def test_deleted_topic_ends_the_wait_and_is_unknown_afterwards(broker, raw, connect, topic):
    send_and_wait(broker, raw, from_start(topic, max_wait_ms=LONG_MS))

    connect().ask(DeleteTopicsRequest(topic_names=(topic.name,)), 5)

    assert {data.error_code for data in results(raw.receive())} == {ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
    assert {data.error_code for data in results(raw.ask(from_start(topic), BY_ID))} == {ErrorCode.UNKNOWN_TOPIC_ID}


def test_recreated_topic_is_read_again(raw, topic):
    raw.ask(from_start(topic), BY_NAME)
    raw.ask(DeleteTopicsRequest(topic_names=(topic.name,)), 5)
    raw.produce(raw.create_topic(topic.name, partitions=PARTITIONS), BATCH, partition=3)

    assert records(raw.ask(from_start(topic), BY_NAME)) == {3: [0]}


def test_revoked_permission_applies_to_idle_partitions():
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker, RawClient(broker.port) as raw:
        request = from_start(raw.create_topic(partitions=PARTITIONS))
        raw.ask(request, BY_ID)

        authorizer.deny(Operation.READ, ResourceType.TOPIC)

        assert {data.error_code for data in results(raw.ask(request, BY_ID))} == {ErrorCode.TOPIC_AUTHORIZATION_FAILED}


def test_sessions_stay_within_the_limit_and_end_with_their_connection(monkeypatch):
    monkeypatch.setattr(fetch_sessions, "FETCH_SESSION_PARTITIONS_MAX", 25)
    with (
        Broker(config={"in.memory": True}) as broker,
        RawClient(broker.port) as first,
        RawClient(broker.port) as second,
    ):
        topic = first.create_topic(partitions=PARTITIONS)
        first.produce(topic, BATCH)
        assert [records(each.ask(from_start(topic), BY_ID)) for each in (first, second)] == [{0: [0]}] * 2
        assert tracked(broker) == PARTITIONS

        first.close()
        wait_until(lambda: tracked(broker) == 0)
        second.ask(from_start(topic), BY_ID)
        assert tracked(broker) == PARTITIONS

        assert second.ask(from_start(topic, session_epoch=0), BY_ID).session_id  # a client's own session comes first
        assert records(second.ask(from_start(topic), BY_ID)) == {0: [0]}
        assert tracked(broker) == 0
