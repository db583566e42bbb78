"""Sizes and positions of a streamed directory, compared with the batches that were written."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.read.stream_offsets import Position
from exactlog.pipeline.read.stream_source import StreamedBroker, StreamedDirectory, open_stream_source
from exactlog.storage.fs.filesystem import OsFilesystem
from tests.support.partitions import ORDERS, DataDirectory, batch_of

COUNTS = (1, 3, 2, 7, 1, 1, 5, 2, 40, 1, 1, 1, 6, 3)
END = sum(COUNTS)


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """Return a source with `COUNTS` batches in several segments, and each batch's (start, end, size)."""
    root = tmp_path_factory.mktemp("data")
    config = TopicConfig(segment_bytes=600, index_interval_bytes=150)
    spans, start = [], 0
    with DataDirectory(OsFilesystem(), root=str(root), config=config) as disk:
        partition = disk.make()
        for count in COUNTS:
            batch = batch_of(*(b"%d" % number for number in range(count)))
            disk.commit(partition, batch)
            spans.append((start, start + count, len(batch)))
            start += count
    source = StreamedDirectory(ReadOptions(path=str(root)), ("offset",))
    source.extents()
    return source, spans


def piece(start, end):
    return Slice("orders", 0, start, end)


RANGES = st.tuples(st.integers(0, END), st.integers(0, END)).map(sorted)


@given(RANGES)
def test_slice_size_counts_a_cut_batch_in_proportion(directory, bounds):
    source, spans = directory
    start, end = bounds
    of_offsets = [size / (after - first) for first, after, size in spans for _ in range(first, after)]
    assert source.size(piece(start, end)) == pytest.approx(sum(of_offsets[start:end]), abs=1)


@given(st.integers(1, END))
def test_position_has_the_version_of_the_preceding_offset(directory, offset):
    source, spans = directory
    (extent,) = source.extents().values()
    version = next(number for number, (first, behind, _) in enumerate(spans, 1) if first < offset <= behind)
    assert source.position_at(ORDERS, extent, offset, 5) == Position(offset, version, 5)


def test_options_select_the_source_class():
    directory = open_stream_source(ReadOptions(path="/nowhere", starting_version=3), ("offset",))
    assert isinstance(directory, StreamedDirectory)
    assert directory.cluster_id is None
    assert isinstance(open_stream_source(ReadOptions(bootstrap="127.0.0.1:1"), ("offset",)), StreamedBroker)


def test_broker_position_has_no_version():
    broker = StreamedBroker(ReadOptions(bootstrap="127.0.0.1:1"))
    place = TopicPartition("orders", 0)
    broker.check_versions(place, Position(7))
    assert broker.position_at(place, None, 7, None) == Position(7)
