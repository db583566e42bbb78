"""Admin requests against a toy cluster."""

from uuid import UUID

import msgspec
import pytest

from exactlog.client.adapters import connect
from exactlog.client.ports import (
    EARLIEST,
    HIGH_WATERMARK,
    LATEST,
    BrokerAddress,
    ClientSettings,
    ClusterDescription,
    ConfigEntry,
    ConfigSource,
    IsolationLevel,
    ListedOffset,
    LogDirectory,
    TopicListing,
)
from exactlog.core.codec.wire_types import Versions
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError, KafkaError, NotFoundError, UnavailableError, UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.create_partitions import CreatePartitionsRequest
from exactlog.core.protocol.messages.create_topics import (
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from exactlog.core.protocol.messages.delete_records import DeleteRecordsRequest
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.describe_configs import (
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from exactlog.core.protocol.messages.list_offsets import ListOffsetsRequest, ListOffsetsResponse
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from tests.unit.client.toy_broker import SETTINGS, HangUpError, ToyCluster, running
from tests.unit.network.harness import serving


def hang_up(*_):
    raise HangUpError


# --- cluster --------------------------------------------------------------------------------------------------


async def test_describe_cluster():
    cluster = ToyCluster(broker_count=2)
    async with running(cluster) as client:
        described = await client.describe_cluster()
    brokers = tuple(BrokerAddress(broker.id, "127.0.0.1", broker.port) for broker in cluster.brokers)
    assert described == ClusterDescription("toy", 1, brokers)


async def test_cluster_without_controller_reports_none():
    cluster = ToyCluster()
    cluster.controller_id = -1
    async with running(cluster) as client:
        assert (await client.describe_cluster()).controller_id is None
        assert (await client.create_topic("orders")).name == "orders"


async def test_second_bootstrap_address_is_used_when_the_first_fails():
    cluster = ToyCluster(broker_count=2)
    async with running(cluster) as client:
        await cluster.brokers[0].server.stop(drain_ms=0)
        assert (await client.describe_cluster()).cluster_id == "toy"


async def test_lost_connection_is_reopened():
    cluster = ToyCluster()
    async with running(cluster) as client:
        await client.describe_cluster()
        cluster.scripts[ApiKey.METADATA].extend([hang_up, hang_up])
        assert (await client.describe_cluster()).cluster_id == "toy"


@pytest.mark.usefixtures("patient_deadlines")
async def test_unreachable_cluster_fails_at_the_deadline_with_the_reason():
    async with serving() as served:
        host, port = served.address
        await served.server.stop(drain_ms=0)
        settings = ClientSettings(deadline_ms=300, backoff_ms=1)
        async with connect(f"kafka://{host}:{port}", settings) as client:
            with pytest.raises(UnavailableError, match=r"300 ms.*refused") as error:
                await client.describe_cluster()
    assert "exactlog serve" in error.value.hint


@pytest.mark.usefixtures("patient_deadlines")
async def test_silent_broker_fails_at_the_deadline():
    cluster = ToyCluster()
    cluster.scripts[ApiKey.METADATA].append(lambda *_: None)
    async with running(cluster, ClientSettings(deadline_ms=30)) as client:
        with pytest.raises(UnavailableError, match="30 ms"):
            await client.describe_cluster()


@pytest.mark.usefixtures("patient_deadlines")
async def test_deadline_error_names_the_broker_error():
    cluster = ToyCluster()
    cluster.add_topic("orders", leaders=(-1,))
    async with running(cluster, ClientSettings(deadline_ms=300, backoff_ms=1)) as client:
        with pytest.raises(UnavailableError, match=r"300 ms.*orders-0") as error:
            await client.list_offsets({TopicPartition("orders", 0): LATEST})
    assert error.value.kafka_error is ErrorCode.LEADER_NOT_AVAILABLE


# --- topics ---------------------------------------------------------------------------------------------------


async def test_list_topics_sorts_by_name_and_hides_internal_topics():
    cluster = ToyCluster()
    cluster.add_topic("b", leaders=(1, 1))
    cluster.add_topic("__internal", is_internal=True)
    cluster.add_topic("a")
    async with running(cluster) as client:
        assert await client.list_topics() == (
            TopicListing("a", UUID(int=3), 1, is_internal=False),
            TopicListing("b", UUID(int=1), 2, is_internal=False),
        )
        assert [topic.name for topic in await client.list_topics(include_internal=True)] == ["__internal", "a", "b"]


@pytest.mark.parametrize("highest", [0, 1, 9, 13])
async def test_list_topics_in_every_version(highest):
    cluster = ToyCluster(versions={ApiKey.METADATA: Versions(0, highest)})
    cluster.add_topic("a")
    async with running(cluster) as client:
        (listing,) = await client.list_topics()
    assert listing.name == "a"
    assert listing.topic_id == (UUID(int=1) if highest >= 10 else None)


async def test_describe_topic_sorts_partitions_and_includes_configs():
    cluster = ToyCluster(broker_count=2)
    topic = cluster.add_topic("orders", leaders=(1, -1, 2))
    topic.configs = {"retention.ms": "60000"}
    async with running(cluster) as client:
        described = await client.describe_topic("orders")
    assert [(partition.partition, partition.leader_id) for partition in described.partitions] == [
        (0, 1),
        (1, None),
        (2, 2),
    ]
    assert described.topic_id == topic.topic_id
    assert described.configs == (
        ConfigEntry("retention.ms", "60000", ConfigSource.DYNAMIC_TOPIC_CONFIG, is_read_only=False, is_sensitive=False),
        ConfigEntry("segment.bytes", "1024", ConfigSource.DEFAULT_CONFIG, is_read_only=False, is_sensitive=False),
    )


@pytest.mark.parametrize("highest", [0, 1, 4])
async def test_config_defaults_are_detected_in_every_version(highest):
    cluster = ToyCluster(versions={ApiKey.DESCRIBE_CONFIGS: Versions(0, highest)})
    cluster.add_topic("orders").configs = {"retention.ms": "60000"}
    async with running(cluster) as client:
        described = await client.describe_topic("orders")
    assert [config.is_default for config in described.configs] == [False, True]


async def test_unknown_config_source_maps_to_unknown():
    cluster = ToyCluster()
    cluster.add_topic("orders")
    config = DescribeConfigsResourceResult(name="new.key", config_source=99)
    result = DescribeConfigsResult(resource_name="orders", configs=(config,))
    cluster.scripts[ApiKey.DESCRIBE_CONFIGS].append(lambda *_: DescribeConfigsResponse(results=(result,)))
    async with running(cluster) as client:
        described = await client.describe_topic("orders")
    assert [config.source for config in described.configs] == [ConfigSource.UNKNOWN]


async def test_alter_configs_sets_and_resets():
    cluster = ToyCluster()
    topic = cluster.add_topic("orders")
    topic.configs = {"retention.ms": "1", "segment.ms": "2"}
    async with running(cluster) as client:
        await client.alter_topic_configs("orders", {"retention.ms": "3", "segment.ms": None})
        assert topic.configs == {"retention.ms": "3"}
        with pytest.raises(NotFoundError):
            await client.alter_topic_configs("others", {"retention.ms": "3"})


async def test_create_partitions_makes_them_usable():
    cluster = ToyCluster(broker_count=2)
    cluster.controller_id = 2
    cluster.add_topic("orders")
    cluster.scripts[ApiKey.METADATA].extend([cluster.handle_metadata] * 2)
    async with running(cluster) as client:
        assert (await client.create_partitions("orders", 3)).partition_count == 3
        assert (await client.list_offsets({TopicPartition("orders", 2): LATEST}))[
            TopicPartition("orders", 2)
        ].offset == 0
        with pytest.raises(KafkaError, match=r"orders .*2 partitions: INVALID_PARTITIONS"):
            await client.create_partitions("orders", 2)
        with pytest.raises(NotFoundError):
            await client.create_partitions("others", 2)
    assert cluster.brokers[0].requests_of(CreatePartitionsRequest) == []


async def test_create_partitions_waits_for_metadata():
    def as_before(broker, request, version):
        response = cluster.handle_metadata(broker, request, version)
        (topic,) = response.topics
        return msgspec.structs.replace(
            response, topics=(msgspec.structs.replace(topic, partitions=topic.partitions[-1:]),)
        )

    cluster = ToyCluster()
    cluster.add_topic("orders")
    async with running(cluster) as client:
        await client.describe_cluster()
        cluster.scripts[ApiKey.METADATA].extend([as_before, as_before])
        assert (await client.create_partitions("orders", 2)).partition_count == 2


async def test_describe_log_dirs_covers_every_broker():
    cluster = ToyCluster(broker_count=2)
    fill = cluster.add_topic("orders").logs[0]
    fill.batches += b"12345"
    place = TopicPartition("orders", 0)
    async with running(cluster) as client:
        assert await client.describe_log_dirs() == (
            LogDirectory(1, "/1", 100, 50, {place: 5}),
            LogDirectory(2, "/2", 100, 50, {place: 5}),
        )


async def test_old_broker_reports_no_disk_size():
    cluster = ToyCluster(versions={ApiKey.DESCRIBE_LOG_DIRS: Versions(0, 3)})
    async with running(cluster) as client:
        assert await client.describe_log_dirs() == (LogDirectory(1, "/1", None, None, {}),)


async def test_describe_topic_works_without_describe_configs():
    cluster = ToyCluster()
    del cluster.versions[ApiKey.DESCRIBE_CONFIGS]
    cluster.add_topic("orders")
    async with running(cluster) as client:
        assert (await client.describe_topic("orders")).configs == ()


async def test_missing_topic_is_not_found_and_not_created():
    cluster = ToyCluster()
    async with running(cluster) as client:
        with pytest.raises(NotFoundError, match="orders") as error:
            await client.describe_topic("orders")
    assert error.value.kafka_error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert error.value.code == "not-found"
    assert cluster.topics == {}


async def test_create_topic_makes_it_usable():
    cluster = ToyCluster()
    cluster.scripts[ApiKey.METADATA].extend(
        [
            cluster.handle_metadata,  # finds the controller
            lambda broker, request, version: MetadataResponse(
                topics=(cluster._topic_metadata("not yet", version),), controller_id=1
            ),
        ]
    )
    async with running(cluster) as client:
        listing = await client.create_topic("orders", partitions=3, config={"retention.ms": "1000"})
    assert listing == TopicListing("orders", UUID(int=1), 3, is_internal=False)
    (request,) = cluster.requests_of(CreateTopicsRequest)
    assert request.topics[0].replication_factor == -1
    assert cluster.topics["orders"].configs == {"retention.ms": "1000"}
    assert len(cluster.requests_of(MetadataRequest)) == 3


async def test_existing_topic_is_rejected_with_the_broker_message():
    cluster = ToyCluster()
    cluster.add_topic("orders")
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match=r"orders.*TOPIC_ALREADY_EXISTS.*the name is taken") as error:
            await client.create_topic("orders")
    assert error.value.kafka_error is ErrorCode.TOPIC_ALREADY_EXISTS


async def test_topic_defaults_need_broker_support():
    cluster = ToyCluster(versions={ApiKey.CREATE_TOPICS: Versions(0, 3)})
    async with running(cluster) as client:
        with pytest.raises(UnsupportedError, match=r"CreateTopics .*0 to 3.*4 to 7"):
            await client.create_topic("orders")
        assert (await client.create_topic("orders", partitions=2, replication_factor=1)).partition_count == 2


async def test_controller_change_is_followed():
    def not_controller(broker, request, version):
        cluster.controller_id = 2
        result = CreatableTopicResult(name="orders", error_code=ErrorCode.NOT_CONTROLLER)
        return CreateTopicsResponse(topics=(result,))

    cluster = ToyCluster(broker_count=2)
    cluster.scripts[ApiKey.CREATE_TOPICS].append(not_controller)
    async with running(cluster) as client:
        await client.create_topic("orders")
    assert len(cluster.brokers[1].requests_of(CreateTopicsRequest)) == 1


async def test_empty_response_is_malformed():
    cluster = ToyCluster()
    cluster.scripts[ApiKey.CREATE_TOPICS].append(lambda *_: CreateTopicsResponse())
    async with running(cluster) as client:
        with pytest.raises(DecodeError, match="orders"):
            await client.create_topic("orders")


@pytest.mark.parametrize("highest", [0, 5, 6])
async def test_delete_topic_in_every_version(highest):
    cluster = ToyCluster(versions={ApiKey.DELETE_TOPICS: Versions(0, highest)})
    cluster.add_topic("orders")
    async with running(cluster) as client:
        await client.delete_topic("orders")
        assert cluster.topics == {}
        with pytest.raises(NotFoundError, match="orders"):
            await client.delete_topic("orders")
    assert len(cluster.requests_of(DeleteTopicsRequest)) == 2


async def test_unknown_error_code_is_reported_by_number():
    result = CreatableTopicResult(name="orders", error_code=9_999)
    cluster = ToyCluster()
    cluster.scripts[ApiKey.CREATE_TOPICS].append(lambda *_: CreateTopicsResponse(topics=(result,)))
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match="9999") as error:
            await client.create_topic("orders")
    assert error.value.kafka_error is ErrorCode.UNKNOWN_SERVER_ERROR


