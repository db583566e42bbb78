"""ListOffsets and DescribeProducers with transactions: the last stable offset, markers and open transactions."""

import pytest

from exactlog.core.protocol.messages.describe_producers import DescribeProducersRequest, DescribeProducersTopic
from exactlog.testing import Broker
from tests.support.isolated_reader import COMMITTED, UNCOMMITTED
from tests.support.raw_client import RawClient
from tests.support.transactions import BrokerWriter

pytestmark = pytest.mark.both_engines

LATEST, EARLIEST, MAX_TIMESTAMP = -1, -2, -3
SOME_TIME = 1_700_000_000_000


@pytest.fixture
def writer(broker, topic):
    return BrokerWriter(broker, topic.name)


@pytest.fixture
def list_offset(raw, topic):
    """Return a function that looks up a timestamp and returns (offset, timestamp)."""

    def ask(time, isolation=UNCOMMITTED):
        response = raw.list_offset(topic, time, isolation_level=isolation)
        assert response.error_code == 0
        return response.offset, response.timestamp

    return ask


# --- ListOffsets --------------------------------------------------------------------------------------------------


def test_latest_offset_is_the_last_stable_offset_for_read_committed(list_offset, writer):
    writer.plain(b"a")
    writer.write(1, b"b")
    writer.write(2, b"c")
    writer.commit(2)
    assert (list_offset(LATEST, COMMITTED), list_offset(LATEST)) == ((1, -1), (4, -1))

    writer.abort(1)

    assert (list_offset(LATEST, COMMITTED), list_offset(LATEST)) == ((5, -1), (5, -1))


@pytest.mark.parametrize("version", [2, 6, 7, 11])
def test_isolation_level_is_honoured_in_every_version_that_has_it(raw, topic, writer, version):
    writer.write(1, b"a")

    offsets = [
        raw.list_offset(topic, LATEST, version=version, isolation_level=level).offset
        for level in (UNCOMMITTED, COMMITTED)
    ]

    assert offsets == [1, 0]


def test_timestamp_lookup_skips_markers(list_offset, writer):
    """The markers have later timestamps than all records."""
    writer.write(1, b"a", timestamp_ms=SOME_TIME)
    writer.commit(1)
    writer.write(1, b"b", timestamp_ms=SOME_TIME + 10)
    writer.commit(1)

    assert list_offset(SOME_TIME + 1) == (2, SOME_TIME + 10)
    assert list_offset(SOME_TIME + 11) == (-1, -1)


def test_timestamp_lookup_finds_aborted_records_as_in_kafka(list_offset, writer):
    writer.write(1, b"a", timestamp_ms=SOME_TIME)
    writer.abort(1)

    assert list_offset(SOME_TIME, COMMITTED) == (0, SOME_TIME)


def test_read_committed_timestamp_lookup_stops_at_the_last_stable_offset(list_offset, writer):
    writer.plain(b"a", timestamp_ms=SOME_TIME)
    writer.write(1, b"b", timestamp_ms=SOME_TIME + 10)
    writer.plain(b"c", timestamp_ms=SOME_TIME + 20)

    assert list_offset(SOME_TIME + 5) == (1, SOME_TIME + 10)
    assert list_offset(SOME_TIME + 5, COMMITTED) == (-1, -1)
    assert list_offset(SOME_TIME, COMMITTED) == (0, SOME_TIME)


def test_max_timestamp_ignores_markers(list_offset, writer):
    writer.write(1, b"a", timestamp_ms=SOME_TIME)
    writer.write(1, b"b", timestamp_ms=SOME_TIME + 20)
    writer.write(1, b"c", timestamp_ms=SOME_TIME + 10)
    writer.commit(1)

    assert list_offset(MAX_TIMESTAMP) == (1, SOME_TIME + 20)


def test_read_committed_max_timestamp_considers_only_stable_records(list_offset, writer):
    writer.plain(b"a", timestamp_ms=SOME_TIME + 5)
    writer.plain(b"b", timestamp_ms=SOME_TIME)
    writer.write(1, b"c", timestamp_ms=SOME_TIME + 30)

    assert list_offset(MAX_TIMESTAMP) == (2, SOME_TIME + 30)
    assert list_offset(MAX_TIMESTAMP, COMMITTED) == (0, SOME_TIME + 5)


def test_log_with_only_markers_has_no_timestamps(list_offset, writer):
    writer.abort(1)

    assert list_offset(MAX_TIMESTAMP) == (-1, -1)
    assert list_offset(0) == (-1, -1)
    assert list_offset(LATEST) == (1, -1)


def test_deleting_records_of_an_open_transaction_moves_the_last_stable_offset(raw, topic, list_offset, writer):
    writer.write(1, b"a")
    writer.write(1, b"b")
    raw.delete_records(topic, 1)

    assert [list_offset(EARLIEST)[0], list_offset(LATEST, COMMITTED)[0], list_offset(LATEST)[0]] == [1, 1, 2]
    assert list_offset(MAX_TIMESTAMP, COMMITTED) == (-1, -1)
    assert list_offset(0, COMMITTED) == (-1, -1)


# --- DescribeProducers --------------------------------------------------------------------------------------------


def producers_of(raw, topic):
    asked = DescribeProducersTopic(name=topic.name, partition_indexes=(0,))
    ((partition,),) = [part.partitions for part in raw.ask(DescribeProducersRequest(topics=(asked,)), 0).topics]
    assert partition.error_code == 0
    return [
        (
            each.producer_id,
            each.producer_epoch,
            each.last_sequence,
            each.coordinator_epoch,
            each.current_txn_start_offset,
        )
        for each in partition.active_producers
    ]


def test_producer_is_described_with_the_start_of_its_open_transaction(raw, topic, writer):
    writer.plain(b"of nobody")
    writer.write(1, b"a", b"b")
    writer.write(2, b"c")
    writer.write(1, b"d")
    assert producers_of(raw, topic) == [(1, 0, 2, -1, 1), (2, 0, 0, -1, 3)]

    writer.commit(2, coordinator_epoch=5)

    assert producers_of(raw, topic) == [(1, 0, 2, -1, 1), (2, 0, 0, 5, -1)]


def test_marker_with_a_new_epoch_updates_the_epoch_and_resets_the_sequence(raw, topic, writer):
    writer.write(1, b"a")
    writer.abort(1, epoch=1, coordinator_epoch=2)
    assert producers_of(raw, topic) == [(1, 1, -1, 2, -1)]

    writer.write(1, b"b", epoch=1)

    assert producers_of(raw, topic) == [(1, 1, 0, 2, 2)]


def test_marker_updates_the_last_timestamp_of_its_producer(broker, raw, topic, writer):
    before_ms = broker.clock.now_ms()
    writer.write(1, b"a", timestamp_ms=SOME_TIME)
    writer.commit(1)
    asked = DescribeProducersTopic(name=topic.name, partition_indexes=(0,))
    ((partition,),) = [part.partitions for part in raw.ask(DescribeProducersRequest(topics=(asked,)), 0).topics]

    (producer,) = partition.active_producers
    assert producer.last_timestamp >= before_ms


def test_coordinator_epoch_survives_a_restart(tmp_path):
    with Broker(tmp_path) as broker:
        with RawClient(broker.port) as raw:
            topic = raw.create_topic()
            writer = BrokerWriter(broker, topic.name)
            writer.write(1, b"a")
            writer.commit(1, coordinator_epoch=3)
            before = producers_of(raw, topic)
        broker.kill()
        broker.start()
        with RawClient(broker.port) as raw:
            assert producers_of(raw, topic) == before == [(1, 0, 0, 3, -1)]
