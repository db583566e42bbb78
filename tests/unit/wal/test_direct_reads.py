"""An embedded region reads without Fetch requests, and gets the entries and errors that those would return."""

import pytest

from exactlog.client import NewRecord, connect
from exactlog.client.wire.consumer import FetchLoop
from exactlog.core.wal.entry_runs import encode_entries
from exactlog.core.wal.errors import UnreadableRecordError
from exactlog.node import direct_log
from exactlog.wal import Included, RegionTopicsError, Wal

DATA = "wal_data_1"
PAYLOADS = [b"payload-%03d" % number for number in range(300)]


@pytest.fixture(params=[1, 2**20], ids=["one batch in a read", "all batches"])
async def wal(request, tmp_path, monkeypatch):
    monkeypatch.setattr(direct_log, "_READ_BYTES_MAX", request.param)
    async with Wal.open(f"embedded:{tmp_path}", clean_interval_s=None) as opened:
        yield opened


@pytest.fixture
async def region(wal):
    opened = await wal.open_region(1, create=True)
    for first in range(0, len(PAYLOADS), 100):
        await opened.write(3, PAYLOADS[first : first + 100])
    return opened


@pytest.fixture
async def client(wal):
    async with connect(f"kafka://{wal._backend.bootstrap_servers}") as connected:
        yield connected


@pytest.fixture
def fetches(monkeypatch):
    """The offset of each Fetch request."""
    offsets, fetch = [], FetchLoop.fetch_round
    monkeypatch.setattr(FetchLoop, "fetch_round", lambda self: offsets.extend(self.positions.values()) or fetch(self))
    return offsets


async def payloads(entries, found=None):
    """Return the payloads. A list that is passed keeps those before an error."""
    found = [] if found is None else found
    async for entry in entries:
        found.append(entry.payload)
    return found


async def test_embedded_scan_sends_no_fetch(region, fetches):
    assert await payloads(region.scan()) == PAYLOADS
    assert fetches == []


async def test_read_from_inside_a_batch_fetches_only_that_batch(region, fetches):
    await region.mark_deleted(3, up_to=50)

    assert await payloads(region.read(3, Included(51))) == PAYLOADS[50:]
    assert fetches == [50]


async def test_read_that_ends_inside_a_batch_omits_the_rest(region):
    await region.write_batch({3: [b"last"], 4: [b"other"]})

    assert await payloads(region.read(3)) == [*PAYLOADS, b"last"]


async def test_aborted_entries_are_not_read(region, client):
    producer = client.transactional_producer("another program")
    await producer.init()
    await producer.begin()
    await producer.produce(DATA, [NewRecord(value, key) for key, value in encode_entries(1, 3, 301, [b"aborted"])])
    await producer.abort()
    await region.write(3, [b"committed"])

    assert await payloads(region.scan()) == [*PAYLOADS, b"committed"]


async def test_corrupt_batch_is_reported_after_the_entries_before_it_and_can_be_skipped(wal, region, tmp_path):
    (segment,) = [
        path for path in tmp_path.glob(f"*{DATA}*/**/*") if path.is_file() and PAYLOADS[150] in path.read_bytes()
    ]
    with segment.open("r+b") as file:
        file.seek(file.read().index(PAYLOADS[150]))
        file.write(b"P")
    found = []

    with pytest.raises(UnreadableRecordError) as caught:
        await payloads(region.scan(), found)

    assert (found, caught.value.offset) == (PAYLOADS[:100], 100)
    await wal.close_region(1)
    assert await payloads((await wal.open_region(1, skip_offsets=[100])).scan()) == PAYLOADS[:100] + PAYLOADS[200:]


async def test_skipped_offset_inside_a_run_hides_only_its_entry(wal, region):
    await wal.close_region(1)

    assert await payloads((await wal.open_region(1, skip_offsets=[7])).scan()) == PAYLOADS[:7] + PAYLOADS[8:]


@pytest.mark.parametrize("wal", [1], indirect=True)
async def test_scan_returns_nothing_from_a_topic_that_was_recreated_meanwhile(region, client):
    entries = region.scan()
    found = [(await anext(entries)).payload]
    await client.delete_topic(DATA)
    await client.create_topic(DATA, partitions=1)
    for first in (1, 101, 201):
        await client.produce(DATA, [NewRecord(v, key) for key, v in encode_entries(1, 3, first, [b"new"] * 100)])

    with pytest.raises(RegionTopicsError):
        await payloads(entries, found)

    assert found == PAYLOADS[:100]
