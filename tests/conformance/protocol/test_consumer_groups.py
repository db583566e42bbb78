"""The consumer protocol (KIP-848) on a running broker: regexes, authorization, restarts and failovers."""

import threading

import pytest
from confluent_kafka import Consumer

from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.linear_pattern import LinearPattern
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from exactlog.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from exactlog.testing import Broker, Cluster
from tests.cluster.support import FAST
from tests.http.support import Http
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_consumers import assigned_topics, beat, describe, join
from tests.support.waiting import wait_until


def commit(raw, topic, epoch):
    offsets = (OffsetCommitRequestTopic(name=topic, partitions=(OffsetCommitRequestPartition(committed_offset=7),)),)
    request = OffsetCommitRequest(group_id="g", member_id="a", generation_id_or_member_epoch=epoch, topics=offsets)
    return raw.ask(request, 9).topics[0].partitions[0].error_code


def fetch(raw, epoch):
    group = OffsetFetchRequestGroup(group_id="g", member_id="a", member_epoch=epoch, topics=None)
    (found,) = raw.ask(OffsetFetchRequest(groups=(group,)), 9).groups
    return found.error_code, [part.committed_offset for topic in found.topics for part in topic.partitions]


def beat_until_assigned(raw, group_id, topics):
    def is_assigned():
        assert beat(raw, group_id, describe(raw, group_id).members[0].member_epoch, topic_partitions=()).error_code == 0
        return assigned_topics(raw, group_id) == topics

    wait_until(is_assigned)


def test_operator_removes_members_by_instance_id_or_member_id(raw, topic):
    group = topic.name
    for member_id, instance_id in [("a", "host-a"), ("b", None), ("c", None)]:
        assert join(raw, group, topic.name, member_id=member_id, instance_id=instance_id).error_code == 0

    def remove(*members):
        named = tuple(MemberIdentity(member_id=member, group_instance_id=instance) for member, instance in members)
        return [each.error_code for each in raw.ask(LeaveGroupRequest(group_id=group, members=named), 5).members]

    errors = remove(("b", "host-a"), ("", "host-z"), ("z", None), ("c", None))
    assert errors == [ErrorCode.FENCED_INSTANCE_ID, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.UNKNOWN_MEMBER_ID, 0]
    assert [member.member_id for member in describe(raw, group).members] == ["a", "b"]

    assert remove(("", "host-a"), ("b", None)) == [0, 0]
    emptied = describe(raw, group)
    assert (emptied.group_state, emptied.assignment_epoch) == ("Empty", emptied.group_epoch)
    assert beat(raw, group, 2).error_code == ErrorCode.UNKNOWN_MEMBER_ID


def test_confluent_kafka_reads_through_a_regex(raw, broker, topic):
    raw.produce(topic, batch_of(b"value"))
    settings = {"group.id": topic.name, "group.protocol": "consumer", "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": broker.bootstrap_servers, **settings})
    try:
        consumer.subscribe([f"^{topic.name}$"])
        assert consumer.poll(60).value() == b"value"
    finally:
        consumer.close()
    assert describe(raw, topic.name).group_state == "Empty"


def test_slow_regex_delays_neither_other_clients_nor_its_own_member(raw, topic, monkeypatch):
    may_finish, matches = threading.Event(), LinearPattern.matches
    monkeypatch.setattr(LinearPattern, "matches", lambda *args: may_finish.wait(60) and matches(*args))
    monkeypatch.setattr("exactlog.broker.apis.consumer_group_heartbeat._MATCH_WAIT_S", 0.01)

    assert join(raw, topic.name, subscribed_topic_regex=topic.name).assignment.topic_partitions == ()
    may_finish.set()

    beat_until_assigned(raw, topic.name, {topic.name})


def test_heartbeat_and_describe_need_kafkas_permissions():
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker, RawClient(broker.port) as raw:
        for name in ("t-open", "t-secret"):
            raw.create_topic(name)
        join(raw, "reads-secret", "t-secret")
        authorizer.deny(Operation.DESCRIBE, ResourceType.TOPIC, "t-secret")
        authorizer.deny(Operation.READ, ResourceType.GROUP, "closed")
        authorizer.deny(Operation.DESCRIBE, ResourceType.GROUP, "closed")

        assert join(raw, "closed", "t-open").error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED
        assert describe(raw, "closed").error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED
        assert join(raw, "g", "t-secret").error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        hidden = describe(raw, "reads-secret")
        assert (hidden.error_code, hidden.members) == (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ())

        join(raw, "g", subscribed_topic_regex="t-.*")
        beat_until_assigned(raw, "g", {"t-open"})
        authorizer.allow_everything()
        raw.create_topic("t-new")
        beat_until_assigned(raw, "g", {"t-open", "t-secret", "t-new"})


def test_protocol_can_be_turned_off():
    with Broker(config={"group.coordinator.rebalance.protocols": "classic"}) as broker, RawClient(broker.port) as raw:
        assert join(raw, "g", "t").error_code == describe(raw, "g").error_code == ErrorCode.UNSUPPORTED_VERSION
        versions = raw.ask(ApiVersionsRequest(client_software_name="raw", client_software_version="1"), 4)
        assert "group.version" not in {feature.name for feature in versions.finalized_features}


def test_member_and_offsets_survive_a_kill_and_appear_in_the_http_api(tmp_path):
    with Broker(tmp_path, http=True) as broker:
        with RawClient(broker.port) as raw:
            raw.create_topic("t")
            epoch = join(raw, "g", "t").member_epoch
            assert commit(raw, "t", epoch) == 0
        broker.kill()
        broker.restart()
        with RawClient(broker.port) as raw:
            assert beat(raw, "g", epoch).member_epoch == epoch
            assert fetch(raw, epoch) == (0, [7])
            assert fetch(raw, epoch - 1) == (ErrorCode.STALE_MEMBER_EPOCH, [])

        http = Http(broker.http_url)
        assert [(group["group"], group["type"]) for group in http.get("groups").json["groups"]] == [("g", "consumer")]
        shown = http.get("groups/g").json
        assert (shown["state"], shown["protocol"], shown["offsets"][0]["member_id"]) == ("Stable", "uniform", "a")


@pytest.mark.slow
@pytest.mark.quick
def test_member_and_offsets_survive_a_failover_and_a_follower_redirects():
    def client_of(node_id):
        return RawClient(int(cluster.address(node_id).rpartition(":")[2]))

    with Cluster(config=FAST) as cluster:
        cluster.wait_in_sync()
        old = cluster.leader
        with client_of(old) as raw, client_of(old % 3 + 1) as follower:
            raw.create_topic("t")
            epoch = join(raw, "g", "t").member_epoch
            assert commit(raw, "t", epoch) == 0
            before, redirected = describe(raw, "g"), describe(follower, "g")
            assert beat(follower, "g", epoch).error_code == ErrorCode.NOT_COORDINATOR
            assert (redirected.group_id, redirected.error_code) == ("g", ErrorCode.NOT_COORDINATOR)
        cluster.kill(old)
        with client_of(cluster.leader) as raw:
            assert describe(raw, "g") == before
            assert beat(raw, "g", epoch).member_epoch == epoch
            assert fetch(raw, epoch) == (0, [7])
