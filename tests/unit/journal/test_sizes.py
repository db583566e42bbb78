"""The caches and bulk calls at their real limits, with tiny and large items. Each test counts reads or requests.

The indexes of ids, erasure, projections, Cassandra and `eventsourcing` have such tests in their own folders.
"""

import asyncio
from unittest.mock import patch

import pytest

from exactlog.client import TopicPartition
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.events import Event
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.payload import BinaryPayload
from exactlog.journal import Envelope, JournalSettings
from exactlog.journal.log.partition_requests import GROUP_BYTES_MAX, GROUP_RECORDS_MAX
from exactlog.journal.read.backwards import WINDOW_BYTES_MAX, WINDOW_ROWS_MAX
from exactlog.journal.read.view import StateAtOffset
from exactlog.journal.replication.partition_replicator import GAP_BYTES_MAX, GAP_RECORDS_MAX
from exactlog.journal.stores import sql_tables
from exactlog.journal.stores.sql_connection import PAGE_BYTES_MAX, PAGE_ROWS_MAX
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.testing.journal_store_contract.action_script import ActionScript
from tests.support.sent_requests import suspend_log_start_checks
from tests.unit.journal import rivals
from tests.unit.journal.interleaving import replicate

pytestmark = [pytest.mark.slow, pytest.mark.same_on_either]

journals = rivals.journals
others = rivals.others

SETTINGS = JournalSettings()
LARGE = 250_000


