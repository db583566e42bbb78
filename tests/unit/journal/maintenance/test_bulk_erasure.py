"""Many erasures share their passes and their connection, and wait for a busy store."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import date
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from exactlog.broker.log_eraser import LogEraser
from exactlog.client.wire.erasure import ERASURES_PER_PASS
from exactlog.errors import KafkaError
from exactlog.journal import JournalInputError, Journals, Retriable
from exactlog.journal.log import cohorts
from exactlog.journal.maintenance import erasure
from exactlog.journal.stores import sqlite_scrub, sqlite_store
from exactlog.storage.maintenance.redaction import Redaction
from exactlog.testing import Broker
from tests.support.byte_search import files_with
from tests.support.waiting import async_wait_until

SECRET = "ann@example.org"
SIZES = [
    (40, 1),
    pytest.param(40, 10_000, marks=pytest.mark.slow),
    pytest.param(ERASURES_PER_PASS, 1, marks=[pytest.mark.slow, pytest.mark.timeout(1_800)]),
    pytest.param(2 * ERASURES_PER_PASS + 100, 1, marks=[pytest.mark.long, pytest.mark.timeout(3_600)]),
]


@pytest.fixture
async def journals(tmp_path, monkeypatch):
    monkeypatch.setattr(erasure, "REPLICATOR_IDLE_S", 0)
    monkeypatch.setattr(cohorts, "STALL_S", 600)  # a busy machine must not add passes
    with Broker(tmp_path / "log", config={"retention.ms": -1}) as broker:
        async with Journals.open(broker.bootstrap_servers, store=f"sqlite:///{tmp_path}/store.db") as journals:
            yield journals


@pytest.fixture
def work(journals):
    ids = journals.parts.topics.ids
    with (
        patch.object(Redaction, "scan", autospec=True, side_effect=Redaction.scan) as passes,
        patch.object(sqlite_store, "scrub_file", wraps=sqlite_store.scrub_file) as scrubs,
        patch.object(ids, "connect", wraps=ids.connect) as connections,
    ):
        yield lambda: (passes.call_count, scrubs.call_count, connections.call_count)


async def people_of(journals, count, repeats=1, *, topic="people"):
    people = [journals[topic, number] for number in range(count)]
    for start in range(0, count, 200):
        await asyncio.gather(*(each.append([SECRET * repeats], expire_after="1 day") for each in people[start:][:200]))
    return people


@pytest.mark.parametrize(("count", "repeats"), SIZES)
async def test_gathered_erasures_share_their_work(journals, work, tmp_path, count, repeats):
    people = await people_of(journals, count, repeats)
    await people[7].append([SECRET])

    counts = await asyncio.gather(*(each.erase() for each in people))

    assert counts == [2 if number == 7 else 1 for number in range(count)]
    assert work() == (1 + len(range(1, count, ERASURES_PER_PASS)), 2, 2)  # the first call runs alone
    assert files_with(SECRET, tmp_path) == []


@pytest.mark.parametrize(("count", "repeats"), SIZES)
async def test_expiry_erases_thousands_of_journals_in_a_pass(journals, work, tmp_path, count, repeats):
    await people_of(journals, count, repeats)

    assert await journals.purge_expired(["people"], today=date(2200, 1, 1), erase=True) == count

    assert work() == (len(range(0, count, ERASURES_PER_PASS)), 1, 2)
    assert files_with(SECRET, tmp_path) == []


async def test_broker_that_starts_only_the_last_erasure_of_a_request_still_erases_all(journals, monkeypatch):
    def as_released(eraser, partition, offset, *, wait_s, together_with):
        return outcome(eraser, partition, offset, wait_s=wait_s)

    outcome = LogEraser.outcome
    monkeypatch.setattr(LogEraser, "outcome", as_released)

    assert await asyncio.gather(*(each.erase() for each in await people_of(journals, 5))) == [1] * 5


async def test_error_fails_only_the_calls_that_it_concerns(journals, monkeypatch):
    async def failing(eraser, partition, erasures):
        if partition.topic_partition.topic == "broken":
            raise RuntimeError("a bug")
        return await erase(eraser, partition, erasures)

    erase = LogEraser._erase_journals
    monkeypatch.setattr(LogEraser, "_erase_journals", failing)
    broken, people = await people_of(journals, 3, topic="broken"), await people_of(journals, 3)
    calls = [people[0].erase(to=9), *(each.erase() for each in broken + people[1:])]

    results = await asyncio.gather(*calls, return_exceptions=True)

    assert list(map(type, results)) == [JournalInputError, KafkaError, KafkaError, KafkaError, int, int]
    assert [error.hint.count("call erase again") for error in results[1:4]] == [1, 1, 1]


async def test_expiry_repeats_all_erasures_of_a_failed_pass(journals, tmp_path):
    await people_of(journals, 3)
    with patch.object(LogEraser, "_erase_journals", side_effect=RuntimeError("a bug")), pytest.raises(KafkaError):
        await journals.purge_expired(["people"], today=date(2200, 1, 1), erase=True)

    await journals.purge_expired(["people"], erase=True)

    assert files_with(SECRET, tmp_path) == []


async def test_blocked_erasure_does_not_hold_up_the_others(journals, monkeypatch):
    monkeypatch.setattr(cohorts, "STALL_S", 0.01)
    ann, ben = await people_of(journals, 2)

    async with journals.parts.appender.states.lock(ann.key):
        blocked = asyncio.create_task(ann.erase())
        assert await ben.erase() == 1

    assert await blocked == 1


@pytest.mark.parametrize("ends_in_time", [True, False])
async def test_scrub_waits_for_another_checkpoint(tmp_path, monkeypatch, ends_in_time):
    def connected(timeout_s):
        path = tmp_path / "store.db"
        return closing(sqlite3.connect(path, timeout=timeout_s, isolation_level=None, check_same_thread=False))

    def run_checkpoint():
        while other.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
            pass  # the test's own checkpoint had the lock

    with connected(600) as writer, connected(600) as other, connected(600 if ends_in_time else 0) as own:
        writer.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (a); BEGIN IMMEDIATE")
        checkpoint = asyncio.create_task(asyncio.to_thread(run_checkpoint))  # it holds its lock until the writer ends
        try:
            await async_wait_until(lambda: own.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()[0])
            if ends_in_time:
                monkeypatch.setattr(
                    sqlite_scrub, "time", SimpleNamespace(monotonic=int, sleep=lambda _: writer.commit())
                )
                sqlite_scrub._empty_wal_file("store.db", own)
                assert (tmp_path / "store.db-wal").stat().st_size == 0
            else:
                with pytest.raises(Retriable, match="checkpoints"):
                    sqlite_scrub._empty_wal_file("store.db", own)
        finally:
            writer.commit()
            await checkpoint
