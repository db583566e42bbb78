"""A strict share fetch gets about its records, from a batch that is decoded once."""

import asyncio

import pytest

from exactlog.broker.state.batch_slices import IDLE_MS_MAX, BatchSlices
from exactlog.broker.state.long_work import LongWork
from exactlog.core.codec.compression import Compression
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import crc_is_valid, decode_header, iter_headers, set_log_append_time
from exactlog.core.record.batch_rewriting import KeptRecords, keep_records
from exactlog.core.record.record_format import decode_records, open_records


class CountedWork(LongWork):
    count = 0

    async def run(self, steps):
        self.count += 1
        return await super().run(steps)


@pytest.fixture
def work():
    return CountedWork()


@pytest.fixture
def trim(work):
    """Trim with a cache that is full after one batch."""
    slices = BatchSlices(bytes_max=1)
    return lambda batches, *offsets, now_ms=0, next_offset=0: slices.trim(
        "g", batches, range(*offsets), next_offset=next_offset, work=work, now_ms=now_ms
    )


def jobs(value=b"job", **options):
    return build_batch([NewRecord(value, b"%d" % n, (("trace", None),), 9_000 - n) for n in range(600)], **options)


def records_in(batches):
    assert all(crc_is_valid(batches, position) for position, _ in iter_headers(batches))
    return [record for position, _ in iter_headers(batches) for record in decode_records(batches, position)]


@pytest.mark.parametrize("compression", Compression)
async def test_concurrent_fetches_get_their_own_records_from_one_decoding(trim, work, compression):
    batch = jobs(compression=compression)

    slices = await asyncio.gather(*(trim(batch, first, first + 20) for first in range(0, 600, 20)))

    assert records_in(b"".join(slices)) == records_in(batch)
    assert [decode_header(each).next_offset for each in slices] == list(range(20, 601, 20))
    assert work.count == 1


async def test_range_across_batches_is_cut_at_both_ends_and_keeps_append_times(trim):
    batches = bytearray(b"".join(jobs(base_offset=base) for base in (0, 600, 1_200)))
    set_log_append_time(batches, 0, timestamp_ms=77)

    assert records_in(await trim(batches, 598, 1_201)) == records_in(batches)[598:1_201]


@pytest.mark.parametrize(("offset", "sent"), [(4, 4), (5, 6), (599, 598)])
async def test_offset_that_compaction_removed_gets_a_neighbour(trim, offset, sent):
    batch = jobs()
    cursor = open_records(batch, decode_header(batch))
    stored = [cursor.content[cursor.start : cursor.position] for _ in iter(cursor.advance, False)]
    compacted = keep_records(decode_header(batch), KeptRecords(b"".join(stored[::2]), 300), delete_horizon_ms=None)

    assert records_in(await trim(compacted, offset, offset + 1)) == [records_in(batch)[sent]]


async def test_rewritten_batch_is_not_served_from_the_cache(trim):
    await trim(jobs(b"secret", compression=Compression.LZ4), 1)

    assert records_in(await trim(jobs(b"erased", compression=Compression.LZ4), 1))[0].value == b"erased"


async def test_full_cache_sends_whole_batches_until_an_index_is_idle(trim):
    other = jobs(b"other")
    await trim(jobs(), 1)

    assert await trim(other, 1, now_ms=IDLE_MS_MAX - 1) == other
    assert len(records_in(await trim(other, 1, now_ms=IDLE_MS_MAX))) == 1


async def test_retry_leaves_no_index_in_the_cache(trim):
    await trim(jobs(), 1, next_offset=600)

    assert len(records_in(await trim(jobs(b"other"), 1))) == 1


async def test_batch_is_sent_whole_if_that_is_smaller_or_it_is_malformed(trim):
    for batch in (jobs()[:-1] + b"\x7e", jobs(bytes(1_000), compression=Compression.GZIP)):
        assert await trim(batch, 100) == batch
