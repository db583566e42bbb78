"""A group coordinator that is stopping or cannot write returns NOT_COORDINATOR immediately, so that clients retry."""

import threading

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.testing import Broker, faults
from tests.support.raw_client import RawClient
from tests.support.raw_groups import Member, commit, describe, fetch_offset, form_group
from tests.support.waiting import wait_until
from tests.support.watching import wait_published

AWAY = ErrorCode.NOT_COORDINATOR


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path) as broker:
        yield broker


@pytest.fixture
def clients(broker):
    with RawClient(broker.port) as first, RawClient(broker.port) as second:
        yield first, second


def resign(broker):
    async def work():
        broker._node.services.groups.resign()

    broker._call(work)


def test_resigned_coordinator_returns_not_coordinator(broker, clients):
    """aiokafka #1135, #1151: the coordinator was not looked up again. An unavailable one must not stay silent."""
    raw, other = clients
    topic = raw.create_topic()
    member = Member(raw, "readers")
    form_group(member)
    resign(broker)
    assert member.heartbeat() is AWAY
    assert member.commit(topic, 1) is AWAY
    assert member.sync().error_code == AWAY
    assert member.leave() is AWAY
    assert member.join().error_code == AWAY
    assert fetch_offset(other, "readers", topic).error_code == AWAY
    assert describe(other, "readers").error_code == AWAY


@pytest.mark.parametrize("ends", ["resign", "stop"])
def test_waiting_join_gets_not_coordinator_when_the_coordinator_stops(broker, clients, ends):
    """librdkafka #5511, #3013, #3348, #4420: calls hung while the coordinator was unavailable."""
    raw, other = clients
    first, second = Member(raw, "readers"), Member(other, "readers")
    form_group(first)
    second.ask_to_join()
    wait_until(lambda: describe(first.raw, "readers").group_state == "PreparingRebalance")
    going = threading.Thread(target=(lambda: resign(broker)) if ends == "resign" else broker.stop)
    going.start()
    assert second.receive_join().error_code == AWAY
    going.join()


def test_offset_commit_fails_on_a_full_disk_and_the_group_continues(tmp_path):
    with Broker(tmp_path) as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic()
        member = Member(raw, "readers")
        form_group(member)
        assert member.commit(topic, 1) is ErrorCode.NONE
        wait_published(broker)  # otherwise the fault may hit the background publication of its version
        with faults.armed("storage.round.before_write", OSError(28, "No space left on device")):
            assert member.commit(topic, 2) is AWAY
        assert fetch_offset(raw, "readers", topic).committed_offset == 1
        assert member.heartbeat() is ErrorCode.NONE, "the member is in the last generation that was stored"
        assert member.commit(topic, 3) is ErrorCode.NONE
        assert fetch_offset(raw, "readers", topic).committed_offset == 3


def test_first_response_after_a_restart_has_all_topics_and_groups(tmp_path):
    """librdkafka #4438 (1.8 to 2.3): records were lost when a topic was missing from one Metadata response."""
    with Broker(tmp_path) as broker:
        with RawClient(broker.port) as raw:
            topics = [raw.create_topic(partitions=3) for _ in range(5)]
            assert commit(raw, "readers", topics[0], 7) is ErrorCode.NONE
        broker.kill()
        broker.restart()
        with RawClient(broker.port) as raw:
            told = {topic.name: topic for topic in raw.ask(MetadataRequest(topics=None), 12).topics}
            for topic in topics:
                assert [part.error_code for part in told[topic.name].partitions] == [ErrorCode.NONE] * 3
            assert fetch_offset(raw, "readers", topics[0]).committed_offset == 7
