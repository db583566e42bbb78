"""Handover, the disk reserve, upgrades and the forced choice of a leader."""

import json
import time

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from msgspec.structs import replace

from exactlog.cluster.admin import (
    force_leader,
    hand_over,
    init_cluster,
    join_cluster,
    read_state,
    update_state,
    upgrade_cluster,
)
from exactlog.cluster.errors import MemberStoppedError
from exactlog.cluster.protocol.leader import Leader
from exactlog.cluster.protocol.member import Member
from exactlog.cluster.protocol.state_store import MemoryStateStore
from exactlog.cluster.serving.leader_node import LeaderNode
from exactlog.core.cluster.cluster_state_format import FORMAT_VERSION, decode_state
from exactlog.core.cluster.link_format import Hello
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError, DecodeError, NotFoundError, UnavailableError
from exactlog.core.protocol.consumer_protocol_format import encode_subscription
from exactlog.testing import Cluster
from tests.cluster.support import FAST, new_producer, numbered, produce, values_of
from tests.support import raw_consumers, raw_groups
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until

NO_FAILOVER = {"cluster.timeout.ms": 600_000}
"""With this timeout, only a handover can change the leader during a test."""

STATE_OF_FORMAT_1 = {
    "format": 1,
    "cluster_id": "c",
    "history": "h",
    "epoch": 4,
    "leader": "a",
    "in_sync": ["a"],
    "members": [{"node_id": 1, "directory_id": "a", "bootstrap_servers": "h:1", "link_address": "h:2"}],
}


def test_handover_and_shutdown_change_the_leader_without_waiting_for_the_timeout():
    with Cluster(config=NO_FAILOVER) as cluster:
        producer = new_producer(cluster.bootstrap_servers)
        produce(producer, "t", numbered(0, 5))
        cluster.handover(3)
        assert (cluster.leader, cluster.in_sync) == (3, [1, 2, 3])
        produce(producer, "t", numbered(5, 10))
        cluster.stop(3)
        produce(producer, "t", numbered(10, 15))
        assert cluster.in_sync == [1, 2]
        assert values_of(cluster.address(cluster.leader), "t") == numbered(0, 15)


@pytest.mark.slow
def test_handover_that_is_requested_again_while_the_broker_stops_keeps_its_successor(monkeypatch):
    def delayed(method):
        def call(self):
            time.sleep(0.2)
            method(self)

        return call

    with Cluster(config=NO_FAILOVER) as cluster:
        # The control thread repeats its request while the event loop is blocked, and announces the successor late.
        monkeypatch.setattr(LeaderNode, "_release", delayed(LeaderNode._release))
        monkeypatch.setattr(Leader, "close", delayed(delayed(delayed(delayed(Leader.close)))))
        hand_over(cluster._store, 3, timeout_s=30)
        assert cluster.leader == 3


def test_member_that_dies_of_a_bug_logs_the_traceback(monkeypatch, caplog):
    def faulty_step(*_):
        raise KeyError("no such follower")

    with Cluster(size=1, config={"cluster.min.in.sync": 1}) as cluster:
        monkeypatch.setattr(Member, "_maintain_set", faulty_step)
        wait_until(lambda: "in faulty_step" in caplog.text)
        with pytest.raises(MemberStoppedError, match="report this bug"):
            cluster.stop(1)


def test_follower_that_disconnects_leaves_the_set_without_waiting_for_the_timeout():
    with Cluster(config=NO_FAILOVER) as cluster:
        cluster.kill(3)
        wait_until(lambda: cluster.in_sync == [1, 2])


def test_handover_to_an_unsuitable_member_leaves_the_cluster_state_unchanged(tmp_path):
    store = MemoryStateStore()
    init_cluster(tmp_path / "1", store, node_id=1)
    before = join_cluster(tmp_path / "2", store, node_id=2, replaces=False, discards=False)
    for node_id, error in ((3, NotFoundError), (2, ConfigError), (1, UnavailableError)):  # node 1 is not running
        with pytest.raises(error, match=f"node {node_id}"):
            hand_over(store, node_id, timeout_s=0)
        assert read_state(store).cluster == before


def test_upgrade_raises_the_format_only_when_every_member_knows_it():
    store = MemoryStateStore()
    old = store.compare_and_set(0, decode_state(json.dumps(STATE_OF_FORMAT_1).encode())).cluster
    with pytest.raises(ConfigError, match=r"\[1\]"):
        upgrade_cluster(store)
    assert read_state(store).cluster.format == 1
    update_state(store, lambda record: record.with_member(replace(old.members[0], format_max=FORMAT_VERSION)))
    assert upgrade_cluster(store).format == FORMAT_VERSION
    with pytest.raises(DecodeError, match=f"format {FORMAT_VERSION + 1}"):
        decode_state(json.dumps({**STATE_OF_FORMAT_1, "format": FORMAT_VERSION + 1}).encode())


