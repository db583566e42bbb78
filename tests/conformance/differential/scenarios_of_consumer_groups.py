"""Scenarios for the consumer protocol (KIP-848).

Members use the range assignor where partitions are shared, because the uniform one may pick any partitions.
"""

from msgspec.structs import replace

from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.consumer_protocol_format import encode_assignment
from exactlog.core.protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from exactlog.core.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    HeartbeatTopicPartitions,
)
from exactlog.core.protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from exactlog.core.protocol.messages.delete_groups import DeleteGroupsRequest
from exactlog.core.protocol.messages.describe_groups import DescribeGroupsRequest
from exactlog.core.protocol.messages.heartbeat import HeartbeatRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from exactlog.core.protocol.messages.leave_group import LeaveGroupRequest
from exactlog.core.protocol.messages.list_groups import ListGroupsRequest
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from exactlog.core.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
)
from exactlog.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup
from exactlog.core.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from exactlog.core.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from tests.conformance.differential.peer import MEMBER_ID_REQUIRED
from tests.conformance.differential.scenario import scenario
from tests.support.subscriptions import subscription

HEARTBEAT = ApiKey.CONSUMER_GROUP_HEARTBEAT


def assignable_topic(peer, *, partitions=1):
    """Create a topic, and wait until Kafka's three coordinator shards have learned of it in the background."""
    topic = peer.topic(partitions=partitions)

    def is_assigned(group_id):
        join = ConsumerGroupHeartbeatRequest(
            group_id=group_id,
            member_id="probe",
            rebalance_timeout_ms=30_000,
            subscribed_topic_names=(topic.name,),
            topic_partitions=(),
        )
        return peer.quietly(join).assignment.topic_partitions

    peer.until(lambda: all(is_assigned(f"first-probe-{letter}") for letter in "abc"))  # consecutive hashes
    return topic


class _Group:
    """A group that reads one topic of four partitions. Each method sends one request and records its response."""

    def __init__(self, peer):
        self.peer = peer
        self.name = peer.name("group")
        self.topic = assignable_topic(peer, partitions=4)

    def beat(self, member_id, epoch, owned=None, **fields):
        if owned is not None:
            topics = [HeartbeatTopicPartitions(topic_id=self.topic.topic_id, partitions=owned)] if owned else []
            fields["topic_partitions"] = tuple(topics)
        return self.peer.ask(
            ConsumerGroupHeartbeatRequest(group_id=self.name, member_id=member_id, member_epoch=epoch, **fields)
        )

    def join(self, member_id, **fields):
        usual = {
            "rebalance_timeout_ms": 30_000,
            "subscribed_topic_names": (self.topic.name,),
            "server_assignor": "range",
        }
        return self.beat(member_id, 0, (), **usual | fields).member_epoch

    def describe(self):
        return self.peer.ask(ConsumerGroupDescribeRequest(group_ids=(self.name,), include_authorized_operations=True))

    def commit(self, member_id, epoch, *partitions, version=9):
        offsets = tuple(OffsetCommitRequestPartition(partition_index=index, committed_offset=7) for index in partitions)
        topics = (OffsetCommitRequestTopic(name=self.topic.name, partitions=offsets),)
        self.peer.ask(
            OffsetCommitRequest(
                group_id=self.name, member_id=member_id, generation_id_or_member_epoch=epoch, topics=topics
            ),
            version,
        )

    def fetch(self, member_id=None, epoch=-1):
        group = OffsetFetchRequestGroup(group_id=self.name, member_id=member_id, member_epoch=epoch, topics=None)
        self.peer.ask(OffsetFetchRequest(groups=(group,)), 9)

    def share(self):
        """Let member a give partitions 2 and 3 to member b. Return the first and the last epoch."""
        first = self.join("a")
        last = self.join("b")
        self.beat("a", first)
        self.describe()
        self.beat("a", first, (0, 1, 2))
        self.beat("b", last)
        self.beat("a", first, (0, 1))
        self.beat("b", last)
        return first, last


@scenario(HEARTBEAT)
def two_members_share_a_topic(peer):
    group = _Group(peer)
    first, last = group.share()
    group.describe()
    group.beat("a", first, (0, 1))
    for epoch, owned in ((first, (0, 2)), (first, None), (last + 1, ()), (first - 1, ())):
        group.beat("a", epoch, owned)
    group.beat("nobody", last)
    group.beat("nobody", -1)
    group.beat("b", -1)
    group.describe()
    epoch = group.beat("a", last).member_epoch
    group.beat("a", epoch, subscribed_topic_names=())
    group.beat("a", epoch, ())
    group.join("a")
    group.beat("a", -1)
    group.describe()


