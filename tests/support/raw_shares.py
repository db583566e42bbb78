"""A member of a share group that sends single requests, and the administrative requests of share groups."""

import uuid

from msgspec.structs import astuple

from exactlog.core.protocol.messages import alter_share_group_offsets as altering
from exactlog.core.protocol.messages import delete_share_group_offsets as deleting
from exactlog.core.protocol.messages import describe_share_group_offsets as describing
from exactlog.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from exactlog.core.protocol.messages.share_acknowledge import (
    AcknowledgementBatch,
    AcknowledgePartition,
    AcknowledgeTopic,
    ShareAcknowledgeRequest,
)
from exactlog.core.protocol.messages.share_fetch import ShareFetchRequest
from exactlog.core.protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from tests.support.waiting import wait_until

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
KAFKA_DEFAULTS = {
    "share.auto.offset.reset": "latest",
    "share.isolation.level": "read_uncommitted",
    "share.acquire.mode": "batch_optimized",
    "share.retry.backoff.ms": "0",
    "errors.deadletterqueue.topic.name": "",
}
"""The group settings whose defaults differ, with Apache Kafka's values."""


class ShareMember:
    """Reads one topic. An acknowledgement is a tuple of the first offset, the last offset and the types."""

    def __init__(self, raw, topic, *, group=None, member_id=None, partitions=(0,)):
        self.raw = raw
        self.topic = topic
        self.group = group or f"{topic.name}-workers"
        self.member_id = member_id or uuid.uuid4().hex
        self.partitions = partitions
        self.session_epoch = 0

    def heartbeat_request(self, epoch):
        names = None if epoch else (self.topic.name,)
        return ShareGroupHeartbeatRequest(
            group_id=self.group, member_id=self.member_id, member_epoch=epoch, subscribed_topic_names=names
        )

    def fetch_request(self, *acknowledgements, **fields):
        limits = {"max_records": 500, "batch_size": 500, "max_bytes": 1 << 20}
        return ShareFetchRequest(**limits | self._in_session(acknowledgements) | fields)

    def acknowledge_request(self, *acknowledgements, **fields):
        return ShareAcknowledgeRequest(**self._in_session(acknowledgements) | fields)

    def _in_session(self, acknowledgements):
        batches = tuple(
            AcknowledgementBatch(first_offset=first, last_offset=last, acknowledge_types=tuple(types))
            for first, last, *types in acknowledgements
        )
        partitions = tuple(
            AcknowledgePartition(partition_index=index, acknowledgement_batches=batches) for index in self.partitions
        )
        self.session_epoch += 1
        return {
            "group_id": self.group,
            "member_id": self.member_id,
            "share_session_epoch": self.session_epoch - 1,
            "topics": (AcknowledgeTopic(topic_id=self.topic.topic_id, partitions=partitions),),
        }

    def heartbeat(self, epoch):
        return self.raw.ask(self.heartbeat_request(epoch), 1)

    def fetch(self, *acknowledgements, **fields):
        return acquired_in(self.raw.ask(self.fetch_request(*acknowledgements, **fields), 2))

    def acknowledge(self, *acknowledgements, **fields):
        """Return the error code of the request, or else that of the first partition."""
        response = self.raw.ask(self.acknowledge_request(*acknowledgements, **fields), 2)
        return response.error_code or response.responses[0].partitions[0].error_code

    def progress(self):
        """Return the group's start offset and lag in partition 0."""
        (found,) = self.raw.ask(describe_share_offsets(self.group, self.topic), 1).groups[0].topics[0].partitions
        return found.start_offset, found.lag


def start_waiting(broker, member, *acknowledgements, max_records=1):
    """Send a fetch, and return when it waits for records."""

    def count_waiting():
        return broker._query_node(lambda node: sum(map(len, node.services.groups.share_sessions._queues.values())))

    before = count_waiting()
    member.raw.send(member.fetch_request(*acknowledgements, max_wait_ms=3_600_000, max_records=max_records), 2)
    wait_until(lambda: count_waiting() > before)


def acquired_in(response):
    """Return the first offset, last offset and delivery count of each range in a successful ShareFetch response."""
    partitions = [each for topic in response.responses for each in topic.partitions]
    assert response.error_code == 0, response
    assert not any(each.error_code or each.acknowledge_error_code for each in partitions), response
    return [astuple(acquired) for each in partitions for acquired in each.acquired_records]


def describe_share_offsets(group, topic=None):
    topics = topic and (describing.RequestTopic(topic_name=topic.name, partitions=(0,)),)
    return describing.DescribeShareGroupOffsetsRequest(groups=(describing.RequestGroup(group_id=group, topics=topics),))


def alter_share_offsets(group, topic, offset):
    requested = altering.RequestTopic(
        topic_name=topic.name, partitions=(altering.RequestPartition(start_offset=offset),)
    )
    return altering.AlterShareGroupOffsetsRequest(group_id=group, topics=(requested,))


def delete_share_offsets(group, topic):
    return deleting.DeleteShareGroupOffsetsRequest(
        group_id=group, topics=(deleting.RequestTopic(topic_name=topic.name),)
    )


def group_settings_request(group, **settings):
    """Set keys, which are named without `share.` and with underscores."""
    configs = tuple(
        AlterableConfig(name=f"share.{name.replace('_', '.')}", value=str(value)) for name, value in settings.items()
    )
    resource = AlterConfigsResource(resource_type=32, resource_name=group, configs=configs)
    return IncrementalAlterConfigsRequest(resources=(resource,))
