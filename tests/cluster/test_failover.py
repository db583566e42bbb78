"""Members in one process: failover, catching up, and what Kafka clients see."""

import shutil
import time
from contextlib import closing

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic

from exactlog.core.codec.message_codec import decode
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from exactlog.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from exactlog.storage.verify.findings import Kind
from exactlog.testing import Cluster, check
from exactlog.testing.workload import Workload, run
from exactlog.testing.workload_wire import WireSession, WireSystem
from tests.cluster.support import FAST, WAIT_S, new_producer, numbered, produce, stop_and_compare, values_of
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

END_OFFSET = ListOffsetsRequest(
    replica_id=-1,
    topics=(ListOffsetsTopic(name="orders", partitions=(ListOffsetsPartition(partition_index=0, timestamp=-1),)),),
)


@pytest.fixture
def cluster():
    with Cluster(config=FAST, log_file_bytes=32 * 1024) as running:
        yield running


def host_and_port(cluster, node_id):
    host, port = cluster.address(node_id).split(":")
    return host, int(port)


def ask(cluster, node_id, request, response, version):
    session = WireSession(lambda: host_and_port(cluster, node_id), transaction_version=2)
    try:
        return decode(response, version, session.ask(request, version))
    finally:
        session.drop()


def a_follower(cluster):
    return min({1, 2, 3} - {cluster.leader})


def end_offset_error(cluster, node_id):
    return ask(cluster, node_id, END_OFFSET, ListOffsetsResponse, 5).topics[0].partitions[0].error_code


@pytest.mark.quick
def test_acknowledged_records_survive_the_loss_of_the_leaders_disk(cluster):
    producer = new_producer(cluster.bootstrap_servers)
    produce(producer, "orders", numbered(0, 50))
    old = cluster.leader
    cluster.wipe(old)
    produce(producer, "orders", numbered(50, 100))
    assert cluster.leader != old
    cluster.restart(old)
    assert values_of(cluster.address(old), "orders") == numbered(0, 100)
    stop_and_compare(cluster)


@pytest.mark.quick
def test_isolated_leader_acknowledges_nothing_and_drops_its_last_entry(cluster):
    producer = new_producer(cluster.bootstrap_servers)
    produce(producer, "orders", [b"before"])
    old = cluster.leader
    doomed = new_producer(cluster.address(old), **{"enable.idempotence": False, "retries": 0})
    produce(doomed, "orders", [b"connected"])
    cluster.isolate(old)
    outcomes = []
    doomed.produce("orders", b"in doubt", partition=0, on_delivery=lambda error, _: outcomes.append(error))
    produce(producer, "orders", [b"after"])
    assert doomed.flush(WAIT_S) == 0
    assert outcomes[0] is not None
    cluster.heal()
    assert values_of(cluster.bootstrap_servers, "orders") == [b"before", b"connected", b"after"]
    stop_and_compare(cluster)


def test_isolated_leader_serves_no_read_once_another_member_leads(cluster):
    produce(new_producer(cluster.bootstrap_servers), "orders", [b"x"])
    old = cluster.leader
    cluster.isolate(old)
    assert cluster.leader != old
    with pytest.raises((EOFError, ConnectionError)):
        end_offset_error(cluster, old)


def test_isolated_member_reports_no_leader_and_closes_so_that_clients_try_another(cluster):
    request, follower = MetadataRequest(topics=(MetadataRequestTopic(name="orders"),)), a_follower(cluster)
    cluster.isolate(follower)
    wait_until(lambda: follower not in cluster.in_sync)
    session = WireSession(lambda: host_and_port(cluster, follower), transaction_version=2)
    try:
        (topic,) = decode(MetadataResponse, 9, session.ask(request, 9)).topics
        assert topic.error_code == ErrorCode.LEADER_NOT_AVAILABLE
        with pytest.raises((EOFError, ConnectionError)):
            session.ask(request, 9)
    finally:
        session.drop()


