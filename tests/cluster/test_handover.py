"""A handover waits for nothing that can wait, and goes to the chosen member or says why not."""

import asyncio

import pytest
from msgspec.structs import replace

from exactlog.cluster.admin import hand_over as request_handover
from exactlog.cluster.admin import read_state, update_state
from exactlog.cluster.protocol.etcd_access import EtcdAccess
from exactlog.cluster.protocol.leader import Leader
from exactlog.cluster.serving import leader_node
from exactlog.cluster.serving.leader_node import LeaderNode
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from exactlog.errors import UnavailableError
from exactlog.storage.fs.background import BackgroundWork
from exactlog.testing import Cluster
from tests.cluster.support import new_producer, numbered, produce, values_of
from tests.cluster.test_operation import NO_FAILOVER
from tests.cluster.test_security import port_of
from tests.support.held_timers import hold_publications
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until


def while_the_broker_stops(monkeypatch, action):
    """Call `action` on another thread in the next handover, after the successor has been chosen."""
    hand_over = LeaderNode.hand_over

    async def act_and_hand_over(node, resign):
        monkeypatch.setattr(LeaderNode, "hand_over", hand_over)
        await asyncio.to_thread(action)
        await hand_over(node, resign)

    monkeypatch.setattr(LeaderNode, "hand_over", act_and_hand_over)


def test_handover_waits_for_no_version_checkpoint_or_long_poll(monkeypatch):
    at_the_end = FetchTopic(topic="t", partitions=(FetchPartition(fetch_offset=5, partition_max_bytes=1000),))
    long_poll = FetchRequest(topics=(at_the_end,), min_bytes=1, max_wait_ms=600_000)
    with Cluster(size=2, config=NO_FAILOVER) as cluster, RawClient(port_of(cluster, 1)) as raw:
        with monkeypatch.context() as patch:
            patch.setattr(leader_node, "_PREPARE_S_MAX", 0.05)
            hold_publications(patch)
            patch.setattr(BackgroundWork, "wait", lambda _: asyncio.Event().wait())
            produce(new_producer(cluster.address(1)), "t", numbered(0, 5))
            raw.send_all((ApiVersionsRequest(), 0), (long_poll, 12))
            raw.receive()

            cluster.handover(2)

        assert raw.receive().responses[0].partitions[0].high_watermark == 5
        assert values_of(cluster.address(2), "t") == numbered(0, 5)


def test_chosen_member_takes_over_although_it_is_late_and_etcd_fails_once(monkeypatch):
    ready, write, failed = Leader.ready_successors, EtcdAccess.write, []

    def ready_except_3(leader):
        return [each for each in ready(leader) if leader.node_id(each) != 3]

    def fail_first_announcement(etcd, revision, state):
        if state.leader is None and not failed:
            failed.append(state)
            return None
        return write(etcd, revision, state)

    with Cluster(config=NO_FAILOVER) as cluster:
        monkeypatch.setattr(EtcdAccess, "write", fail_first_announcement)
        while_the_broker_stops(monkeypatch, lambda: monkeypatch.setattr(Leader, "ready_successors", ready_except_3))

        cluster.handover(3)

        assert (cluster.leader, len(failed)) == (3, 1)


def test_log_names_the_directory_of_a_chosen_member_that_was_replaced(caplog):
    with Cluster(config=NO_FAILOVER) as cluster:
        lost = read_state(cluster._store).cluster.members[2]
        cluster.kill(3)

        def choose_and_replace(state):
            return replace(state, successor=lost.directory_id).with_member(replace(lost, directory_id="new"))

        update_state(cluster._store, choose_and_replace)

        wait_until(lambda: f"node unknown (former directory {lost.directory_id})" in caplog.text)
        assert "node None" not in caplog.text


@pytest.mark.slow
def test_command_and_log_say_why_another_member_took_over(monkeypatch, caplog):
    with Cluster(config=NO_FAILOVER) as cluster:

        def lose_the_chosen_member():
            cluster.kill(3)
            wait_until(lambda: cluster.in_sync == [1, 2])

        while_the_broker_stops(monkeypatch, lose_the_chosen_member)

        with pytest.raises(UnavailableError, match=r"does not respond.*node 2 takes over instead"):
            cluster.handover(3)

        assert cluster.leader == 2
        assert "cannot hand over to node 3, because it does not respond" in caplog.text


@pytest.mark.slow
def test_handover_to_a_stopped_member_of_the_set_says_so_after_the_leader_has_resigned(caplog):
    with Cluster(size=2) as cluster:
        follower = 3 - cluster.leader
        cluster.kill(follower)
        wait_until(lambda: "must leave 2 members" in caplog.text)

        with pytest.raises(UnavailableError, match="it does not respond"):
            request_handover(cluster._store, follower, timeout_s=0)
