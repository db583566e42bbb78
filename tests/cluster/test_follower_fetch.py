"""Consumers that read from followers."""

import json
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from exactlog.broker.apis import fetch as fetch_api
from exactlog.client import IsolationLevel
from exactlog.client import TopicPartition as Place
from exactlog.client.wire.fetched_batches import classify_batches
from exactlog.cluster.serving import followed_topics
from exactlog.core.codec.message_codec import decode
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.record_format import decode_records
from exactlog.testing import Cluster
from exactlog.testing.workload_wire import WireSession
from tests.cluster.support import FAST, WAIT_S, new_producer, numbered, produce, stop_and_compare
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

RACKS = {node_id: {"broker.rack": f"rack-{node_id}"} for node_id in (1, 2, 3)}
SMALL = {"delta.checkpoint.interval": 2, "delta.checkpoint.min.interval.ms": 0, "file.delete.delay.ms": 0}


@pytest.fixture
def cluster():
    with Cluster(config={**FAST, **SMALL}, member_config=RACKS, log_file_bytes=32 * 1024) as running:
        yield running


@contextmanager
def connected(cluster, node_id):
    host, port = cluster.address(node_id).split(":")
    session = WireSession(lambda: (host, int(port)), transaction_version=2)
    try:
        yield session
    finally:
        session.drop()


def ask(cluster, node_id, request, response, version):
    with connected(cluster, node_id) as session:
        return decode(response, version, session.ask(request, version))


def fetch(cluster, node_id, offset, *, topic="orders", version=12, last_epoch=-1, **fields):
    part = FetchPartition(fetch_offset=offset, last_fetched_epoch=last_epoch, partition_max_bytes=2**24)
    request = FetchRequest(topics=(FetchTopic(topic=topic, partitions=(part,)),), **fields)
    return ask(cluster, node_id, request, FetchResponse, version).responses[0].partitions[0]


def values_in(data):
    content, values = bytes(data.records), []
    while content:
        header = decode_header(content)
        values += [] if header.is_control else [record.value for record in decode_records(content[: header.size_bytes])]
        content = content[header.size_bytes :]
    return values


def catch_up(cluster, follower):
    end = fetch(cluster, cluster.leader, 0).high_watermark
    wait_until(lambda: fetch(cluster, follower, 0).high_watermark >= end)


def a_follower(cluster):
    return max({1, 2, 3} - {cluster.leader})


class RackConsumer:
    """A read_committed librdkafka consumer that would start again at offset 0 if a broker made it reset."""

    def __init__(self, cluster, rack, user=None, offset=OFFSET_BEGINNING):
        self.values, self.source = [], None
        self.consumer = Consumer(
            {
                **cluster.client_config(user),
                "group.id": "readers",
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "client.rack": rack,
                "fetch.wait.max.ms": 100,
                "fetch.error.backoff.ms": 50,
                "reconnect.backoff.max.ms": 100,
                "statistics.interval.ms": 50,
                "stats_cb": self._on_statistics,
                "log_level": 0,
            }
        )
        self.consumer.assign([TopicPartition("orders", 0, offset)])

    def _on_statistics(self, text):
        self.source = json.loads(text)["topics"].get("orders", {}).get("partitions", {}).get("0", {}).get("broker")

    def poll_until(self, condition):
        def poll():
            for message in self.consumer.consume(100, 0.02):
                assert message.error() is None
                self.values.append(message.value())
            return condition()

        wait_until(poll, describe=lambda: f"{len(self.values)} values, from broker {self.source}")