# --- offsets --------------------------------------------------------------------------------------------------


def with_offsets() -> tuple[ToyCluster, list[TopicPartition]]:
    cluster = ToyCluster(broker_count=2)
    topic = cluster.add_topic("orders", leaders=(1, 2))
    for log, (start, stable, end) in zip(topic.logs, [(2, 5, 9), (0, 0, 0)], strict=True):
        log.log_start, log.last_stable_offset, log.log_end = start, stable, end
    return cluster, [TopicPartition("orders", partition) for partition in (0, 1)]


async def test_list_offsets_queries_each_leader():
    cluster, places = with_offsets()
    async with running(cluster) as client:
        for timestamp, isolation, expected in [
            (EARLIEST, IsolationLevel.READ_UNCOMMITTED, [2, 0]),
            (LATEST, IsolationLevel.READ_UNCOMMITTED, [9, 0]),
            (LATEST, IsolationLevel.READ_COMMITTED, [5, 0]),
            (123_456, IsolationLevel.READ_UNCOMMITTED, [None, None]),
        ]:
            found = await client.list_offsets(dict.fromkeys(places, timestamp), isolation=isolation)
            assert [found[place].offset for place in places] == expected
        assert found[places[0]] == ListedOffset(None, -1, -1)
        assert await client.list_offsets({}) == {}
    assert [len(broker.requests_of(ListOffsetsRequest)) for broker in cluster.brokers] == [4, 4]


