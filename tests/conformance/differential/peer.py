"""The interface through which a scenario uses one of the two brokers."""

import uuid
from typing import NamedTuple

from msgspec.structs import replace

from exactlog.core.codec.message_codec import decode
from exactlog.core.codec.message_schema import Structure, fields_of
from exactlog.core.protocol.api_keys import APIS
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from exactlog.core.protocol.messages.describe_cluster import DescribeClusterRequest
from exactlog.core.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from exactlog.core.protocol.messages.describe_producers import DescribeProducersRequest, DescribeProducersTopic
from exactlog.core.protocol.messages.end_txn import EndTxnRequest
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.protocol.messages.heartbeat import HeartbeatRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from exactlog.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from exactlog.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from exactlog.core.protocol.messages.produce import ProduceRequest
from exactlog.core.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from tests.conformance.differential.normal_form import Normaliser
from tests.support.raw_client import (
    ConnectionClosed,
    RawClient,
    Topic,
    fetch_request,
    frame,
    produce_request,
    sequenced,
)
from tests.support.waiting import wait_until

CLOSED = "the connection is closed"
NOT_ANSWERED = "no answer"
NO_ERROR = 0
COORDINATOR_LOAD_IN_PROGRESS = 14
MEMBER_ID_REQUIRED = 79
REBALANCE_IN_PROGRESS = 27
RESPONSE_SECONDS = 5
"""A slower response counts as missing. No scenario makes a broker wait this long."""


class Member(NamedTuple):
    group: str
    member_id: str
    generation: int


class NotServedError(Exception):
    """The broker does not serve an API that a scenario uses."""


class Broker:
    """A running broker and its broker-specific values.

    Attributes:
        name: the broker's name in error reports.
        versions: the lowest and highest served version, by API.
        epoch: the leader epoch of a new topic.
        coordinator_epoch: the epoch in transaction markers.
        own: the host, port and cluster id, by field name.

    Args:
        hold_markers: called with `(peer, transaction)`. It makes the open transaction stay prepared once it is
            ended, and returns a function that releases it.
        kill_and_restart: kills the broker and starts it again.
    """

    def __init__(self, name, port, *, hold_markers=None, kill_and_restart=None):
        self.name = name
        self.port = port
        self.hold_markers = hold_markers
        self.kill_and_restart = kill_and_restart
        self.look()

    def look(self):
        """Wait until the broker is fully ready, and read its broker-specific values."""
        with RawClient(self.port) as client:
            self.versions = {
                api.api_key: (max(api.min_version, APIS[api.api_key].versions.lowest), api.max_version)
                for api in client.ask(ApiVersionsRequest(), 0).api_keys
                if api.api_key in APIS
            }
            cluster = client.ask(DescribeClusterRequest(), 0)
            self.own = {"host": "127.0.0.1", "port": self.port, "cluster_id": cluster.cluster_id}
            self.epoch = 0
            topic = create_topics(client, [CreatableTopic(name=f"first-{uuid.uuid4().hex}", num_partitions=1)])[0]
            self.epoch = wait_for_leaders(client, [topic.name])[topic.name]
            for key_type in (0, 1):
                wait_for_coordinator(client, key_type)
            wait_for_producer_ids(client)
            self.coordinator_epoch = wait_for_marker(client, topic)


