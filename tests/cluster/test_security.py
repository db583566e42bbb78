"""Listeners, users and ACLs on followers."""

import threading
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer
from msgspec.structs import replace

from exactlog.cluster.serving import follower_front
from exactlog.cluster.serving.follower_node import FollowerNode
from exactlog.cluster.settings import check_cluster_config
from exactlog.core.cluster.link_format import Forward
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError
from exactlog.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.security.acls import AclFilter
from exactlog.node.config import load_config
from exactlog.testing import Cluster, Security
from tests.cluster.support import FAST, new_producer, numbered, produce
from tests.cluster.test_follower_fetch import RACKS, RackConsumer, a_follower
from tests.security.support import PASSWORD, USERS, SecureClient, acl, logged_in
from tests.security.test_http import Https
from tests.support.raw_client import ConnectionClosed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

CONFIG = {**FAST, "connection.failed.authentication.delay.ms": 0}
FETCH = FetchRequest(topics=(FetchTopic(topic="orders", partitions=(FetchPartition(partition_max_bytes=1000),)),))
CLOSED = (ConnectionClosed, OSError)


@pytest.fixture
def cluster():
    with Cluster(config=CONFIG, member_config=RACKS, http=True, security=Security(USERS, acls=True)) as running:
        produce(Producer(running.client_config()), "orders", numbered(0, 3))
        yield running


def port_of(cluster, node_id):
    return int(cluster.address(node_id).rpartition(":")[2])


def client(cluster, node_id, user, password=None):
    return logged_in(port_of(cluster, node_id), user, password, context=cluster.security.ssl_context())


def https(cluster, node_id, user, password=None):
    return Https(SimpleNamespace(http_url=cluster.http_url(node_id), security=cluster.security), user, password)


def fetch_error(connected):
    return connected.ask(FETCH, 12).responses[0].partitions[0].error_code


def create_error(connected, name):
    request = CreateTopicsRequest(topics=(CreatableTopic(name=name, num_partitions=1, replication_factor=1),))
    return connected.ask(request, 5).topics[0].error_code