@scenario(HEARTBEAT)
def a_static_consumer_that_returns(peer):
    group = _Group(peer)
    epoch = group.join("a", instance_id="one", rack_id="rack")
    group.join("b", instance_id="one")
    group.beat("a", epoch, instance_id="two")
    group.beat("a", -2)
    group.beat("a", -2, instance_id="one")
    group.describe()
    group.join("b", instance_id="one")
    group.beat("a", epoch, instance_id="one")
    group.beat("a", -1, instance_id="one")
    group.describe()
    group.beat("b", -1, instance_id="one")
    group.describe()


@scenario(HEARTBEAT)
def a_topic_that_grows_and_is_deleted(peer):
    group = _Group(peer)
    epoch = group.join("a")
    growth = CreatePartitionsTopic(name=group.topic.name, count=6, assignments=None)
    peer.quietly(CreatePartitionsRequest(topics=(growth,), timeout_ms=10_000))
    peer.wait_for_partitions(group.topic, 6)
    epoch = _next_assignment(group, epoch)
    peer.delete_topic(group.topic)
    _next_assignment(group, epoch)
    group.beat("a", epoch, ())
    group.describe()


def _next_assignment(group, epoch):
    """Poll until member a gets an assignment, because Kafka's coordinator learns of topics in the background."""
    request = ConsumerGroupHeartbeatRequest(group_id=group.name, member_id="a", member_epoch=epoch)
    responses = []

    def has_assignment():
        previous = responses[-1].member_epoch if responses else epoch
        responses.append(group.peer.quietly(replace(request, member_epoch=previous)))
        return responses[-1].assignment is not None

    group.peer.until(has_assignment)
    group.peer.take_down("partitions", str([topic.partitions for topic in responses[-1].assignment.topic_partitions]))
    return responses[-1].member_epoch


@scenario(HEARTBEAT, "1+")
def a_regex(peer):
    group = _Group(peer)
    group.join("a", subscribed_topic_names=None, subscribed_topic_regex="(")
    join = ConsumerGroupHeartbeatRequest(
        group_id=group.name,
        member_id="a",
        rebalance_timeout_ms=30_000,
        subscribed_topic_regex=peer.name("top.*"),
        topic_partitions=(),
    )
    joined = peer.quietly(join)
    if joined.assignment.topic_partitions:
        peer.take_down("partitions", str([topic.partitions for topic in joined.assignment.topic_partitions]))
    else:
        _next_assignment(group, joined.member_epoch)


@scenario(HEARTBEAT, "1+")
def offsets_with_member_epochs(peer):
    group = _Group(peer)
    first, last = group.share()
    for member_id, epoch in (("a", last), ("a", first), ("b", first), ("a", last + 1), ("nobody", last), ("", -1)):
        for partitions in ((0,), (2,), (0, 2)):
            group.commit(member_id, epoch, *partitions)
        group.fetch(member_id or None, epoch)
    group.commit("a", last, 0, version=8)


@scenario(HEARTBEAT, "1+")
def transactional_offsets_with_member_epochs(peer):
    group = _Group(peer)
    first, last = group.share()
    init = InitProducerIdRequest(transactional_id=peer.name("producer"), transaction_timeout_ms=60_000)
    peer.until(lambda: peer.quietly(init, 4).error_code == 0)
    producer = peer.quietly(init, 4)
    offset = TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=7)
    topic = TxnOffsetCommitRequestTopic(name=group.topic.name, topic_id=group.topic.topic_id, partitions=(offset,))
    for member_id, epoch in (("a", last), ("a", first), ("b", first), ("a", last + 1), ("nobody", last), ("", -1)):
        request = TxnOffsetCommitRequest(
            transactional_id=init.transactional_id,
            group_id=group.name,
            producer_id=producer.producer_id,
            producer_epoch=producer.producer_epoch,
            member_id=member_id,
            generation_id_or_member_epoch=epoch,
            topics=(topic,),
        )
        peer.ask(request, 5)
        peer.ask(request, 6)


@scenario(ApiKey.CONSUMER_GROUP_DESCRIBE)
def administration_of_a_consumer_group(peer):
    group = _Group(peer)
    group.commit("a", group.join("a"), 0, 1)
    offsets = OffsetDeleteRequestTopic(name=group.topic.name, partitions=(OffsetDeleteRequestPartition(),))
    for _ in ("with its member", "empty", "deleted"):
        group.describe()
        peer.ask(ListGroupsRequest(types_filter=("Consumer",)))
        peer.ask(ListGroupsRequest(types_filter=("classic",)))
        peer.ask(DescribeGroupsRequest(groups=(group.name,)), 5)
        peer.ask(DescribeGroupsRequest(groups=(group.name,)), 6)
        peer.ask(OffsetDeleteRequest(group_id=group.name, topics=(offsets,)))
        group.fetch()
        peer.ask(DeleteGroupsRequest(groups_names=(group.name,)))
        group.beat("a", -1)


