"""Three real processes and a real etcd, under signals and network partitions, with librdkafka's transactions."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import time
import uuid

import pytest
from msgspec.structs import replace

from demo.cluster_failover import TOPICS, Transfers, read_numbers
from demo.ports import reserve_ports
from demo.served_broker import EXACTLOG
from demo.served_cluster import HANDOVER, NODE_IDS, ServedCluster
from exactlog.cluster.protocol.state_store import EtcdStateStore
from exactlog.core.cluster.cluster_state_format import ClusterState
from exactlog.core.cluster.replication_log_format import HEADER_BYTES, decode_log_header, scan_entries
from tests.cluster.support import assert_identical_and_clean
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("etcd")]


@contextlib.contextmanager
def under_load(tmp_path, etcd, **options):
    """Yield a cluster and its load. Afterwards, check that every transaction is stored once, on all members."""
    with ServedCluster(tmp_path, etcd.url, name=uuid.uuid4().hex, **options) as cluster:
        with Transfers(cluster.bootstrap_servers) as transfers:
            transfers.wait_for(10)
            yield cluster, transfers
            cluster.wait_in_sync()
        for topic in TOPICS:
            assert read_numbers(cluster.bootstrap_servers, topic) == list(range(len(transfers.commit_times)))
        cluster.stop()
        assert_identical_and_clean(list(cluster.directories.values()))


def move_leader(cluster, node_id):
    assert cluster.wait_in_sync() != node_id
    cluster.hand_over(node_id)
    assert cluster.leader == node_id


def last_entry(directory):
    content = max(directory.glob("cluster/log/*.entries")).read_bytes()
    header = decode_log_header(content)
    found = scan_entries(content, salt=header.salt, sequence=header.first_sequence, position=HEADER_BYTES)
    return header.first_sequence - 1 + len(list(found))


def has_unreplicated_entry(cluster, leader):
    own = last_entry(cluster.directories[leader])
    return all(last_entry(cluster.directories[each]) < own for each in NODE_IDS if each != leader)


def test_etcd_store_writes_only_at_the_expected_revision(etcd):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        store = EtcdStateStore(f"http://127.0.0.1:{silent.getsockname()[1]},{etcd.url}", "contract", timeout_s=2)
        assert store.read() is None
    record = ClusterState(cluster_id="c", history="h", epoch=1, leader=None, in_sync=("a",), members=())
    first = store.compare_and_set(0, record)
    assert store.compare_and_set(0, replace(record, epoch=3)) is None
    assert store.read() == first
    second = store.compare_and_set(first.revision, replace(record, epoch=2))
    assert store.compare_and_set(first.revision, record) is None
    assert store.read() == second


def test_transactions_are_exactly_once_through_kills_and_a_lost_disk(tmp_path, etcd):
    with under_load(tmp_path, etcd) as (cluster, transfers):
        for step in range(4):
            leader = cluster.wait_in_sync()
            victim = leader if step != 1 else min(set(NODE_IDS) - {leader})
            cluster.members[victim].kill()
            transfers.wait_for(10)
            wait_until(lambda victim=victim: victim not in cluster.in_sync)
            if step == 2:
                shutil.rmtree(cluster.directories[victim])
                cluster.register("join", victim, "--replace")
            cluster.members[victim].start()


def test_transactions_are_exactly_once_when_all_members_are_killed(tmp_path, etcd):
    with under_load(tmp_path, etcd) as (cluster, transfers):
        for member in cluster.members.values():
            os.kill(member.ready["pid"], signal.SIGKILL)
        for member in cluster.members.values():
            member.kill()
            member.start()
        transfers.wait_for(10)


def test_transactions_are_exactly_once_through_handovers_and_a_rolling_restart(tmp_path, etcd):
    settings = {node_id: {HANDOVER: "true"} for node_id in NODE_IDS}
    with under_load(tmp_path, etcd, settings=settings) as (cluster, transfers):
        for node_id in reversed(NODE_IDS):
            if cluster.leader == node_id:  # The previous shutdown chose it, so a request would have nothing to do.
                move_leader(cluster, node_id % len(NODE_IDS) + 1)
            move_leader(cluster, node_id)
            transfers.wait_for(10)
            cluster.members[node_id].stop()
            wait_until(lambda node_id=node_id: node_id not in cluster.in_sync)
            transfers.wait_for(10)
            cluster.start_with(node_id, {HANDOVER: "false"})
            cluster.wait_in_sync()


def test_frozen_leader_is_replaced_and_follows_when_it_resumes(tmp_path, etcd):
    with under_load(tmp_path, etcd) as (cluster, transfers):
        old = cluster.wait_in_sync()
        os.kill(cluster.members[old].ready["pid"], signal.SIGSTOP)
        wait_until(lambda: cluster.leader != old)
        transfers.wait_for(10)
        os.kill(cluster.members[old].ready["pid"], signal.SIGCONT)
        transfers.wait_for(10)


@pytest.mark.parametrize("cut", ["followers", "followers and etcd", "followers, then killed"])
def test_leader_cut_off_by_the_network_is_replaced(tmp_path, etcd, cut):
    ports = dict(zip(NODE_IDS, reserve_ports(3), strict=True))
    with contextlib.ExitStack() as stack:
        links = {node_id: stack.enter_context(TcpProxy(port)) for node_id, port in ports.items()}
        to_etcd = {node_id: stack.enter_context(TcpProxy(etcd.port)) for node_id in NODE_IDS}
        settings = {
            node_id: {
                "cluster.listen": f"127.0.0.1:{ports[node_id]}",
                "cluster.advertised": links[node_id].address,
                "cluster.etcd": f"http://{to_etcd[node_id].address}",
            }
            for node_id in NODE_IDS
        }
        with under_load(tmp_path, etcd, settings=settings) as (cluster, transfers):
            old = cluster.wait_in_sync()
            proxies = [links[old], to_etcd[old]] if "etcd" in cut else [links[old]]
            for proxy in proxies:
                proxy.cut()
            if "killed" in cut:
                # If the cut lost only the acknowledgements of an entry, the leader writes no further one.
                wait_until(lambda: has_unreplicated_entry(cluster, old) or cluster.leader != old)
                cluster.members[old].kill()
            wait_until(lambda: cluster.leader != old)
            transfers.wait_for(10)
            for proxy in proxies:
                proxy.heal()
            if "killed" in cut:
                cluster.members[old].start()
            transfers.wait_for(10)


def test_cluster_serves_without_etcd_and_fails_over_once_it_is_back(tmp_path, etcd):
    with under_load(tmp_path, etcd) as (cluster, transfers):
        old = cluster.wait_in_sync()
        etcd.kill()
        try:
            time.sleep(2)  # the outage lasts longer than the takeover timeout
            transfers.wait_for(10)
            cluster.members[old].kill()
        finally:
            etcd.start()
        transfers.wait_for(10)
        cluster.members[old].start()


def test_status_names_the_leader_and_the_members(tmp_path, etcd):
    with ServedCluster(tmp_path, etcd.url, name="status") as cluster:
        command = [EXACTLOG, "cluster", "status", "--etcd", etcd.url, "--name", "status", "--json"]
        status = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
        assert (status["leader"], status["in_sync"]) == (cluster.leader, [1, 2, 3])
        assert ",".join(member["bootstrap_servers"] for member in status["members"]) == cluster.bootstrap_servers