@pytest.mark.quick
def test_consumer_reads_committed_records_in_its_rack_through_a_failover(cluster):
    producer = new_producer(cluster.bootstrap_servers, **{"transactional.id": "app"})
    producer.init_transactions(WAIT_S)

    def write(start, stop):
        for values, end in (
            ([b"aborted"], producer.abort_transaction),
            (numbered(start, stop), producer.commit_transaction),
        ):
            producer.begin_transaction()
            produce(producer, "orders", values)
            end(WAIT_S)

    write(0, 20)
    old, follower = cluster.leader, a_follower(cluster)
    catch_up(cluster, follower)
    reader = RackConsumer(cluster, f"rack-{follower}")
    try:
        reader.poll_until(lambda: len(reader.values) >= 20 and reader.source == follower)
        write(20, 40)
        reader.poll_until(lambda: len(reader.values) >= 40)
        assert reader.source == follower
        cluster.kill(old)
        write(40, 60)
        reader.poll_until(lambda: len(reader.values) >= 60 and reader.source == follower)
    finally:
        reader.consumer.close()
    assert reader.values == numbered(0, 60)


@pytest.mark.quick
def test_follower_keeps_serving_its_consumers_after_it_takes_over(cluster):
    follower = a_follower(cluster)
    produce(new_producer(cluster.bootstrap_servers), "orders", numbered(0, 5))
    catch_up(cluster, follower)
    metadata = ask(cluster, follower, MetadataRequest(topics=None), MetadataResponse, 9)
    old_epoch = metadata.topics[0].partitions[0].leader_epoch

    def read(session):
        part = FetchPartition(current_leader_epoch=old_epoch, partition_max_bytes=2**24)
        request = FetchRequest(topics=(FetchTopic(topic="orders", partitions=(part,)),))
        return decode(FetchResponse, 12, session.ask(request, 12)).responses[0].partitions[0]

    with connected(cluster, follower) as earlier, connected(cluster, follower) as later:
        assert values_in(read(earlier)) == numbered(0, 5)
        cluster.handover(follower)
        produce(new_producer(cluster.bootstrap_servers), "orders", numbered(5, 10))

        assert values_in(read(earlier)) == numbered(0, 10)
        assert read(later).error_code == ErrorCode.FENCED_LEADER_EPOCH


@pytest.mark.parametrize("failure", ["kill", "isolate"])
def test_consumer_returns_to_the_leader_when_its_follower_fails(cluster, failure):
    producer, follower = new_producer(cluster.address(cluster.leader)), a_follower(cluster)
    produce(producer, "orders", numbered(0, 20))
    catch_up(cluster, follower)
    reader = RackConsumer(cluster, f"rack-{follower}")
    try:
        reader.poll_until(lambda: len(reader.values) >= 20 and reader.source == follower)
        getattr(cluster, failure)(follower)
        produce(producer, "orders", numbered(20, 40))
        reader.poll_until(lambda: len(reader.values) >= 40)
    finally:
        reader.consumer.close()
    assert reader.values == numbered(0, 40)


@pytest.mark.quick
def test_follower_never_makes_a_consumer_go_back(cluster):
    leader, follower = cluster.leader, a_follower(cluster)
    produce(new_producer(cluster.bootstrap_servers), "orders", numbered(0, 5))
    catch_up(cluster, follower)
    brokers = ask(cluster, follower, MetadataRequest(topics=()), MetadataResponse, 9).brokers
    assert {each.node_id: each.rack for each in brokers} == {1: "rack-1", 2: "rack-2", 3: "rack-3"}
    sent_on = fetch(cluster, leader, 0, rack_id=f"rack-{follower}", min_bytes=1, max_wait_ms=600_000)
    assert (sent_on.preferred_read_replica, values_in(sent_on)) == (follower, [])
    for rack in (f"rack-{leader}", "elsewhere"):
        served = fetch(cluster, leader, 0, rack_id=rack)
        assert (served.preferred_read_replica, values_in(served)) == (-1, numbered(0, 5))
    assert fetch(cluster, leader, 6, rack_id=f"rack-{follower}").error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert values_in(fetch(cluster, follower, 0, version=11)) == numbered(0, 5)
    assert fetch(cluster, follower, 6).error_code == ErrorCode.OFFSET_NOT_AVAILABLE
    assert fetch(cluster, follower, 5, last_epoch=1_000).error_code == ErrorCode.OFFSET_NOT_AVAILABLE
    for fields in ({"topic": "unknown"}, {"version": 10}, {"replica_id": 7}):
        assert fetch(cluster, follower, 0, **fields).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    cluster.isolate(follower)
    wait_until(lambda: follower not in cluster.in_sync)
    wait_until(lambda: fetch(cluster, follower, 0).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER)
    wait_until(lambda: fetch(cluster, leader, 0, rack_id=f"rack-{follower}").preferred_read_replica == -1)


