"""Metadata and DescribeCluster: topic lookup by name and id, and automatic topic creation."""

import uuid

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.describe_cluster import DescribeClusterRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.support.raw_client import BY_ID, Topic, batch_of

EVERY_VERSION = range(14)
NOT_ASKED = -(2**31)


def by_name(*names, **options):
    return MetadataRequest(topics=tuple(MetadataRequestTopic(name=name) for name in names), **options)


def by_id(*ids):
    return MetadataRequest(
        topics=tuple(MetadataRequestTopic(name=None, topic_id=topic_id) for topic_id in ids),
        allow_auto_topic_creation=False,
    )


def new_name():
    return f"auto-{uuid.uuid4().hex}"


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_broker_and_topic_are_described_in_every_version(broker, raw, version):
    topic = raw.create_topic(partitions=3)

    response = raw.ask(by_name(topic.name), version)

    (node,) = response.brokers
    assert (node.host, node.port) == ("127.0.0.1", broker.port)
    (described,) = response.topics
    assert (described.error_code, described.name, described.is_internal) == (0, topic.name, False)
    assert [part.partition_index for part in described.partitions] == [0, 1, 2]
    for part in described.partitions:
        assert part.error_code == 0
        assert part.leader_id == node.node_id
        assert part.replica_nodes == part.isr_nodes == (node.node_id,)
        assert part.offline_replicas == ()
    assert described.topic_id == (topic.topic_id if version >= 10 else ZERO_UUID)
    assert response.controller_id == (node.node_id if version >= 1 else -1)
    assert (response.cluster_id is not None) == (version >= 2)
    assert described.topic_authorized_operations == NOT_ASKED


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_null_list_or_empty_list_in_version_0_means_all_topics(raw, topic, version):
    everything = MetadataRequest(topics=() if version == 0 else None)

    names = [described.name for described in raw.ask(everything, version).topics]

    assert topic.name in names
    assert names == sorted(set(names))


@pytest.mark.parametrize("version", [version for version in EVERY_VERSION if version >= 1])
def test_empty_list_means_no_topics(raw, topic, version):
    response = raw.ask(MetadataRequest(topics=()), version)

    assert response.topics == ()
    assert len(response.brokers) == 1


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_unknown_topic_is_created_if_the_client_allows_it(raw, version):
    name = new_name()

    (described,) = raw.ask(by_name(name), version).topics

    assert (described.error_code, described.name, len(described.partitions)) == (0, name, 1)
    (again,) = raw.ask(by_name(name), 12).topics
    assert again.topic_id != ZERO_UUID


def test_auto_created_topic_can_be_written_immediately(raw, topic):
    name = new_name()
    raw.ask(by_name(name), 12)

    assert raw.produce(topic._replace(name=name), batch_of(b"v")).base_offset == 0


@pytest.mark.parametrize("version", [version for version in EVERY_VERSION if version >= 4])
def test_unknown_topic_is_not_created_if_the_client_forbids_it(raw, version):
    name = new_name()

    (described,) = raw.ask(by_name(name, allow_auto_topic_creation=False), version).topics

    assert (described.error_code, described.name) == (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, name)
    assert described.partitions == ()
    assert name not in [found.name for found in raw.ask(MetadataRequest(topics=None), version).topics]


@pytest.mark.parametrize("name", ["", ".", "..", "with space", "slash/ed", "ümlaut", "x" * 250])
def test_invalid_topic_name_returns_invalid_topic(raw, name):
    (described,) = raw.ask(by_name(name), 12).topics

    assert (described.error_code, described.name) == (ErrorCode.INVALID_TOPIC_EXCEPTION, name)


def test_name_that_collides_with_an_existing_topic_is_not_created(raw):
    topic = raw.create_topic(f"{new_name()}.a")

    (described,) = raw.ask(by_name(topic.name.replace(".", "_")), 12).topics

    assert described.error_code == ErrorCode.INVALID_TOPIC_EXCEPTION