@pytest.mark.quick
def test_member_without_a_leader_lists_the_brokers_before_it_closes(cluster):
    follower = a_follower(cluster)
    cluster.isolate(follower)
    wait_until(lambda: follower not in cluster.in_sync)
    with RawClient(host_and_port(cluster, follower)[1]) as client:
        response = client.ask(MetadataRequest(topics=()), 9)
        assert (sorted(each.node_id for each in response.brokers), response.controller_id) == ([1, 2, 3], -1)
        assert client.is_closed()


def test_admin_client_that_starts_without_a_leader_finds_the_next_controller(cluster):
    old = cluster.leader
    for node_id in (1, 2, 3):
        cluster.isolate(node_id)
    cluster.kill(old)
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
    created = admin.create_topics([NewTopic("refunds", 1)])["refunds"]
    time.sleep(6)  # for several responses without a controller

    cluster.heal()

    assert created.exception(WAIT_S) is None


def test_find_coordinator_after_a_waiting_request_gets_a_retriable_error_before_the_close():
    # With the default minimum of two, the follower cannot serve without the killed leader.
    with Cluster(size=2, config=FAST) as cluster, RawClient(host_and_port(cluster, 2)[1]) as client:
        metadata = MetadataRequest(topics=(MetadataRequestTopic(name="orders"),))
        cluster.isolate(1)
        cluster.isolate(2)  # so that it cannot take over before it has the requests
        cluster.kill(1)
        client.send_all((ApiVersionsRequest(), 0), (metadata, 9), (FindCoordinatorRequest(key="g"), 3))
        client.receive()
        cluster.heal()
        assert client.receive().topics[0].error_code == ErrorCode.LEADER_NOT_AVAILABLE
        assert client.receive().error_code == ErrorCode.COORDINATOR_NOT_AVAILABLE
        assert client.is_closed()


@pytest.mark.parametrize("seed", [1, 2])
def test_history_of_transactions_and_groups_is_clean_across_failovers(cluster, tmp_path, seed):
    def fail_over():
        old = cluster.leader
        cluster.kill(old)
        assert cluster.leader != old
        cluster.restart(old)
        cluster.wait_in_sync()

    system = WireSystem(lambda: host_and_port(cluster, cluster.leader), crash=fail_over)
    try:
        run(Workload(seed=seed, crashes=3), system, tmp_path / "history.jsonl")
    finally:
        system.close()
    assert check.history(tmp_path / "history.jsonl").findings == ()
    stop_and_compare(cluster)


def test_producer_ids_are_unique_and_zombies_are_fenced_across_failovers(cluster):
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=-1)
    zombie = new_producer(cluster.bootstrap_servers, **{"transactional.id": "app"})
    zombie.init_transactions(WAIT_S)
    zombie.begin_transaction()
    produce(zombie, "orders", [b"zombie"])
    ids = []
    for _ in range(3):
        ids += [ask(cluster, node, request, InitProducerIdResponse, 2).producer_id for node in (1, 2, 3)]
        old = cluster.leader
        cluster.kill(old)
        assert cluster.leader != old
        cluster.restart(old)
        cluster.wait_in_sync()
    assert min(ids) >= 0
    assert len(set(ids)) == 9
    successor = new_producer(cluster.bootstrap_servers, **{"transactional.id": "app"})
    successor.init_transactions(WAIT_S)
    with pytest.raises(KafkaException) as raised:
        zombie.commit_transaction(WAIT_S)
    assert raised.value.args[0].fatal()
    successor.begin_transaction()
    produce(successor, "orders", [b"successor"])
    successor.commit_transaction(WAIT_S)
    assert values_of(cluster.bootstrap_servers, "orders") == [b"successor"]