async def test_list_offsets_retries_only_failed_partitions():
    cluster, places = with_offsets()
    async with running(cluster) as client:
        await client.list_offsets(dict.fromkeys(places, LATEST))
        cluster.topics["orders"].logs[0].leader_id = 2
        found = await client.list_offsets(dict.fromkeys(places, LATEST))
        assert [found[place].offset for place in places] == [9, 0]
    (last,) = cluster.brokers[1].requests_of(ListOffsetsRequest)[-1].topics
    assert [partition.partition_index for partition in last.partitions] == [0]


async def test_list_offsets_of_missing_partition_is_not_found():
    cluster, _ = with_offsets()
    async with running(cluster) as client:
        with pytest.raises(NotFoundError, match=r"orders.*\b2\b.*partition 7"):
            await client.list_offsets({TopicPartition("orders", 7): LATEST})


async def test_partition_missing_from_response_is_detected():
    cluster, places = with_offsets()
    cluster.scripts[ApiKey.LIST_OFFSETS].append(lambda *_: ListOffsetsResponse())
    async with running(cluster) as client:
        with pytest.raises(DecodeError, match="orders-0"):
            await client.list_offsets({places[0]: LATEST})


@pytest.mark.parametrize(("highest", "isolation", "message"), [(0, 0, "1 to 11"), (1, 1, "2 to 11")])
async def test_list_offsets_on_old_broker_is_unsupported(highest, isolation, message):
    cluster, places = with_offsets()
    cluster.versions[ApiKey.LIST_OFFSETS] = Versions(0, highest)
    async with running(cluster, SETTINGS) as client:
        with pytest.raises(UnsupportedError, match=message):
            await client.list_offsets({places[0]: LATEST}, isolation=IsolationLevel(isolation))