def test_known_and_unknown_topics_get_their_own_results(raw, topic):
    unknown = new_name()

    topics = raw.ask(by_name(topic.name, unknown, "in/valid", allow_auto_topic_creation=False), 9).topics

    assert {described.name: described.error_code for described in topics} == {
        topic.name: ErrorCode.NONE,
        unknown: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        "in/valid": ErrorCode.INVALID_TOPIC_EXCEPTION,
    }


def test_duplicate_topic_is_described_once(raw, topic):
    assert [described.name for described in raw.ask(by_name(topic.name, topic.name), 12).topics] == [topic.name]


@pytest.mark.parametrize("version", [12, 13])
def test_topics_are_found_by_id(raw, topic, version):
    unknown = uuid.uuid4()

    known_response, unknown_response = raw.ask(by_id(topic.topic_id, unknown), version).topics

    assert (known_response.error_code, known_response.name, known_response.topic_id) == (0, topic.name, topic.topic_id)
    assert len(known_response.partitions) == 1
    assert (unknown_response.error_code, unknown_response.name) == (ErrorCode.UNKNOWN_TOPIC_ID, None)
    assert unknown_response.topic_id == unknown


@pytest.mark.parametrize("version", [10, 11])
def test_topic_id_in_versions_10_and_11_fails_the_whole_request(raw, topic, version):
    by_both = MetadataRequestTopic(name=topic.name, topic_id=topic.topic_id)
    without_name = MetadataRequestTopic(name=None, topic_id=topic.topic_id)
    for asked in (by_both, without_name):
        response = raw.ask(MetadataRequest(topics=(MetadataRequestTopic(name=topic.name), asked)), version)

        assert [(described.error_code, described.name) for described in response.topics] == [
            (ErrorCode.INVALID_REQUEST, topic.name),
            (ErrorCode.INVALID_REQUEST, asked.name or ""),
        ]
        assert (response.brokers, response.cluster_id, response.controller_id) == ((), None, -1)


def test_names_are_ignored_in_a_request_that_has_ids(raw, topic):
    name = new_name()
    asked = (MetadataRequestTopic(name=name), MetadataRequestTopic(name=None, topic_id=topic.topic_id))

    responses = [raw.ask(MetadataRequest(topics=asked), 12).topics for _ in range(2)]

    assert [[described.name for described in topics] for topics in responses] == [[topic.name]] * 2


@pytest.mark.parametrize("version", range(3))
def test_describe_cluster_returns_the_broker_and_cluster_id(broker, raw, version):
    response = raw.ask(DescribeClusterRequest(), version)

    (node,) = response.brokers
    assert (node.host, node.port) == ("127.0.0.1", broker.port)
    assert response.controller_id == node.broker_id
    assert response.cluster_id == raw.ask(MetadataRequest(topics=()), 12).cluster_id
    assert response.error_code == 0


def test_describe_cluster_accepts_only_the_broker_endpoint_type(raw):
    errors = [raw.ask(DescribeClusterRequest(endpoint_type=kind), 1).error_code for kind in (1, 2, 3)]

    assert errors == [0, ErrorCode.MISMATCHED_ENDPOINT_TYPE, ErrorCode.UNSUPPORTED_ENDPOINT_TYPE]


def test_metadata_returns_topic_ids_that_fetch_accepts(raw, topic):
    """franz-go #1312: a broker that served Fetch version 13 returned zero topic ids."""
    asked = tuple(MetadataRequestTopic(name=name) for name in (topic.name, f"auto-{uuid.uuid4().hex}"))

    ids = [found.topic_id for found in raw.ask(MetadataRequest(topics=asked), 12).topics]

    assert ZERO_UUID not in ids
    assert [raw.fetch(Topic("", topic_id), 0, version=BY_ID).error_code for topic_id in ids] == [0, 0]