@pytest.mark.parametrize("are_hints_deleted", [False, True])
def test_returning_follower_uses_hints_or_else_gets_a_copy(cluster, caplog, are_hints_deleted):
    producer, away = new_producer(cluster.bootstrap_servers), a_follower(cluster)
    produce(producer, "orders", numbered(0, 10, 4000))
    cluster.kill(away)
    for start in range(10, 100, 10):
        produce(producer, "orders", numbered(start, start + 10, 4000))
    hints = cluster.data_dir(cluster.leader) / "cluster" / "hints"
    wait_until(lambda: len(list(hints.with_name("log").iterdir())) == 1)
    if are_hints_deleted:
        for hint in hints.iterdir():
            hint.unlink()
    caplog.clear()
    cluster.restart(away)
    produce(producer, "orders", numbered(100, 110, 4000))
    cluster.wait_in_sync()
    copies = [record for record in caplog.records if record.args == (str(cluster.data_dir(away)),)]
    assert len(copies) == are_hints_deleted
    stop_and_compare(cluster)


def test_follower_behind_hints_checkpoints_and_retention_gets_a_copy(caplog):
    eager = {"cluster.hints.bytes": 0, "delta.checkpoint.min.interval.ms": 0, "log.retention.check.interval.ms": 100}
    config = {"segment.bytes": "8192", "retention.bytes": "16384", "file.delete.delay.ms": "0"}
    with Cluster(config=FAST | eager, log_file_bytes=32 * 1024) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
        admin.create_topics([NewTopic("orders", 1, 3, config=config)])["orders"].result(WAIT_S)
        producer, away = new_producer(cluster.bootstrap_servers), a_follower(cluster)
        produce(producer, "orders", numbered(0, 1, 4000))
        leader_directory = cluster.data_dir(cluster.leader)
        (first_segment,) = (
            path.relative_to(leader_directory) for path in leader_directory.glob("topic=orders-part=0/**/*.log")
        )
        wait_until((cluster.data_dir(away) / first_segment).exists)
        cluster.kill(away)
        for number in range(1, 40):
            produce(producer, "orders", numbered(number, number + 1, 4000))
        wait_until(lambda: not (leader_directory / first_segment).exists())
        wait_until(lambda: len(list(leader_directory.glob("cluster/*/*"))) == 1)
        wait_until(lambda: any(leader_directory.glob("topic=orders-part=0/**/*checkpoint*")))
        caplog.clear()
        cluster.restart(away)
        cluster.wait_in_sync()
        assert any(record.args == (str(cluster.data_dir(away)),) for record in caplog.records)
        assert not (cluster.data_dir(away) / first_segment).exists()
        stop_and_compare(cluster, expected_notes=(Kind.SEGMENT_REMOVED,))


def test_topic_changes_and_deleted_records_reach_a_follower_that_was_away(cluster):
    admin, away = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0}), a_follower(cluster)
    config = {"segment.bytes": "4096", "file.delete.delay.ms": "0", "min.insync.replicas": "2"}
    for future in admin.create_topics([NewTopic("orders", 1, 3, config=config), NewTopic("gone", 2)]).values():
        future.result(WAIT_S)
    cluster.kill(away)
    producer = new_producer(cluster.bootstrap_servers)
    for start in range(12):
        produce(producer, "orders", numbered(start, start + 1, 3000))
    (deletion,) = admin.delete_records([TopicPartition("orders", 0, 9)]).values()
    deletion.result(WAIT_S)
    admin.delete_topics(["gone"])["gone"].result(WAIT_S)
    admin.create_topics([NewTopic("gone", 1)])["gone"].result(WAIT_S)
    admin.create_partitions([NewPartitions("orders", 2)])["orders"].result(WAIT_S)
    cluster.restart(away)
    cluster.wait_in_sync()
    old = cluster.leader
    cluster.kill(old)
    assert cluster.leader != old
    settings = {"bootstrap.servers": cluster.bootstrap_servers, "group.id": "reader", "log_level": 0}
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition("orders", 0, OFFSET_BEGINNING)])
        assert [message.value() for message in consumer.consume(3, WAIT_S)] == numbered(9, 12, 3000)
    topics = admin.list_topics(timeout=WAIT_S).topics
    assert {name: len(topics[name].partitions) for name in ("orders", "gone")} == {"orders": 2, "gone": 1}
    cluster.restart(old)
    stop_and_compare(cluster, expected_notes=(Kind.SEGMENT_REMOVED, Kind.PARTITION_UNFINISHED))  # awaiting deletion