class Peer:
    """One broker during one scenario: its resource names, its connection and its normalised responses.

    Attributes:
        responses: the scenario part, a label and the normal form for each compared request, in order.
    """

    def __init__(self, broker, *, prefix, api_key, version, common_versions):
        self.broker = broker
        self.responses = []
        self._prefix = prefix
        self.part = ""
        self._parts = 0
        self.state = ""
        self._about = (api_key, version)
        self._common_versions = common_versions
        self._client = None
        self._others = []
        self._held = []
        self._one_topic = None
        self._normaliser = Normaliser(
            own=broker.own, epoch=broker.epoch, coordinator_epoch=broker.coordinator_epoch, prefix=prefix
        )

    def close(self):
        """Release held markers and close the connections."""
        for let_go in self._held:
            let_go()
        self._held.clear()
        for client in (*self._others, self._client):
            if client is not None:
                client.close()
        self._client = None

    # --- requests that are compared ---------------------------------------------------------------------------------

    def ask(self, request, version=None):
        """Send a request, and record and return its response. Return None on a disconnect or a timeout."""
        if isinstance(request, ProduceRequest) and request.acks == 0:
            return self.send_without_response(request, version)
        version = self.version_of(request, version)
        try:
            response = self._connected().ask(fitting(request, version), version)
            form = self._normaliser.tree(response, of=request)
        except (ConnectionClosed, TimeoutError, BrokenPipeError, ConnectionResetError) as ending:
            response, form = None, NOT_ANSWERED if isinstance(ending, TimeoutError) else CLOSED
            self._reconnect()
        self.take_down(APIS[request.api_key].name, form)
        return response

    def send_without_response(self, request, version=None):
        """Send a request that has no response, and record whether the connection stays open."""
        version = self.version_of(request, version)
        client = self._connected()
        try:
            client.send(fitting(request, version), version, expects_response=False)
            client.ask(ApiVersionsRequest(), 0)
            form = "goes on"
        except ConnectionClosed, BrokenPipeError, ConnectionResetError:
            form = CLOSED
            self._reconnect()
        self.take_down(APIS[request.api_key].name, form)

    def ask_bytes(self, content, response, version, body):
        """Send a raw frame and record the response, which is decoded as type `response` from position `body`."""
        client = self._connected()
        try:
            client.send_bytes(frame(content))
            form = self._normaliser.tree(decode(response, version, client.receive_frame(), body))
        except (ConnectionClosed, TimeoutError, BrokenPipeError, ConnectionResetError) as ending:
            form = NOT_ANSWERED if isinstance(ending, TimeoutError) else CLOSED
            self._reconnect()
        self.take_down("bytes", form)

    def begin(self, part):
        """Start a part of the scenario that has its own resource names."""
        self.part = part
        self._parts += 1
        self._one_topic = None
        self._normaliser.begin(self._parts)

    def about(self, part):
        """Label the following requests as a new part, but keep the resource names and ids."""
        self.part = part

    def take_down(self, label, form):
        """Record a value for comparison."""
        number = 1 + sum(part == self.part for part, _, _ in self.responses)
        self.responses.append((self.part, f"{number}.{label}", form))

    # --- setup, which is not compared -------------------------------------------------------------------------------

    def quietly(self, request, version=None):
        """Send a request without recording its response."""
        version = self.version_of(request, version)
        return self._connected().ask(fitting(request, version), version)

    def version_of(self, request, version=None):
        """Return the version for a request: the scenario's for its own API, and otherwise the highest common one.

        Raises:
            NotServedError: exactlog does not serve the API.
        """
        if request.api_key not in self._common_versions:
            raise NotServedError(APIS[request.api_key].name)
        if version is not None:
            return version
        api_key, version = self._about
        return version if request.api_key == api_key else self._common_versions[request.api_key][-1]

    @property
    def version(self):
        """The API version that the scenario is running in."""
        return self._about[1]

    def name(self, suffix):
        """Return a name that is unique to this scenario and the same on both brokers."""
        return f"{self._prefix}{self._parts}-{suffix}"

    def topic(self, suffix="topic", *, partitions=1, **config):
        """Create a topic. The keys of `config` use underscores instead of dots."""
        configs = tuple(
            CreatableTopicConfig(name=key.replace("_", "."), value=str(value)) for key, value in config.items()
        )
        creatable = CreatableTopic(name=self.name(suffix), num_partitions=partitions, configs=configs)
        (topic,) = create_topics(self._connected(), [creatable])
        wait_for_leaders(self._connected(), [topic.name])
        self._normaliser.name_id(topic.topic_id, f"id of ~{suffix}")
        return topic

    def one_topic(self):
        """Return the part's shared topic of three partitions, and create it on first use."""
        if self._one_topic is None:
            self._one_topic = self.topic("one", partitions=3)
        return self._one_topic

    def produce(self, topic, records, *, partition=0):
        """Produce records and assert success."""
        (of_topic,) = self.quietly(produce_request(topic, records, partition=partition), 12).responses
        (of_partition,) = of_topic.partition_responses
        assert of_partition.error_code == NO_ERROR, of_partition
        return of_partition

    def wait_for_partitions(self, topic, count):
        """Wait until a topic has `count` partitions and all of them serve requests.

        Kafka responds to CreatePartitions before its metadata shows the new partitions.
        """
        asked = MetadataRequest(topics=(MetadataRequestTopic(name=topic.name),), allow_auto_topic_creation=False)
        self.until(lambda: len(self.quietly(asked, 9).topics[0].partitions) == count)
        wait_for_leaders(self._connected(), [topic.name])

    def until(self, is_so):
        """Poll until `is_so()` is true, so that background work is not compared while it is in progress."""
        wait_until(is_so)

    def wait_for_config(self, topic, name, *values):
        """Wait until DescribeConfigs returns one of `values` for a topic's setting."""
        resource = DescribeConfigsResource(resource_type=2, resource_name=topic.name, configuration_keys=(name,))

        def is_described():
            (described,) = self.quietly(DescribeConfigsRequest(resources=(resource,)), 4).results
            return any(config.value in values for config in described.configs)

        self.until(is_described)

    def delete_topic(self, topic):
        """Delete a topic and wait until its name is unknown."""
        request = DeleteTopicsRequest(topics=(DeleteTopicState(name=topic.name),), timeout_ms=10_000)
        (deleted,) = self.quietly(request, 6).responses
        assert deleted.error_code == NO_ERROR, deleted
        asked = MetadataRequest(topics=(MetadataRequestTopic(name=topic.name),), allow_auto_topic_creation=False)
        self.until(lambda: self.quietly(asked, 9).topics[0].error_code != NO_ERROR)

    def read(self, topic, offset=0, *, partition=0):
        """Fetch a partition and record the response."""
        return self.ask(fetch_request(topic, offset, partition=partition), 12)

    def producer(self):
        """Allocate a producer id."""
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=60_000)
        response = self.quietly(request, 4)
        assert response.error_code == NO_ERROR, response
        self.name_producer(response.producer_id)
        return response.producer_id

    def name_producer(self, producer_id):
        """Number a producer id as if it had appeared in a response."""
        self._normaliser.tree(InitProducerIdResponse(producer_id=producer_id))

    def hold_markers(self, transaction):
        """Make a transaction stay prepared after it is ended, until the end of the scenario."""
        self._held.append(self.broker.hold_markers(self, transaction))

    def kill_and_restart(self, topic):
        """Kill and restart the broker, and wait until the topic and the coordinators are available."""
        self._reconnect()
        self.broker.kill_and_restart()
        wait_for_leaders(self._connected(), [topic.name])
        self.broker.look()

    @property
    def holds_markers(self):
        """Whether markers are being held back."""
        return bool(self._held)

    def joined(self, group, *, instance=None, protocols=("range",)):
        """Join an empty group as its leader and return the response."""
        join = JoinGroupRequest(
            group_id=group,
            session_timeout_ms=30_000,
            rebalance_timeout_ms=30_000,
            group_instance_id=instance,
            protocol_type="consumer",
            protocols=tuple(JoinGroupRequestProtocol(name=name, metadata=b"wishes") for name in protocols),
        )
        joined = self.quietly(join, 9)
        if joined.error_code == MEMBER_ID_REQUIRED:
            joined = self.quietly(replace(join, member_id=joined.member_id), 9)
        assert joined.error_code == NO_ERROR, joined
        self._normaliser.tree(joined)
        return joined

    def member(self, group, *, instance=None, protocols=("range",), assignment=b"assigned"):
        """Join an empty group as its leader and complete the assignment."""
        joined = self.joined(group, instance=instance, protocols=protocols)
        sync = SyncGroupRequest(
            group_id=group,
            generation_id=joined.generation_id,
            member_id=joined.member_id,
            group_instance_id=instance,
            protocol_type="consumer",
            protocol_name=protocols[0],
            assignments=(SyncGroupRequestAssignment(member_id=joined.member_id, assignment=assignment),),
        )
        synced = self.quietly(sync, 5)
        assert synced.error_code == NO_ERROR, synced
        return Member(group, joined.member_id, joined.generation_id)

    def until_rebalance(self, member):
        """Wait until a member's heartbeat returns REBALANCE_IN_PROGRESS."""
        beat = HeartbeatRequest(group_id=member.group, generation_id=member.generation, member_id=member.member_id)
        self.until(lambda: self.quietly(beat, 4).error_code == REBALANCE_IN_PROGRESS)

    def fitting(self, request, version=None):
        """Reset the fields of a request that `version` lacks. The default is the scenario's version."""
        return fitting(request, self.version if version is None else version)

    def commit(self, group, topic, offset, *, partition=0, metadata="so far"):
        """Commit an offset without being a member of the group."""
        part = OffsetCommitRequestPartition(
            partition_index=partition, committed_offset=offset, committed_metadata=metadata
        )
        request = OffsetCommitRequest(
            group_id=group, topics=(OffsetCommitRequestTopic(name=topic.name, partitions=(part,)),)
        )
        (of_topic,) = self.quietly(request, 9).topics
        assert of_topic.partitions[0].error_code == NO_ERROR, of_topic

    def epoch(self, above=0):
        """Return the leader epoch of a new topic, plus `above`."""
        return self.broker.epoch + above

    def another_connection(self):
        """Open an extra connection. Its responses are compared only if they are passed to `compare`."""
        self._others.append(RawClient(self.broker.port))
        return self._others[-1]

    def compare(self, label, message):
        """Record a response that arrived on another connection."""
        self.take_down(label, self._normaliser.tree(message))

    def _connected(self):
        if self._client is None:
            self._client = RawClient(self.broker.port)
            self._client.patience_s = RESPONSE_SECONDS
        return self._client

    def _reconnect(self):
        if self._client is not None:
            self._client.close()
        self._client = None