# --- deleting records -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("highest", [0, 1, 2])
async def test_delete_records_in_every_version(highest):
    cluster, places = with_offsets()
    cluster.versions[ApiKey.DELETE_RECORDS] = Versions(0, highest)
    async with running(cluster) as client:
        assert await client.delete_records({places[0]: 5, places[1]: HIGH_WATERMARK}) == {places[0]: 5, places[1]: 0}
        assert await client.delete_records({places[0]: 3}) == {places[0]: 5}
        assert await client.delete_records({places[0]: HIGH_WATERMARK}) == {places[0]: 9}
        assert await client.delete_records({}) == {}
    assert [len(broker.requests_of(DeleteRecordsRequest)) for broker in cluster.brokers] == [3, 1]


async def test_delete_records_reports_partial_success():
    cluster, places = with_offsets()
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match=r"orders-1.*OFFSET_OUT_OF_RANGE") as error:
            await client.delete_records({places[0]: 5, places[1]: 1})
        assert "1 of 2" in error.value.hint
        with pytest.raises(KafkaError) as alone:
            await client.delete_records({places[0]: 10})
        assert (alone.value.kafka_error, alone.value.hint) == (ErrorCode.OFFSET_OUT_OF_RANGE, "")
        with pytest.raises(NotFoundError, match="partition 7"):
            await client.delete_records({TopicPartition("orders", 7): 0})


async def test_delete_records_follows_a_new_leader():
    cluster, places = with_offsets()
    async with running(cluster) as client:
        await client.delete_records(dict.fromkeys(places, HIGH_WATERMARK))
        cluster.topics["orders"].logs[0].leader_id = 2
        assert await client.delete_records(dict.fromkeys(places, 0)) == {places[0]: 9, places[1]: 0}
    (last,) = cluster.brokers[1].requests_of(DeleteRecordsRequest)[-1].topics
    assert [partition.partition_index for partition in last.partitions] == [0]
