"""A follower's Kafka connections survive its takeover."""

import pytest

from exactlog.cluster.protocol.link import LinkError
from exactlog.cluster.protocol.member import Member
from exactlog.cluster.serving.follower_node import FollowerNode
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.testing import Cluster, Security
from tests.cluster.support import FAST, new_producer, produce
from tests.cluster.test_security import CLOSED, client, create_error, fetch_error, port_of
from tests.security.support import USERS, SecureClient, acl
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until

FIND_COORDINATOR = FindCoordinatorRequest(key="g")


def test_connection_to_a_follower_works_after_it_replaces_a_killed_leader():
    with Cluster(size=2, config={**FAST, "cluster.min.in.sync": 1}) as cluster, RawClient(port_of(cluster, 2)) as raw:
        assert raw.ask(FIND_COORDINATOR, 3).node_id == 1
        cluster.kill(1)
        assert cluster.leader == 2
        assert raw.ask(FIND_COORDINATOR, 3).node_id == 2
        assert create_error(raw, "orders") == ErrorCode.NONE
        ports = {broker.node_id: broker.port for broker in raw.ask(MetadataRequest(topics=None), 9).brokers}
        assert ports == {1: port_of(cluster, 1), 2: port_of(cluster, 2)}


def test_requests_in_flight_get_responses_at_a_takeover_and_the_old_leader_closes(monkeypatch):
    open_link = Member.open_link

    def open_link_except_to_1(member, other):
        if other.node_id == 1:
            raise LinkError("unreachable")
        return open_link(member, other)

    at_the_end = FetchTopic(topic="orders", partitions=(FetchPartition(fetch_offset=1, partition_max_bytes=1000),))
    with (
        Cluster(size=2, config={**FAST, "cluster.timeout.ms": 10_000}) as cluster,
        RawClient(port_of(cluster, 1)) as old,
        RawClient(port_of(cluster, 2)) as raw,
    ):
        produce(new_producer(cluster.address(1)), "orders", [b"x"])
        request = FetchRequest(topics=(at_the_end,))
        wait_until(lambda: raw.ask(request, 12).responses[0].partitions[0].error_code == ErrorCode.NONE)
        monkeypatch.setattr(Member, "open_link", open_link_except_to_1)
        raw.send_all(
            (ApiVersionsRequest(), 0),
            (FetchRequest(topics=(at_the_end,), min_bytes=1, max_wait_ms=600_000), 12),
            (MetadataRequest(topics=None), 9),
            (FIND_COORDINATOR, 3),
        )
        raw.receive()  # so the follower has read the other requests too
        cluster.handover(2)
        assert raw.receive().responses[0].partitions[0].error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
        assert raw.receive().controller_id == 2
        assert raw.receive().node_id == 2
        assert fetch_error(raw) == ErrorCode.NONE
        assert old.is_closed()


def test_logins_survive_a_takeover_unless_the_user_was_deleted(monkeypatch):
    with Cluster(size=2, config=FAST, security=Security(USERS, acls=True)) as cluster:
        monkeypatch.setattr(FollowerNode, "_read_catalog", lambda _: [])  # the follower misses the changes below
        with (
            client(cluster, 2, "alice") as alice,
            client(cluster, 2, "bob") as bob,
            SecureClient(port_of(cluster, 2), cluster.security.ssl_context()) as admin,
        ):
            assert admin.ask(ApiVersionsRequest(), 0).error_code == ErrorCode.NONE
            with client(cluster, 1, "admin") as earlier:
                earlier.add_acls(acl("alice", "CREATE", "TOPIC", "orders"))
                earlier.delete_user("bob")
            cluster.handover(2)
            with pytest.raises(CLOSED):
                bob.metadata()
            assert create_error(alice, "orders") == ErrorCode.NONE
            assert create_error(alice, "other") == ErrorCode.TOPIC_AUTHORIZATION_FAILED
            assert admin.try_login("admin", USERS["admin"]).error_code == ErrorCode.NONE
            admin.delete_user("alice")
            assert alice.is_closed()