def fitting(structure, version):
    """Return a request in which the fields that `version` lacks have their defaults."""
    changed = {}
    for field in fields_of(type(structure)):
        value = getattr(structure, field.name)
        if version not in field.versions:
            changed[field.name] = field.default
        elif isinstance(value, Structure):
            changed[field.name] = fitting(value, version)
        elif isinstance(value, tuple) and value and isinstance(value[0], Structure):
            changed[field.name] = tuple(fitting(item, version) for item in value)
    return replace(structure, **changed)


def create_topics(client, topics):
    """Create topics with one replica each."""
    topics = tuple(
        CreatableTopic(name=t.name, num_partitions=t.num_partitions, replication_factor=1, configs=t.configs)
        for t in topics
    )
    response = client.ask(CreateTopicsRequest(topics=topics, timeout_ms=10_000), 7)
    assert all(topic.error_code == NO_ERROR for topic in response.topics), response
    return [Topic(topic.name, topic.topic_id) for topic in response.topics]


def wait_for_leaders(client, names):
    """Wait until all partitions of the topics serve requests, which is slightly after their creation.

    Returns:
        The leader epoch of each topic's first partition.
    """
    topics = tuple(MetadataRequestTopic(name=name) for name in names)
    metadata = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
    described = wait_until(
        lambda: client.ask(metadata, 9).topics,
        accept=lambda found: all(topic.error_code == NO_ERROR for topic in found) and _can_be_read(client, found),
        describe=lambda: f"no leaders for {names}",
    )
    return {topic.name: topic.partitions[0].leader_epoch for topic in described}