def test_consumer_ahead_of_its_follower_waits_instead_of_resetting(cluster, monkeypatch):
    producer, follower = new_producer(cluster.bootstrap_servers), a_follower(cluster)
    produce(producer, "orders", numbered(0, 5))
    catch_up(cluster, follower)
    failed, errors = fetch_api._Fetch._failed, []
    monkeypatch.setattr(fetch_api._Fetch, "_failed", lambda *given: errors.append(given[2]) or failed(*given))
    monkeypatch.setattr(followed_topics.FollowedTopics, "on_published", lambda *_: None)
    produce(producer, "orders", numbered(5, 10))
    reader = RackConsumer(cluster, f"rack-{follower}", offset=8)
    try:
        reader.poll_until(lambda: ErrorCode.OFFSET_NOT_AVAILABLE in errors)
        monkeypatch.undo()
        produce(producer, "orders", numbered(10, 12))
        reader.poll_until(lambda: len(reader.values) >= 4)
    finally:
        reader.consumer.close()
    assert reader.values == numbered(8, 12)


def test_long_poll_on_a_follower_ends_when_the_transaction_commits(cluster):
    follower = a_follower(cluster)
    producer = new_producer(cluster.bootstrap_servers, **{"transactional.id": "app"})
    producer.init_transactions(WAIT_S)
    producer.begin_transaction()
    produce(producer, "orders", [b"x" * 100])
    wait_until(lambda: fetch(cluster, follower, 0).high_watermark == 1)
    hidden = fetch(cluster, follower, 0, isolation_level=1)
    assert (hidden.last_stable_offset, values_in(hidden)) == (0, [])
    with ThreadPoolExecutor() as threads:
        waiting = {"min_bytes": 50, "max_wait_ms": 600_000}
        stable = threads.submit(fetch, cluster, follower, 0, isolation_level=1, **waiting)
        marker = threads.submit(fetch, cluster, follower, 1, **waiting)
        producer.commit_transaction(WAIT_S)
        assert values_in(stable.result(WAIT_S)) == [b"x" * 100]
        assert marker.result(WAIT_S).high_watermark == 2


@pytest.mark.parametrize("reload_versions", [2, 2_000])
def test_follower_follows_deleted_records_and_a_recreated_topic(cluster, monkeypatch, reload_versions):
    monkeypatch.setattr(followed_topics, "_RELOAD_VERSIONS", reload_versions)
    follower, admin = a_follower(cluster), AdminClient({"bootstrap.servers": cluster.bootstrap_servers})
    admin.create_topics([NewTopic("orders", 1, config={"segment.bytes": 2**20})])["orders"].result(WAIT_S)
    producer, values = new_producer(cluster.bootstrap_servers), numbered(0, 8, size=400_000)
    for offset, value in enumerate(values):
        produce(producer, "orders", [value])
        wait_until(lambda: values_in(fetch(cluster, follower, offset)) == [value])  # noqa: B023  called immediately
    (deletion,) = admin.delete_records([TopicPartition("orders", 0, 5)]).values()
    deletion.result(WAIT_S)
    wait_until(lambda: fetch(cluster, follower, 5).log_start_offset == 5)
    assert values_in(fetch(cluster, follower, 5))[0] == values[5]
    assert fetch(cluster, follower, 4).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    for generation in (b"second", b"third"):
        admin.delete_topics(["orders"])["orders"].result(WAIT_S)
        admin.create_topics([NewTopic("orders", 1)])["orders"].result(WAIT_S)
        produce(new_producer(cluster.bootstrap_servers), "orders", [generation])
        wait_until(lambda: values_in(fetch(cluster, follower, 0)) == [generation])  # noqa: B023  called immediately
    stop_and_compare(cluster)