@scenario(ApiKey.CONSUMER_GROUP_DESCRIBE)
def an_empty_group_changes_its_protocol(peer):
    group = _Group(peer)
    classic = peer.member(group.name)
    group.commit(classic.member_id, classic.generation, 0)
    group.describe()
    group.join("a")
    peer.quietly(LeaveGroupRequest(group_id=group.name, member_id=classic.member_id), 2)
    group.join("a")
    peer.ask(ListGroupsRequest())
    group.fetch()
    group.beat("a", -1)
    peer.member(group.name)
    peer.ask(ListGroupsRequest())
    group.fetch()


class _Classic:
    """A classic member of a `_Group`. Each method records its responses."""

    def __init__(self, group, instance_id=None):
        self.peer = group.peer
        self.topic = group.topic.name
        self.identity = {"group_id": group.name, "group_instance_id": instance_id}
        self.member_id = ""
        self.generation = -1

    def join(self, *owned, name="range", **fields):
        protocol = JoinGroupRequestProtocol(name=name, metadata=subscription(self.topic, owned))
        usual = {"member_id": self.member_id, "protocol_type": "consumer", "protocols": (protocol,), **self.identity}
        request = JoinGroupRequest(session_timeout_ms=30_000, rebalance_timeout_ms=30_000, **usual | fields)
        joined = self.peer.ask(request)
        if joined.error_code == MEMBER_ID_REQUIRED:
            joined = self.peer.ask(replace(request, member_id=joined.member_id))
        if not joined.error_code:
            self.member_id = joined.member_id
            self.generation = joined.generation_id

    def sync(self, *assigned, **fields):
        encoded = encode_assignment(TopicPartition(self.topic, index) for index in assigned)
        assignments = (SyncGroupRequestAssignment(member_id=self.member_id, assignment=encoded),)
        usual = {"protocol_type": "consumer", "protocol_name": "range", "assignments": assignments}
        self.peer.ask(SyncGroupRequest(**self._fields() | usual | fields))

    def beat(self, **fields):
        self.peer.ask(HeartbeatRequest(**self._fields() | fields))

    def _fields(self):
        return {"member_id": self.member_id, "generation_id": self.generation, **self.identity}


@scenario(HEARTBEAT)
def a_running_group_is_upgraded_and_downgraded(peer):
    group = _Group(peer)
    classic = _Classic(group)
    classic.join()
    classic.sync(0, 1, 2, 3)
    epoch = group.join("a")
    group.describe()
    group.commit(classic.member_id, classic.generation, 0, version=8)
    for owned in ((0, 1, 2, 3), (2, 3)):
        classic.beat()
        classic.join(*owned)
        classic.sync()
        group.beat("a", epoch)
    classic.beat()
    group.describe()
    group.commit(classic.member_id, classic.generation - 1, 0)
    group.beat("a", -1)
    peer.ask(ListGroupsRequest())
    classic.beat()
    classic.join(2, 3)
    classic.sync(0, 1, 2, 3)
    group.fetch()


@scenario(ApiKey.JOIN_GROUP)
def a_classic_member_joins_consumers(peer):
    group = _Group(peer)
    epoch = group.join("a", instance_id="first")  # a static member gets the first range, whatever the other id is
    classic = _Classic(group)
    classic.join(protocol_type="connect")
    classic.join(protocols=())
    classic.join()
    classic.sync()
    classic.beat()
    group.beat("a", epoch, (0, 1))
    classic.beat()
    classic.join()
    for wrong in ({"member_id": "a"}, {"member_id": "nobody"}, {"generation_id": 9}, {"group_instance_id": "i"}, {}):
        classic.sync(**wrong)
        classic.beat(**wrong)
    classic.sync(protocol_name="other")
    _Classic(group).join(name="other")
    peer.ask(LeaveGroupRequest(group_id=group.name, member_id=classic.member_id), 2)
    group.describe()


@scenario(HEARTBEAT)
def a_static_member_changes_its_protocol(peer):
    group = _Group(peer)
    group.join("other", subscribed_topic_names=(peer.name("missing"),))
    classic = _Classic(group, "one")
    classic.join()
    classic.sync()
    epoch = group.join("a", instance_id="one")
    classic.beat()
    classic.join()
    classic.join(member_id="")
    classic.sync()
    group.beat("a", epoch, instance_id="one")
    group.describe()
