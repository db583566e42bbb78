"""Open journals report the times of their consumers, and the gauges of their replicator."""

from exactlog.journal import Journals
from tests.support.waiting import async_wait_until
from tests.unit.journal.replicating import pointer_at


def counts(journals, consumer):
    series = journals.metrics.snapshot()
    name = "exactlog_journal_consumer_seconds_count"
    return [series[f'{name}{{consumer="{consumer}",operation="{each}"}}'] for each in ("init", "seek", "poll")]


async def test_reader_times_its_init_seek_and_poll(journal, log_url):
    await journal.append([1])
    async with Journals.open(log_url) as reader:
        assert counts(reader, "reader") == [0, 0, 0]
        assert [record.event async for record in reader[journal.key].read()] == [1]
        await async_wait_until(lambda: all(counts(reader, "reader")))


async def test_own_replicator_reports_to_the_journals(journal, log_url, topic, store):
    appended = await journal.append([1])
    async with Journals.open(log_url, store=store, replicate=[topic]) as journals:
        await pointer_at(store, topic, appended.offset)
        assert all(counts(journals, "replicator"))
        assert journals.metrics.snapshot()["exactlog_replicator_parked"] == 0