@pytest.mark.parametrize("loses_disk", [False, True])
def test_returning_follower_reports_the_same_aborted_transactions_as_the_leader(cluster, loses_disk):
    follower = a_follower(cluster)
    producer = new_producer(cluster.bootstrap_servers, **{"transactional.id": "app"})
    producer.init_transactions(WAIT_S)
    for number in range(6):
        if number == 3:
            (cluster.wipe if loses_disk else cluster.kill)(follower)
        producer.begin_transaction()
        produce(producer, "orders", [str(number).encode()])
        (producer.abort_transaction if number % 2 else producer.commit_transaction)(WAIT_S)
    cluster.restart(follower)
    wait_until(lambda: fetch(cluster, follower, 0).last_stable_offset == 12)
    own, leaders = (fetch(cluster, node_id, 0, isolation_level=1) for node_id in (follower, cluster.leader))
    assert [each.first_offset for each in own.aborted_transactions] == [2, 6, 10]
    assert (own.aborted_transactions, bytes(own.records)) == (leaders.aborted_transactions, bytes(leaders.records))


def committed_records(cluster, node_id):
    """Read a partition as a read_committed consumer does, and return (offset, key, value) for each record."""
    found, offset = [], 0
    while True:
        data = fetch(cluster, node_id, offset, isolation_level=1)
        if data.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER:  # a replaced segment was deleted before the reload
            continue
        assert data.error_code == ErrorCode.NONE
        if offset >= data.last_stable_offset:
            return found
        for batch in classify_batches(
            data.records,
            data.aborted_transactions,
            topic_partition=Place("orders", 0),
            from_offset=offset,
            isolation=IsolationLevel.READ_COMMITTED,
        ):
            if batch.is_visible:
                found += [(each.offset, each.key, each.value) for each in batch.records() if each.offset >= offset]
            offset = batch.header.next_offset


def test_follower_serves_the_latest_committed_values_while_compaction_swaps_segments():
    config = {**FAST, **SMALL, "log.cleaner.backoff.ms": 10}
    with Cluster(config=config) as cluster:
        follower, admin = a_follower(cluster), AdminClient({"bootstrap.servers": cluster.bootstrap_servers})
        compacted = {"cleanup.policy": "compact", "segment.bytes": 300, "min.cleanable.dirty.ratio": 0.01}
        admin.create_topics([NewTopic("orders", 1, config=compacted)])["orders"].result(WAIT_S)
        producer = new_producer(cluster.bootstrap_servers, **{"transactional.id": "app"})
        producer.init_transactions(WAIT_S)
        chance, latest = random.Random(7), {}
        for number in range(30):
            key, is_aborted = b"%d" % chance.randrange(4), chance.random() < 0.4
            producer.begin_transaction()
            producer.produce("orders", b"aborted" if is_aborted else b"%d" % number, key, partition=0)
            assert producer.flush(WAIT_S) == 0
            (producer.abort_transaction if is_aborted else producer.commit_transaction)(WAIT_S)
            latest |= {} if is_aborted else {key: b"%d" % number}
            wait_until(lambda: fetch(cluster, follower, 0).last_stable_offset == 2 * number + 2)  # noqa: B023  called immediately
            records = committed_records(cluster, follower)
            assert {key: value for _, key, value in records} == latest
            assert b"aborted" not in [value for _, _, value in records]
        wait_until(lambda: len(committed_records(cluster, follower)) <= 8)
        wait_until(lambda: committed_records(cluster, follower) == committed_records(cluster, cluster.leader))