def around(items_max, bytes_max):
    """Run a test with `count` items of `size` bytes, which `fill` each limit almost once and almost three times."""
    fitting = {1: items_max - 1, LARGE: bytes_max // LARGE}
    cases = [(fill * count, size, fill) for size, count in fitting.items() for fill in (1, 3)]
    return pytest.mark.parametrize(("count", "size", "fill"), cases)


@pytest.fixture
async def store(tmp_path):
    async with SqliteJournalStore(tmp_path / "store.db") as store:
        yield store


def spy(owner, name):
    return patch.object(owner, name, wraps=getattr(owner, name))


async def append_events(journal, count, size, *, spacing=1):
    events = [Envelope(bytes(size), {"tag"}, seq_nr=1 + spacing * number) for number in range(count)]
    step = 2_000 if size == 1 else 3
    for start in range(0, count, step):
        await journal.append(events[start : start + step])


async def produce_appends(journals, topic, places, size):
    """Write one append for each journal id and number, much faster than `append` would."""
    records = []
    for key_id, seq_nr in places:
        found = ActionScript(JournalKey(topic, str(key_id))).append(events=[Event(seq_nr, BinaryPayload(bytes(size)))])
        records.append(encode_action(found.key, found.action, timestamp_ms=journals.parts.clock.now_ms()))
    step = 500 if size == 1 else 3
    for start in range(0, len(records), step):
        await journals.parts.client.produce(topic, records[start : start + step])


async def length_of(items):
    return sum([1 async for _ in items])


async def load(journal):
    return (await journal.update(int, lambda count, _: count + 1, lambda _: [])).state


@around(7_000, SETTINGS.recent_bytes_max // 4)
async def test_entity_is_read_again_only_above_its_share_of_the_cache(journals, journal, count, size, fill):
    await append_events(journal, count, size)

    with spy(journals.parts.reader, "read_view") as reads:
        assert [await load(journal), await load(journal)] == [count, count]

    assert reads.call_count == (1 if fill == 1 else 2)


async def test_small_entities_do_not_evict_the_large_one_in_use(journals, journal, topic, monkeypatch):
    monkeypatch.setattr("exactlog.journal.read.recent_journals.LIFETIME_S", 3_600)  # for a busy machine
    names = range(2 * SETTINGS.recent_bytes_max // LARGE)
    await produce_appends(journals, topic, [(name, 1) for name in names], LARGE)
    await append_events(journal, 30, LARGE)

    with spy(journals.parts.reader, "read_view") as reads:
        for name in names:
            assert (await load(journal), await load(journals[topic, name])) == (30, 1)

    assert reads.call_count == 1 + len(names)
    assert journals.parts.appender.recent.size_bytes <= SETTINGS.recent_bytes_max


@pytest.mark.parametrize(("fill", "loads"), [(1, 0), (3, 1)])
async def test_append_loads_a_state_only_after_its_eviction(journals, journal, fill, loads):
    await journal.append([1])
    for number in range(fill * SETTINGS.journals_remembered_max - 1):
        known = StateAtOffset(TopicPartition("other", 0), number, None)
        journals.parts.appender.states.put(JournalKey("other", str(number)), known)

    with spy(journals.parts.views, "load") as views:
        assert (await journal.append([2])).seq_nr == 2

    assert views.call_count == loads


@pytest.mark.parametrize(
    ("count", "size", "scans"),
    [(SETTINGS.cache_steps_max - 1, 1, 0), (2 * SETTINGS.cache_steps_max, 1, 1), (40, LARGE, 0)],
)
async def test_head_cache_spares_the_scan_of_each_journal_that_it_holds(journals, topic, count, size, scans):
    await produce_appends(journals, topic, [(name, 1) for name in range(count)], size)

    assert await journals[topic, 0].pointer() == 1

    assert journals.metrics.scans.value == scans


@around(SETTINGS.buffer_actions_max, SETTINGS.buffer_bytes_max)
async def test_scan_fetches_again_only_above_its_buffer(others, topic, count, size, fill):
    await produce_appends(others, topic, [("ann", number + 1) for number in range(count)], size)

    assert await length_of(others[topic, "ann"].read()) == count

    assert (others.metrics.scans.value, others.metrics.log_reads.value) == (1, 0 if fill == 1 else 1)


@around(PAGE_ROWS_MAX, PAGE_BYTES_MAX)
async def test_reads_and_tag_queries_take_one_query_for_each_page(journals, journal, count, size, fill):
    await append_events(journal, count, size)
    await replicate(journals, journal.key.topic)

    with spy(sql_tables, "select_rows") as pages, spy(sql_tables, "select_tagged") as tagged_pages:
        assert await length_of(journal.read()) == count
        assert await length_of(journals.read_tagged(journal.key.topic, "tag")) == count

    assert (pages.call_count, tagged_pages.call_count) == (fill, fill)


@around(2_000, 4 << 20)
async def test_one_view_confirms_many_gaps(journals, journal, count, size, fill):
    await append_events(journal, count, size, spacing=2)
    await replicate(journals, journal.key.topic)

    with spy(journals.parts.views, "load") as views:
        assert await length_of(journal.read()) == count

    assert views.call_count == 1 + fill


@around(WINDOW_ROWS_MAX, WINDOW_BYTES_MAX)
async def test_backwards_read_takes_few_windows_within_its_buffer(journals, journal, count, size, fill):
    await append_events(journal, count, size)
    await replicate(journals, journal.key.topic)

    with spy(journals.parts.reader, "read_view") as reads:
        assert [record.seq_nr async for record in journal.read(backwards=True)] == list(range(count, 0, -1))

    widths = [call.args[2].last - call.args[2].first + 1 for call in reads.call_args_list]
    assert sum(widths) == count
    assert max(widths) <= count // fill
    assert len(widths) <= 8


@around(GAP_RECORDS_MAX, GAP_BYTES_MAX)
async def test_backlog_is_replicated_and_listed_in_few_queries(journals, topic, count, size, fill):
    await produce_appends(journals, topic, [(name, 1) for name in range(count)], size)

    with spy(journals.parts.store, "apply_batches") as writes, spy(sql_tables, "select_ids") as pages:
        await replicate(journals, topic)
        assert await length_of(journals.ids(topic)) == count

    assert writes.call_count == fill
    assert pages.call_count == len(range(0, count, PAGE_ROWS_MAX)) + 1


@around(GROUP_RECORDS_MAX, GROUP_BYTES_MAX)
async def test_concurrent_appends_fill_their_requests(journals, topic, monkeypatch, *, count, size, fill):
    suspend_log_start_checks(monkeypatch)  # after a check, the appends would continue one by one
    writers = [journals[topic, name] for name in range(count + 1)]  # the first one is sent alone
    await asyncio.gather(*(each.append([0]) for each in writers))

    await asyncio.gather(*(each.append([bytes(size)]) for each in writers))

    partition = TopicPartition(topic, 0)
    records = journals.parts.client.consume({partition: len(writers)}, ends={partition: 2 * len(writers)})
    assert len({found.batch.base_offset async for found in records}) == 1 + fill


@around(2_000, 512 << 10)
async def test_copy_writes_many_actions_in_a_batch(journals, topic, count, size, fill):
    await produce_appends(journals, topic, [("ann", number + 1) for number in range(count)], size)

    await journals.copy(topic, f"copy-{topic}")

    partition = TopicPartition(f"copy-{topic}", 0)
    records = journals.parts.client.consume({partition: 0}, ends={partition: count})
    assert len({found.batch.base_offset async for found in records}) <= fill
    assert await length_of(journals[partition.topic, "ann"].read()) == count