def test_group_with_both_protocols_waits_for_the_upgrade():
    with Cluster(size=1, config={"group.consumer.migration.policy": "BIDIRECTIONAL"}) as cluster:
        update_state(cluster._store, lambda record: replace(record, format=2))
        cluster.restart(1)
        with RawClient(int(cluster.address(1).rpartition(":")[2])) as raw:
            protocols = (("range", encode_subscription(["orders"])),)
            late = raw_groups.Member(raw, "new", protocols=protocols)
            wait_until(lambda: raw_consumers.join(raw, "new", "orders").error_code == ErrorCode.NONE)
            raw_groups.form_group(raw_groups.Member(raw, "old", protocols=protocols), assignments={})

            assert "exactlog cluster upgrade" in raw_consumers.join(raw, "old", "orders").error_message
            assert late.join(version=3).error_code == ErrorCode.INCONSISTENT_GROUP_PROTOCOL

            upgrade_cluster(cluster._store)

            wait_until(lambda: raw_consumers.join(raw, "old", "orders").error_code == ErrorCode.NONE)
            assert late.join(version=3).error_code == ErrorCode.NONE


@pytest.mark.parametrize("key", ["partitions.fixed", "delta.publish.before.ack"])
def test_topic_setting_that_release_0_2_cannot_read_waits_for_the_upgrade(key):
    with Cluster(size=1) as cluster:
        update_state(cluster._store, lambda record: replace(record, format=2))
        cluster.restart(1)
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers})

        def error_of_create(name, config):
            return admin.create_topics([NewTopic(name, 1, config=config)])[name].exception()

        assert error_of_create("old", {"confluent.value.schema.validation": "false"}) is None
        assert "exactlog cluster upgrade" in str(error_of_create("new", {key: "true"}))

        upgrade_cluster(cluster._store)

        wait_until(lambda: error_of_create("new", {key: "true"}) is None)


def test_member_restores_the_fields_that_an_older_release_dropped_from_the_cluster_state():
    with Cluster(size=1) as cluster:
        store = cluster._store
        update_state(store, lambda record: record.with_member(replace(record.members[0], format_max=1)))
        wait_until(lambda: read_state(store).cluster.members[0].format_max == FORMAT_VERSION)


def test_leader_rejects_a_follower_of_link_version_1(monkeypatch):
    with Cluster() as cluster:
        follower = next(node_id for node_id in (1, 2, 3) if node_id != cluster.leader)
        cluster.stop(follower)
        hellos = []

        def old_hello(*fields):
            hellos.append(Hello(*fields[:4]))
            return hellos[-1]

        monkeypatch.setattr("exactlog.cluster.protocol.follower.Hello", old_hello)
        cluster.restart(follower)
        wait_until(lambda: len(hellos) > 4)

        wait_until(lambda: len(read_state(cluster._store).cluster.in_sync) == 2)


@pytest.mark.slow
@pytest.mark.parametrize("is_state_lost", [False, True])
def test_forced_leader_continues_with_its_own_records(is_state_lost):
    with Cluster(config=FAST) as cluster:
        store = cluster._store
        produce(new_producer(cluster.bootstrap_servers), "t", numbered(0, 5))
        cluster.stop(3)
        produce(new_producer(cluster.bootstrap_servers), "t", numbered(5, 10))
        with pytest.raises(ConfigError, match="node 1"):
            force_leader(cluster.data_dir(3), lambda _: store)
        cluster.kill(2)
        cluster.kill(1)
        before = read_state(store).cluster
        if is_state_lost:
            store._stored = None
        record = force_leader(cluster.data_dir(3), lambda _: store)
        assert (record.cluster_id, record.epoch) == (before.cluster_id, before.epoch + 1000)
        with pytest.raises(ConfigError, match="another cluster"):
            cluster.restart(1)
        cluster.restart(3)
        join_cluster(cluster.data_dir(1), store, node_id=1, replaces=False, discards=True)
        cluster.restart(1)
        cluster.wait_in_sync()
        produce(new_producer(cluster.address(3)), "t", [b"new"])
        assert values_of(cluster.address(3), "t") == [*numbered(0, 5), b"new"]


def test_force_leader_rejects_the_directory_of_another_cluster(tmp_path):
    ours, theirs = MemoryStateStore(), MemoryStateStore()
    before = init_cluster(tmp_path / "ours", ours, node_id=1)
    init_cluster(tmp_path / "theirs", theirs, node_id=1)
    with pytest.raises(ConfigError, match="another cluster"):
        force_leader(tmp_path / "theirs", lambda _: ours)
    assert read_state(ours).cluster == before
