"""Requests of the consumer protocol (KIP-848) for `RawClient`."""

from exactlog.core.protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from exactlog.core.protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest


def beat(raw, group_id, epoch, member_id="a", **fields):
    request = ConsumerGroupHeartbeatRequest(group_id=group_id, member_id=member_id, member_epoch=epoch, **fields)
    return raw.ask(request, 1)


def join(raw, group_id, *topics, **fields):
    fields |= {"rebalance_timeout_ms": 30_000, "subscribed_topic_names": topics, "topic_partitions": ()}
    return beat(raw, group_id, 0, **fields)


def describe(raw, group_id):
    (group,) = raw.ask(ConsumerGroupDescribeRequest(group_ids=(group_id,)), 1).groups
    return group


def assigned_topics(raw, group_id):
    """Return the names of the topics that the members have been assigned."""
    members = describe(raw, group_id).members
    return {topic.topic_name for member in members for topic in member.assignment.topic_partitions}
