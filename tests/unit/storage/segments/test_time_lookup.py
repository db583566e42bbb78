"""Lookups by time pause during long work, and cope with batches that were stored without validation."""

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.log.retention import Retention
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.steps import run_steps
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import BATCH_OVERHEAD, decode_header, replace_header
from exactlog.core.record.record_format import SLICE_BYTES
from exactlog.storage.partition.retention import find_retained_start
from tests.support.partitions import DataDirectory, batch_of


def unset(*times):
    """Return a batch whose header has -1 as its largest timestamp, as sarama writes it."""
    batch = build_batch([NewRecord(b"v", timestamp_ms=time) for time in times], compression=Compression.GZIP)
    header = decode_header(batch)
    replace_header(batch, header, attributes=header.attributes, max_timestamp=-1)
    return batch


@pytest.fixture(params=["appended", "reopened"])
def stored(request):
    """Return a function that stores batches, and returns their partition."""
    with DataDirectory(config=TopicConfig(index_interval_bytes=100, segment_bytes=400)) as disk:

        def store(*batches):
            partition = disk.make()
            disk.commit(partition, *batches)
            if request.param == "reopened":
                disk.close_cleanly()
                disk.restart()
                partition = disk.open()
            return partition

        yield store


def test_lookup_finds_records_in_batches_without_a_largest_timestamp(stored):
    times = [(10, 30, 20), (40, 50), (60, 75), (70, 80), (90, 130, 100), (110, 120)]
    partition = stored(*[unset(*each) for each in times], batch_of(b"v", timestamp_ms=125))
    flat, end = [time for each in times for time in each] + [125], partition.high_watermark
    assert len(partition.segments) > 1

    for wanted in range(0, 140, 5):
        found = run_steps(partition.committed.find_by_time(wanted, end_offset=end))
        assert (found and found.offset) == next((at for at, time in enumerate(flat) if time >= wanted), None)
    assert run_steps(partition.committed.find_latest_in_time(end_offset=end)).offset == flat.index(130)


def test_retention_uses_the_records_of_a_last_batch_without_a_largest_timestamp(stored):
    partition = stored(batch_of(b"v", timestamp_ms=5), unset(1_000, 2_000))

    assert find_retained_start(partition.segments, Retention(ms=100), now_ms=2_100) is None
    assert find_retained_start(partition.segments, Retention(ms=100), now_ms=2_101) == 3


def test_lookup_in_an_undecodable_batch_fails(stored):
    batch = build_batch([NewRecord(b"v", timestamp_ms=5)])
    batch[BATCH_OVERHEAD:] = b"\xff" * (len(batch) - BATCH_OVERHEAD)
    replace_header(batch, decode_header(batch), attributes=0, max_timestamp=5)

    with pytest.raises(DecodeError):
        run_steps(stored(batch).committed.find_by_time(0, end_offset=1))


def test_lookup_pauses_once_for_each_slice_of_a_large_batch(stored):
    records = [NewRecord(bytes(SLICE_BYTES), timestamp_ms=1)] * 10 + [NewRecord(b"", timestamp_ms=2)]
    partition = stored(build_batch(records))

    assert list(partition.committed.find_by_time(2, end_offset=11)) == [None] * 10