def test_follower_lists_all_members_and_redirects_to_the_leader(cluster):
    leader, follower = cluster.leader, a_follower(cluster)
    admin = AdminClient({"bootstrap.servers": cluster.address(follower), "log_level": 0})
    admin.create_topics([NewTopic("orders", 1, 3)])["orders"].result(WAIT_S)
    metadata = admin.list_topics(timeout=WAIT_S)
    partition = metadata.topics["orders"].partitions[0]
    assert (sorted(metadata.brokers), metadata.controller_id) == ([1, 2, 3], leader)
    assert (partition.leader, sorted(partition.replicas), sorted(partition.isrs)) == (leader, [1, 2, 3], [1, 2, 3])
    assert end_offset_error(cluster, follower) == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert admin.list_consumer_groups().result(WAIT_S).errors == []
    with pytest.raises(KafkaException) as raised:
        admin.create_topics([NewTopic("wide", 1, 4)])["wide"].result(WAIT_S)
    assert raised.value.args[0].code() == KafkaError.INVALID_REPLICATION_FACTOR
    entry = ConfigEntry("retention.ms", "1000", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource("broker", str(leader), incremental_configs=[entry])
    with pytest.raises(KafkaException) as raised:
        admin.incremental_alter_configs([resource])[resource].result(WAIT_S)
    assert raised.value.args[0].code() == KafkaError.INVALID_REQUEST


class SilentCluster(Cluster):
    """A cluster in which connecting to an isolated member times out, instead of being refused."""

    def _dial(self, *arguments):
        try:
            return super()._dial(*arguments)
        except ConnectionRefusedError as error:
            raise (TimeoutError() if self._isolated else error) from None


def test_only_a_silent_previous_leader_has_port_0_and_only_in_topic_metadata():
    with SilentCluster(config=FAST) as cluster:
        produce(new_producer(cluster.bootstrap_servers), "orders", [b"x"])
        old, real = cluster.leader, {node_id: host_and_port(cluster, node_id)[1] for node_id in (1, 2, 3)}

        def ports(topics):
            brokers = ask(cluster, cluster.leader, MetadataRequest(topics=topics), MetadataResponse, 9).brokers
            return {broker.node_id: broker.port for broker in brokers}

        cluster.isolate(old)
        assert (ports(None), ports(())) == (real | {old: 0}, real)
        cluster.heal()
        wait_until(lambda: ports(None) == real)
        cluster.kill(old)
        wait_until(lambda: old not in cluster.in_sync)
        assert ports(None) == real


def test_single_survivor_acknowledges_nothing_until_a_second_member_returns(cluster):
    producer, leader = new_producer(cluster.bootstrap_servers), cluster.leader
    produce(producer, "orders", [b"first"])
    followers = sorted({1, 2, 3} - {leader})
    for follower in followers:
        cluster.kill(follower)
    producer.produce("orders", b"second", partition=0)
    assert producer.flush(4) == 1
    cluster.restart(followers[0])
    assert producer.flush(WAIT_S) == 0
    assert values_of(cluster.bootstrap_servers, "orders") == [b"first", b"second"]


def test_all_members_killed_together_recover_every_record(cluster):
    produce(new_producer(cluster.bootstrap_servers), "orders", numbered(0, 20))
    for step in (cluster.kill, cluster.restart):
        for node_id in (1, 2, 3):
            step(node_id)
    cluster.wait_in_sync()
    assert values_of(cluster.bootstrap_servers, "orders") == numbered(0, 20)
    stop_and_compare(cluster)


def test_restored_backup_of_a_member_is_rejected_until_it_joins_again(cluster, tmp_path):
    produce(new_producer(cluster.bootstrap_servers), "orders", [b"x"])
    node_id = a_follower(cluster)
    cluster.kill(node_id)
    directory = cluster.data_dir(node_id)
    shutil.move(directory, tmp_path / "original")
    shutil.copytree(tmp_path / "original", directory)
    with pytest.raises(ConfigError):
        cluster.restart(node_id)
    cluster.wipe(node_id)
    cluster.restart(node_id)
    stop_and_compare(cluster)
