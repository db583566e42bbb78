"""The broker source against a fake cluster that can give responses that are rare in a real one."""

import asyncio
import itertools
import threading
from concurrent.futures import thread as executors
from contextlib import closing
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from exactlog.client.adapters import ClientUrlError
from exactlog.client.ports import ClientSettings
from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import (
    DamageError,
    KafkaError,
    NotFoundError,
    OffsetOutOfRangeError,
    UnavailableError,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.model.metrics import Registry
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.describe_log_dirs import DescribeLogDirsResponse
from exactlog.core.protocol.messages.fetch import (
    AbortedTransaction,
    FetchableTopicResponse,
    FetchResponse,
    PartitionData,
)
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import BATCH_OVERHEAD, checksum, decode_header
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.core.record.record_format import decode_records
from exactlog.network import NetworkLimits, TcpServer
from exactlog.pipeline.read import broker_source
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice
from tests.support.stored_bytes import build_marker_batch
from tests.unit.client.toy_broker import SETTINGS, ToyCluster, running
from tests.unit.network.harness import ManualClock

ORDERS = TopicPartition("orders", 0)


def batch(*values: bytes, producer_id: int = -1, **options) -> bytes:
    if producer_id >= 0:
        options |= {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": 0, "is_transactional": True}
    return build_batch([NewRecord(value, timestamp_ms=0) for value in values], **options)


def cluster_with(*batches: bytes) -> ToyCluster:
    """Return a cluster with one partition that holds these batches."""
    cluster = ToyCluster()
    (log,) = cluster.add_topic("orders").logs
    for each in batches:
        log.append(each)
    return cluster


async def asked(cluster: ToyCluster, work, *, settings=SETTINGS, **options):
    """Run `work` on a source of the cluster. The source has its own event loop, so it runs in another thread."""
    for broker in cluster.brokers:  # a server cannot be restarted
        broker.server = TcpServer(broker, NetworkLimits(), Registry(), ManualClock())
    async with running(cluster):
        bootstrap = f"127.0.0.1:{cluster.brokers[0].port}"

        def run():
            source = BrokerSource(ReadOptions(bootstrap=bootstrap, **options), settings)
            try:
                return work(source)
            finally:
                source.close()

        return await asyncio.to_thread(run)


def piece(start: int, end: int, **fields) -> Slice:
    return Slice("orders", 0, start, end, **fields)


def values(source: BrokerSource, start: int, end: int) -> list[bytes]:
    """Return the visible values in an offset range."""
    return [
        record.value
        for found in source.batches(piece(start, end))
        for record in decode_records(stored(found.header, found.records))
        if found.start_offset <= record.offset < found.end_offset
    ]


def stored(header, records: bytes) -> bytes:
    """Rebuild an uncompressed batch from a header and its records."""
    placed = bytearray(build_batch([NewRecord(b"", timestamp_ms=0)], base_offset=header.base_offset))
    del placed[BATCH_OVERHEAD:]
    placed += records
    placed[8:12] = (len(placed) - 12).to_bytes(4, "big")
    placed[57:61] = header.record_count.to_bytes(4, "big")
    return bytes(placed)


async def test_extents_have_current_offsets_sizes_and_ids():
    cluster = cluster_with(batch(b"0", b"1"), batch(b"2"))
    (log,) = cluster.topics["orders"].logs
    log.log_start, log.last_stable_offset = 1, 2
    cluster.add_topic("__of_its_own", is_internal=True)

    def look(source):
        return source.extents(), source.cluster_id, source.topic_ids

    size = len(log.batches)
    committed, cluster_id, topic_ids = await asked(cluster, look)
    assert committed == {ORDERS: Extent(1, 2, size_bytes=size)}
    assert (cluster_id, topic_ids) == ("toy", {"orders": str(UUID(int=1))})
    uncommitted, *_ = await asked(cluster, look, isolation=IsolationLevel.READ_UNCOMMITTED)
    assert uncommitted == {ORDERS: Extent(1, 3, size_bytes=size)}
    named, *_ = await asked(cluster, look, topics=("__of_its_own",))
    assert named == {TopicPartition("__of_its_own", 0): Extent(0, 0)}


async def test_new_topics_and_partitions_are_discovered():
    cluster = cluster_with(batch(b"0"))

    def look_twice(source):
        before = set(source.extents())
        cluster.add_topic("payments", leaders=(1, 1))
        return before, set(source.extents())

    before, after = await asked(cluster, look_twice)
    assert before == {ORDERS}
    assert after == {ORDERS, TopicPartition("payments", 0), TopicPartition("payments", 1)}


async def test_missing_topic_is_reported():
    with pytest.raises(NotFoundError, match="topic payments"):
        await asked(cluster_with(), lambda source: source.extents(), topics=("orders", "payments"))


@pytest.mark.parametrize("compression", Compression)
async def test_batches_are_decompressed_and_limited_to_the_slice(compression):
    cluster = cluster_with(batch(b"0", b"1", b"2", compression=compression), batch(b"3", b"4"))
    assert await asked(cluster, lambda source: values(source, 1, 4)) == [b"1", b"2", b"3"]
    assert await asked(cluster, lambda source: source.count_rows(piece(1, 4))) == 3
    assert await asked(cluster, lambda source: source.count_rows(piece(0, 5))) == 5
    assert await asked(cluster, lambda source: values(source, 3, 3)) == []


async def test_batch_after_the_slice_end_is_excluded():
    cluster = cluster_with(batch(b"0"))
    (log,) = cluster.topics["orders"].logs
    log.log_end += 5  # a gap left by compaction
    log.append(batch(b"6"))

    def first_offsets(source):
        return [[found.header.base_offset for found in source.batches(piece(0, end))] for end in (1, 4, 6, 7)]

    assert await asked(cluster, first_offsets) == [[0], [0], [0], [0, 6]]


async def test_aborted_records_are_neither_read_nor_counted():
    cluster = cluster_with(
        batch(b"aborted", producer_id=7),
        batch(b"1"),
        build_marker_batch(TransactionMarker(False, 0), producer_id=7, producer_epoch=0, timestamp_ms=0),
        batch(b"3"),
    )
    cluster.topics["orders"].logs[0].aborted.append(AbortedTransaction(producer_id=7, first_offset=0))
    assert await asked(cluster, lambda source: values(source, 0, 4)) == [b"1", b"3"]
    assert await asked(cluster, lambda source: source.count_rows(piece(0, 4))) == 2
    everything = {"isolation": IsolationLevel.READ_UNCOMMITTED, "include_control": True}
    assert await asked(cluster, lambda source: source.count_rows(piece(0, 4)), **everything) == 4


@pytest.mark.parametrize("isolation", IsolationLevel)
async def test_empty_fetch_before_the_end_of_a_slice_is_retried(isolation):
    """Kafka returns empty responses while a read from tiered storage is slow."""
    cluster = cluster_with(batch(b"0"), batch(b"1"))

    def empty(broker, request, version):
        (topic,) = request.topics
        looked = PartitionData(partition_index=0, high_watermark=2, last_stable_offset=2)
        response = FetchableTopicResponse(topic=topic.topic, topic_id=topic.topic_id, partitions=(looked,))
        return FetchResponse(responses=(response,))

    cluster.scripts[ApiKey.FETCH].extend([empty, empty])
    assert await asked(cluster, lambda source: values(source, 0, 2), isolation=isolation) == [b"0", b"1"]


@pytest.mark.usefixtures("patient_deadlines")
async def test_slice_that_extends_past_the_log_fails_at_the_deadline():
    settings = replace(SETTINGS, deadline_ms=500)

    with pytest.raises(UnavailableError):
        await asked(cluster_with(batch(b"0")), lambda source: values(source, 0, 9), settings=settings)


async def test_deleted_records_are_reported_with_the_log_start():
    cluster = cluster_with(batch(b"0"), batch(b"1"), batch(b"2"))
    cluster.topics["orders"].logs[0].log_start = 2
    with pytest.raises(OffsetOutOfRangeError, match=r"topic orders, partition 0, offset 0\b.* 2\b") as told:
        await asked(cluster, lambda source: values(source, 0, 3))
    assert "offset 2" in told.value.hint


async def test_corrupt_batch_is_reported_with_its_offset():
    cluster = cluster_with(batch(b"0"), batch(b"1"))
    cluster.topics["orders"].logs[0].batches[-1] ^= 1
    with pytest.raises(DamageError, match=r"topic orders, partition 0, offset 1\b.*checksum"):
        await asked(cluster, lambda source: values(source, 0, 2))
    assert await asked(cluster, lambda source: values(source, 0, 1)) == [b"0"]


@pytest.mark.parametrize("work", [lambda source: values(source, 0, 2), lambda source: source.count_rows(piece(0, 1))])
async def test_decompression_failure_is_reported_with_its_offset(work):
    damaged = bytearray(batch(b"0", b"0" * 100, compression=Compression.GZIP))
    damaged[BATCH_OVERHEAD + 12 :] = bytes(len(damaged) - BATCH_OVERHEAD - 12)
    header = decode_header(damaged)
    damaged[17:21] = checksum(damaged, 0, header.size_bytes).to_bytes(4, "big")
    with pytest.raises(DamageError, match=r"topic orders, partition 0, offset 0\b.*gzip"):
        await asked(cluster_with(bytes(damaged)), work)


async def test_topic_recreated_during_a_read_fails_the_read():
    cluster = cluster_with(batch(b"0"))

    def make_again(broker, request, version):
        del cluster.topics["orders"]
        cluster.add_topic("others")
        log = cluster.add_topic("orders").logs[0]
        log.append(batch(b"another"))
        (topic,) = request.topics
        rejected = PartitionData(partition_index=0, error_code=ErrorCode.UNKNOWN_TOPIC_ID)
        response = FetchableTopicResponse(topic=topic.topic, topic_id=topic.topic_id, partitions=(rejected,))
        return FetchResponse(responses=(response,))

    cluster.scripts[ApiKey.FETCH].append(make_again)
    with pytest.raises(NotFoundError, match="topic orders"):
        await asked(cluster, lambda source: values(source, 0, 1))


async def test_source_works_inside_a_running_event_loop_as_in_a_notebook():
    async def cell(source):
        with closing(source):
            return source.extents()[ORDERS].end_offset, values(source, 0, 2)

    found = await asked(cluster_with(batch(b"0", b"1")), lambda source: asyncio.run(cell(source)))

    assert found == (2, [b"0", b"1"])


async def test_error_inside_a_running_event_loop_reaches_the_caller():
    async def cell(source):
        with closing(source), pytest.raises(KafkaError, match="offset 5 is past the end"):
            values(source, 5, 6)

    await asked(cluster_with(batch(b"0")), lambda source: asyncio.run(cell(source)))


async def test_source_closes_while_an_executor_is_taking_work():
    """The garbage collector can close an abandoned source on an event loop's thread, in the middle of a `submit`."""
    closed = threading.Event()

    async def collect(source):
        source.close()
        closed.set()

    def close_during_submit(source):
        source.extents()
        collector = threading.Thread(target=asyncio.run, args=(collect(source),))
        with executors._global_shutdown_lock:
            collector.start()
            in_time = closed.wait(20)
        collector.join()
        return in_time

    assert await asked(cluster_with(batch(b"0")), close_during_submit)


async def test_denied_size_lookup_is_tolerated_and_not_repeated():
    cluster = cluster_with(batch(b"0"))
    cluster.scripts[ApiKey.DESCRIBE_LOG_DIRS].append(
        lambda *_: DescribeLogDirsResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    )

    def look_twice(source):
        return source.extents(), source.extents()

    assert await asked(cluster, look_twice) == ({ORDERS: Extent(0, 1)}, {ORDERS: Extent(0, 1)})
    assert not cluster.scripts[ApiKey.DESCRIBE_LOG_DIRS]


async def test_byte_limit_uses_the_average_size_per_offset():
    cluster = cluster_with(*(batch(b"%d" % number) for number in range(10)))
    average = len(cluster.topics["orders"].logs[0].batches) // 10

    def measure(source):
        source.extents()
        return [source.size(piece(start, end)) for start, end in ((0, 10), (4, 4), (4, 7))]

    assert await asked(cluster, measure) == [10 * average, 0, 3 * average]


async def test_size_of_a_previously_empty_partition_is_refreshed():
    cluster = cluster_with()

    def measure(source):
        source.extents()
        cluster.topics["orders"].logs[0].append(batch(b"0"))
        source.extents()
        return source.size(piece(0, 1))

    assert await asked(cluster, measure) == len(batch(b"0"))


async def test_byte_limit_without_the_right_to_ask_for_sizes_uses_a_sample():
    cluster = cluster_with(*[batch(b"0", b"1")] * 5)
    rejection = DescribeLogDirsResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    cluster.scripts[ApiKey.DESCRIBE_LOG_DIRS].extend([lambda *_: rejection] * 2)

    def measure(source):
        source.extents()
        return source.size(piece(0, 10)), source.size(piece(0, 4))

    size = len(batch(b"0", b"1"))
    assert await asked(cluster, measure) == (5 * size, 2 * size)


def test_unreachable_broker_fails_at_the_contact_timeout(monkeypatch):
    monkeypatch.setattr(broker_source, "CONTACT_MS_MAX", 200)
    source = BrokerSource(ReadOptions(bootstrap="127.0.0.1:1"), ClientSettings(deadline_ms=3_600_000))
    with pytest.raises(UnavailableError, match=r"127\.0\.0\.1:1\b.* 200 ms.*refused") as told:
        source.extents()
    source.close()
    assert "bootstrap" in told.value.hint


def test_malformed_address_is_rejected():
    with pytest.raises(ClientUrlError, match="HOST:PORT"):
        BrokerSource(ReadOptions(bootstrap="127.0.0.1:9092/x"))


@given(
    start=st.integers(0, 10_000),
    count=st.integers(1, 3_000_000),
    size=st.integers(0, 10_000_000),
    bytes_max=st.integers(1, 10_000_000),
)
def test_split_slices_are_contiguous_and_complete(start, count, size, bytes_max):
    whole = piece(start, start + min(count, 5_000), size_bytes=size, first_row=3)
    pieces = BrokerSource(ReadOptions(bootstrap="127.0.0.1:1")).split(whole, bytes_max=bytes_max)
    assert [pieces[0].start_offset, pieces[-1].end_offset] == [whole.start_offset, whole.end_offset]
    assert all(left.end_offset == right.start_offset for left, right in itertools.pairwise(pieces))
    assert all(each.start_offset < each.end_offset for each in pieces)
    assert all(each.size_bytes <= bytes_max or each.end_offset - each.start_offset == 1 for each in pieces)
    assert [each.first_row for each in pieces] == [3] + [None] * (len(pieces) - 1)


def test_slice_of_unknown_size_is_split_by_offsets():
    pieces = BrokerSource(ReadOptions(bootstrap="127.0.0.1:1")).split(piece(0, 1_200_000), bytes_max=1)
    assert [(each.start_offset, each.end_offset) for each in pieces] == [
        (0, 400_000),
        (400_000, 800_000),
        (800_000, 1_200_000),
    ]
