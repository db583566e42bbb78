"""An exactlog broker counts the rows of a range, so that planning `row_seq` fetches no records."""

from contextlib import closing
from itertools import combinations

import pytest

from exactlog.client.wire import record_counts
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.errors import ExactlogError
from exactlog.log import compact_topics
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.source import Slice
from exactlog.storage.segments import record_count
from exactlog.testing import Broker, ErrorCode
from tests.support.partitions import FIRST_MS
from tests.support.raw_client import RawClient
from tests.support.stream_queries import StreamQuery
from tests.support.transactions import BrokerWriter

VISIBLE = {"read_committed": [0, 1, 2, 5, 8, 9], "read_uncommitted": [0, 1, 2, 3, 4, 5, 8, 9]}


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        running.create_topic("t")
        writer = BrokerWriter(running, "t")
        writer.plain(b"0", b"1", b"2")
        writer.write(1, b"3", b"4")
        writer.write(2, b"5")
        writer.abort(1)
        writer.commit(2)
        writer.write(1, b"8", b"9")
        writer.commit(1)
        yield running


def without_fetches(broker):
    return broker.faults.fail("Fetch", ErrorCode.TOPIC_AUTHORIZATION_FAILED)


@pytest.mark.parametrize("is_tiny", [True, False])
@pytest.mark.parametrize("isolation", VISIBLE)
def test_count_of_every_range_equals_its_visible_records(broker, monkeypatch, isolation, is_tiny):
    if is_tiny:
        monkeypatch.setattr(record_counts, "_OFFSETS_PER_REQUEST", 4)
        monkeypatch.setattr(record_count, "HEADERS_PER_STEP", 1)
    options = parse_read_options({"bootstrap": broker.bootstrap_servers, "isolation": isolation})
    with closing(BrokerSource(options)) as source, without_fetches(broker):
        for start, end in combinations(range(12), 2):
            assert source.count_rows(Slice("t", 0, start, end)) == sum(start <= n < end for n in VISIBLE[isolation])
        with pytest.raises(ExactlogError):  # The broker does not count beyond its end, so the source fetches.
            source.count_rows(Slice("t", 0, 0, 12))


def test_stream_plans_several_numbered_tasks_without_a_fetch(broker, monkeypatch):
    query = StreamQuery(("offset", "row_seq"), bootstrap=broker.bootstrap_servers, maxBytesPerPartition=200).restart()
    with monkeypatch.context() as patched:
        patched.delattr(BrokerSource, "_fetched")
        start = query.reader.initialOffset()
        end = query.reader.latestOffset(start, query.reader.getDefaultReadLimit())
        assert len(query.reader.partitions(start, end)) > 1

    assert query.read(start, end) == list(zip(VISIBLE["read_committed"], range(6), strict=True))
    query.reader.stop()


def test_count_inside_a_compacted_batch_leaves_out_its_gaps(tmp_path):
    with Broker(tmp_path) as running, RawClient(running.port) as raw:
        topic = raw.create_topic("t", cleanup_policy="compact", segment_bytes=300)
        for keys in ("abacad", "de", "fghijk"):
            raw.produce(topic, build_batch([NewRecord(b"v" * 25, key.encode(), timestamp_ms=FIRST_MS) for key in keys]))
    compact_topics(tmp_path)
    kept = [1, 3, 4, 6, 7]

    with Broker(tmp_path) as running, without_fetches(running):
        options = parse_read_options({"bootstrap": running.bootstrap_servers})
        with closing(BrokerSource(options)) as source:
            for start, end in combinations(range(9), 2):
                assert source.count_rows(Slice("t", 0, start, end)) == sum(start <= n < end for n in kept)