def _can_be_read(client, topics):
    asked = tuple(
        ListOffsetsTopic(
            name=topic.name,
            partitions=tuple(
                ListOffsetsPartition(partition_index=partition.partition_index, timestamp=-1)
                for partition in topic.partitions
            ),
        )
        for topic in topics
    )
    response = client.ask(ListOffsetsRequest(replica_id=-1, topics=asked), 5)
    return all(partition.error_code == NO_ERROR for topic in response.topics for partition in topic.partitions)


def wait_for_coordinator(client, key_type):
    """Wait until a key type has a coordinator. Kafka creates the coordinator's topic on the first request."""
    request = FindCoordinatorRequest(key="first", key_type=key_type)
    wait_until(lambda: client.ask(request, 1).error_code == NO_ERROR)


def wait_for_producer_ids(client):
    """Wait until producer ids are available. Kafka allocates its first block on the first request."""
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=60_000)
    wait_until(lambda: client.ask(request, 4).error_code != COORDINATOR_LOAD_IN_PROGRESS)


def wait_for_marker(client, topic):
    """Commit a first transaction and wait until its marker is in the topic.

    Returns:
        The coordinator epoch.
    """
    init = InitProducerIdRequest(transactional_id=topic.name, transaction_timeout_ms=60_000)
    producer = wait_until(lambda: client.ask(init, 4), accept=lambda found: found.error_code == NO_ERROR)
    batch = sequenced(producer.producer_id, 0, b"first", epoch=producer.producer_epoch, is_transactional=True)
    request = replace(produce_request(topic, batch), transactional_id=topic.name)
    wait_until(lambda: client.ask(request, 12).responses[0].partition_responses[0].error_code == NO_ERROR)
    end = EndTxnRequest(
        transactional_id=topic.name,
        producer_id=producer.producer_id,
        producer_epoch=producer.producer_epoch,
        committed=True,
    )
    response = client.ask(end, 5)
    assert response.error_code == NO_ERROR, response
    asked = DescribeProducersTopic(name=topic.name, partition_indexes=(0,))

    def coordinator_epoch():
        (partition,) = client.ask(DescribeProducersRequest(topics=(asked,)), 0).topics[0].partitions
        return partition.active_producers[0].coordinator_epoch

    return wait_until(coordinator_epoch, accept=lambda epoch: epoch >= 0)
