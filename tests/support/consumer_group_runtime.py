"""Runs the consumer protocol on `GroupRuntime`, with topics that a test can change."""

from exactlog.core.group.requests import Client, ConsumerHeartbeat, NewOffset
from exactlog.core.model.ids import TopicPartition
from tests.support.group_runtime import REBALANCE_MS, GroupRuntime


class ConsumerRuntime(GroupRuntime):
    """A shard and its topics. "cal" has four partitions."""

    def __init__(self, **limits):
        super().__init__(**limits)
        self.topics.put("cal", 4)

    def send(self, member_id, epoch, **fields):
        """Send a heartbeat to group "g", and return its waiter."""
        request = ConsumerHeartbeat(
            **{"group_id": "g", "member_id": member_id, "member_epoch": epoch, "client": Client("c", "/h"), **fields}
        )
        return self.decide(
            lambda waiter: self.shard.consumer_heartbeat(request, self.topics, waiter, now_ms=self.now_ms)
        )

    def beat(self, member_id, epoch, **fields):
        return self.send(member_id, epoch, **fields).outcome

    def enter(self, member_id, **fields):
        """Join with a subscription to "cal"."""
        return self.beat(
            member_id, 0, **{"topic_names": ("cal",), "rebalance_timeout_ms": REBALANCE_MS, "owned": {}, **fields}
        )

    def of(self, *partitions, topic="cal"):
        """Return partitions in the form of an assignment."""
        return {self.topics.shapes[topic].topic_id: frozenset(partitions)}

    def offsets_of(self, *partitions):
        """Return a commit of offset 7 in partitions of "cal"."""
        topic_id = self.topics.shapes["cal"].topic_id
        return tuple(NewOffset(TopicPartition("cal", index), 7, -1, "", topic_id) for index in partitions)

    def described(self):
        return self.shard.describe_consumer_group("g")
