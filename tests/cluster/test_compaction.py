"""The leader compacts and expires versions for the whole cluster, and a failover may interrupt it."""

import threading
from random import Random

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from msgspec.structs import replace

from exactlog.broker import maintenance
from exactlog.cluster.admin import update_state, upgrade_cluster
from exactlog.cluster.protocol.leader import Leader
from exactlog.cluster.serving.membership import MemberView
from exactlog.core.cluster.replication_log_format import Put, Write
from exactlog.node import node
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.storage.fault_points import COMPACTION_AFTER_WRITE, find
from exactlog.storage.maintenance.segment_rewriter import WRITE_BYTES
from exactlog.testing import Cluster
from tests.cluster.support import FAST, WAIT_S, new_producer, stop_and_compare, values_of
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NAME = "topic=state-part=0"
SETTINGS = {**FAST, "log.cleaner.backoff.ms": 50, "file.delete.delay.ms": 0}


def create_topic(cluster, **config):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
    config = {"cleanup.policy": "compact", **{name.replace("_", "."): str(value) for name, value in config.items()}}
    admin.create_topics([NewTopic("state", 1, config=config)])["state"].result(WAIT_S)


def write(producer, values):
    """Write each value under its position as the key."""
    errors = []
    for key, value in enumerate(values):
        producer.produce("state", value, b"%d" % key, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(WAIT_S) == 0
    assert errors == [None] * len(values)


def wait_until_compacted(cluster, count):
    def is_done():
        directory = cluster.data_dir(cluster.leader) / NAME
        segments = {segment.name for segment in open_table(directory).snapshot().segments}
        is_swept = segments == {path.name for path in directory.glob("*.log")}
        return is_swept and all(".g" in name for name in segments) and open_table(directory).count_records() == count

    wait_until(is_done)


@pytest.mark.sample(1)
@pytest.mark.quick
@pytest.mark.parametrize("point", ["after_write", "before_publish", "after_publish"])
def test_failover_during_compaction_keeps_every_key_and_identical_members(point):
    with Cluster(config=SETTINGS) as cluster:
        create_topic(cluster, max_compaction_lag_ms=100)
        producer, old = new_producer(cluster.bootstrap_servers), cluster.leader
        has_arrived = threading.Event()
        fault_point = find(f"storage.compaction.{point}")
        fault_point.arm(lambda: (cluster.isolate(old), has_arrived.set()))
        try:
            while not has_arrived.is_set():
                write(producer, [b"old"] * 5)
        finally:
            fault_point.disarm()
        cluster.kill(old)
        cluster.heal()
        values = [b"new-%d" % key for key in range(4)]
        write(producer, values)
        cluster.restart(old)

        wait_until_compacted(cluster, 5)

        assert values_of(cluster.bootstrap_servers, "state") == [b"old", *values]
        stop_and_compare(cluster)


def test_large_segment_is_replicated_in_bounded_entries(monkeypatch):
    sizes, commit = [], Leader.commit

    def measure_and_commit(leader, changes):
        sizes.append(sum(len(each.content) for each in changes if isinstance(each, Write | Put) and ".g" in each.path))
        commit(leader, changes)

    monkeypatch.setattr(Leader, "commit", measure_and_commit)
    with Cluster(config=SETTINGS) as cluster:
        create_topic(cluster, max_compaction_lag_ms=1_000)
        values = [Random(key).randbytes(50_000) for key in range(100)]
        producer = new_producer(cluster.bootstrap_servers)
        write(producer, values)
        write(producer, values[:1])

        wait_until_compacted(cluster, 100)

        assert sum(sizes) > 5_000_000
        assert max(sizes) <= WRITE_BYTES
        stop_and_compare(cluster)


def test_compaction_waits_while_a_disk_is_below_the_reserve(monkeypatch):
    with Cluster(config=SETTINGS) as cluster:
        create_topic(cluster, max_compaction_lag_ms=1_000)
        producer = new_producer(cluster.bootstrap_servers)
        with monkeypatch.context() as patch:
            has_arrived, is_short = threading.Event(), threading.Event()
            patch.setattr(COMPACTION_AFTER_WRITE, "reach", lambda: (has_arrived.set(), is_short.wait(WAIT_S)))
            while not has_arrived.is_set():
                write(producer, [b"value"])
            directory = cluster.data_dir(cluster.leader) / NAME
            wait_until(lambda: list(directory.glob("*.g1.*")))
            patch.setattr(MemberView, "disk_shortage", "the disk is nearly full")
            is_short.set()
            wait_until(lambda: not list(directory.glob("*.g1.*")))
            assert not any(commit.is_rewriting for commit in open_table(directory).versions())
        wait_until_compacted(cluster, 1)


@pytest.mark.quick
def test_tables_keep_format_1_until_the_cluster_is_upgraded(monkeypatch):
    monkeypatch.setattr(maintenance, "PACK_VERSIONS", 1)
    with Cluster(size=1, config={**SETTINGS, "retention.check.interval.ms": 20}) as cluster:
        update_state(cluster._store, lambda record: replace(record, format=1))
        cluster.restart(1)
        create_topic(cluster, max_compaction_lag_ms=1, segment_ms=1)
        producer, directory = new_producer(cluster.bootstrap_servers), cluster.data_dir(1) / NAME

        def is_partly_compacted():
            write(producer, [b"value"])
            return sum(commit.is_rewriting for commit in open_table(directory).versions()) > 1

        wait_until(is_partly_compacted)
        assert open_table(directory).metadata.format_version == 1

        upgrade_cluster(cluster._store)

        wait_until_compacted(cluster, 1)
        assert open_table(directory).metadata.format_version == 2


def test_versions_expire_on_every_member(monkeypatch):
    settings = node.NodeSettings
    monkeypatch.setattr(node, "NodeSettings", lambda **values: replace(settings(**values), pack_versions=5))
    history = {"delta.versions.keep": 2, "delta.checkpoint.interval": 2, "delta.checkpoint.min.interval.ms": 0}
    with Cluster(config={**SETTINGS, **history, "retention.check.interval.ms": 100}) as cluster:
        create_topic(cluster, max_compaction_lag_ms=100)
        producer = new_producer(cluster.bootstrap_servers)

        def has_expired():
            write(producer, [b"value"])
            return open_table(cluster.data_dir(cluster.leader) / NAME).oldest_version >= 10

        wait_until(has_expired)
        cluster.restart(cluster.leader)
        write(producer, [b"last"])
        wait_until_compacted(cluster, 1)

        assert values_of(cluster.bootstrap_servers, "state") == [b"last"]
        stop_and_compare(cluster)