@pytest.mark.quick
def test_follower_authorizes_its_reads_and_forwards_as_the_client(cluster):
    follower = a_follower(cluster)
    web = https(cluster, follower, "alice")
    with client(cluster, follower, "admin") as admin, client(cluster, follower, "alice") as alice:
        wait_until(lambda: fetch_error(admin) == ErrorCode.NONE)
        assert fetch_error(alice) == create_error(alice, "hers") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert alice.metadata().topics == ()
        assert alice.try_acls(acl("alice", "ALL", "TOPIC")) == [ErrorCode.CLUSTER_AUTHORIZATION_FAILED]
        assert [web.read("orders").status, web.get("/cluster").status, web.get("/metrics").status] == [403] * 3
        assert web.get("cluster").json["members"] == []
        assert https(cluster, follower, "alice", "wrong").read("orders").status == 401
        admin.add_acls(
            acl("alice", "READ", "TOPIC", "orders"), acl("alice", "CREATE", "TOPIC", "hers", host="127.0.0.1")
        )
        assert create_error(alice, "hers") == ErrorCode.NONE
        wait_until(lambda: fetch_error(alice) == ErrorCode.NONE)
        assert web.values("orders", "min_version=1&wait=60&limit=1") == ["0"]
        assert web.append("orders", "x").headers["location"].startswith(f"{cluster.http_url(cluster.leader)}/api/")
        admin.delete_acls(AclFilter())
        wait_until(lambda: fetch_error(alice) == ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        assert web.read("orders").status == 403
    with SecureClient(port_of(cluster, follower), cluster.security.ssl_context()) as anonymous, pytest.raises(CLOSED):
        anonymous.metadata()


def test_users_and_acls_hold_after_a_failover_and_on_a_member_that_got_a_copy(cluster):
    old = cluster.leader
    with client(cluster, a_follower(cluster), "admin") as admin:
        admin.add_users("carol")
        admin.delete_user("bob")
        admin.add_acls(acl("carol", "READ", "TOPIC", "orders"), acl("alice", "READ", "GROUP"))
        admin.add_acls(acl("alice", "READ", "TOPIC", "orders"))
    cluster.wipe(old)
    assert cluster.leader != old
    cluster.restart(old)
    cluster.wait_in_sync()
    for node_id in (1, 2, 3):
        with client(cluster, node_id, "carol") as carol:
            wait_until(lambda: fetch_error(carol) == ErrorCode.NONE)
            assert create_error(carol, "hers") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        with SecureClient(port_of(cluster, node_id), cluster.security.ssl_context()) as bob:
            assert bob.try_login("bob", USERS["bob"]).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
    reader = RackConsumer(cluster, f"rack-{old}", "alice")
    try:
        reader.poll_until(lambda: len(reader.values) >= 3 and reader.source == old)
    finally:
        reader.consumer.close()
    assert reader.values == numbered(0, 3)


def test_member_that_is_cut_off_neither_accepts_nor_rejects_a_password(cluster):
    follower = a_follower(cluster)
    cluster.isolate(follower)
    wait_until(lambda: https(cluster, follower, None).get("/readyz").status == 503)
    with pytest.raises(CLOSED), client(cluster, follower, "admin"):
        pass
    assert https(cluster, follower, "newcomer").read("orders").problem == (503, "unavailable")
    assert https(cluster, follower, None).get("/metrics").status == 401
    assert https(cluster, follower, "admin").get("/metrics").status == 200


@pytest.mark.parametrize("is_added_again", [False, True])
def test_leader_rejects_a_deleted_user_that_a_follower_still_knows(cluster, monkeypatch, is_added_again):
    monkeypatch.setattr(FollowerNode, "_read_catalog", lambda _: [])
    with client(cluster, a_follower(cluster), "bob") as bob, client(cluster, cluster.leader, "admin") as admin:
        admin.add_acls(acl("bob", "CREATE", "TOPIC"))
        assert create_error(bob, "before") == ErrorCode.NONE
        admin.delete_user("bob")
        if is_added_again:
            admin.add_users("bob")
        with pytest.raises(CLOSED):
            create_error(bob, "after")
        assert {topic.name for topic in admin.metadata().topics} == {"orders", "before"}


def test_leader_serves_a_follower_that_sends_no_account_ids(cluster, monkeypatch):
    monkeypatch.setattr(follower_front, "Forward", lambda *fields: Forward(*fields[:4]))
    with client(cluster, cluster.leader, "admin") as admin:
        admin.add_users("carol")
        admin.add_acls(acl("carol", "CREATE", "TOPIC"), acl("*", "READ", "TOPIC"))
    follower = a_follower(cluster)
    with client(cluster, follower, "alice") as alice:
        wait_until(lambda: fetch_error(alice) == ErrorCode.NONE)
    with client(cluster, follower, "carol", PASSWORD) as carol:
        assert create_error(carol, "forwarded") == ErrorCode.NONE


@pytest.mark.quick
def test_follower_closes_connections_of_a_user_that_was_replaced_between_two_catalog_reads(cluster, monkeypatch):
    follower, may_read, read = a_follower(cluster), threading.Event(), FollowerNode._read_catalog
    with (
        client(cluster, follower, "bob") as old,
        client(cluster, follower, "alice") as alice,
        client(cluster, cluster.leader, "admin") as admin,
    ):
        monkeypatch.setattr(FollowerNode, "_read_catalog", lambda node: may_read.wait() and read(node))
        try:
            admin.delete_user("bob")
            admin.add_users("alice", "bob")
            admin.add_acls(acl("*", "READ", "TOPIC"))
        finally:
            may_read.set()
        wait_until(lambda: fetch_error(alice) == ErrorCode.NONE)
        with client(cluster, follower, "bob", PASSWORD) as new:
            assert old.is_closed()
            assert fetch_error(new) == fetch_error(alice) == ErrorCode.NONE
            assert new.metadata().error_code == alice.metadata().error_code == ErrorCode.NONE


def test_metadata_has_the_addresses_of_the_listener_that_the_client_used(caplog):
    security = Security(protocol="SSL")
    config = {**CONFIG, "listeners": "PLAINTEXT://:0,SSL://:0", "advertised.listeners": "SSL://localhost:0"}
    with Cluster(config=config, security=security) as cluster:
        assert "NO AUTHENTICATION on cluster.listen" in caplog.text
        secure = {each.node_id: each.listeners["SSL"] for each in cluster._cluster().members}
        plain = {node_id: cluster.address(node_id) for node_id in secure}
        old = cluster.leader
        cluster.handover(a_follower(cluster))
        cluster.wait_in_sync()
        for addresses, context in ((plain, None), (secure, security.ssl_context("admin"))):
            for address in addresses.values():
                with SecureClient(int(address.rpartition(":")[2]), context) as connected:
                    assert {
                        each.node_id: f"{each.host}:{each.port}" for each in connected.metadata().brokers
                    } == addresses
                    found = connected.ask(FindCoordinatorRequest(key="g"), 3)
                    assert f"{found.host}:{found.port}" == addresses[cluster.leader]
        assert all(address.startswith("localhost:") for address in secure.values())
        produce(new_producer(secure[old], **security.client_config()), "orders", [b"x"])


def test_listener_on_every_address_must_be_advertised(tmp_path):
    config = replace(load_config(), data_dir=tmp_path, listeners=("PLAINTEXT://127.0.0.1:0", "SASL_PLAINTEXT://[::]:0"))
    with pytest.raises(ConfigError, match=r"advertised\.listeners"):
        check_cluster_config(config)


def test_deposed_leader_reports_an_unknown_outcome_over_https():
    with Cluster(config={"cluster.timeout.ms": 3000}, http=True, security=Security(USERS)) as cluster:
        node_id = cluster.leader
        leader = https(cluster, node_id, "admin")
        assert leader.post("topics", {"name": "orders"}).status == leader.append("orders", "first").status == 201
        cluster.isolate(node_id)
        reply = leader.append("orders", "in doubt")
        assert (reply.problem, reply.json["retryable"]) == ((504, "outcome-unknown"), False)


def test_follower_forwards_for_a_token_without_a_stored_user_also_after_a_failover():
    security = Security(USERS, protocol="SASL_PLAINTEXT", token_lifetime_s=600)
    with Cluster(config=CONFIG, security=security) as cluster:
        leader = cluster.leader
        first, second = {1, 2, 3} - {leader}
        with SecureClient(port_of(cluster, first)) as one, SecureClient(port_of(cluster, second)) as other:
            for name, each in (("one", one), ("other", other)):
                assert each.try_token(security.token("service")).error_code == create_error(each, name) == 0
            cluster.kill(leader)
            produce(Producer(cluster.client_config()), "one", numbered(0, 3))

            for each in (one, other):
                assert each.try_token(security.token("service")).error_code == 0
                assert {"one", "other"} <= {topic.name for topic in each.metadata().topics}


def test_reassignment_through_a_follower_accepts_only_the_current_replicas(cluster):
    with client(cluster, a_follower(cluster), "admin") as admin:
        replicas = admin.metadata().topics[0].partitions[0].replica_nodes
        wanted = tuple(ReassignablePartition(replicas=each) for each in (replicas, replicas[::-1], replicas[:2]))
        request = AlterPartitionReassignmentsRequest(
            topics=(ReassignableTopic(name="orders", partitions=wanted),), allow_replication_factor_change=False
        )
        errors = [each.error_code for each in admin.ask(request, 1).responses[0].partitions]

    assert errors == [ErrorCode.NONE, ErrorCode.INVALID_REPLICA_ASSIGNMENT, ErrorCode.INVALID_REPLICATION_FACTOR]
