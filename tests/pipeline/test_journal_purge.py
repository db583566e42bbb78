"""The expiry job purges exactly the expired journals, despite concurrent appends and interruptions."""

import asyncio
import re
import sqlite3
import threading
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from tempfile import TemporaryDirectory

import pytest

from exactlog.client.adapters import connect
from exactlog.core.journal.errors import Repartitioned
from exactlog.core.model.errors import NotFoundError, UnavailableError
from exactlog.journal import Journals
from exactlog.journal.stores.errors import NewerSchemaError, StoreUrlError
from exactlog.pipeline.event_journal import purge as purge_job
from exactlog.pipeline.event_journal.purge import purge_expired
from exactlog.pipeline.export.plan import LogReplacedError
from exactlog.testing import Broker
from tests.support.replicated_store import NO_CACHE, ids_in, log_ends, replicate, rows_in, write_journals

pytestmark = pytest.mark.peer

TOPIC = "flights"
SOON = datetime.now(UTC).date() + timedelta(days=2)
"""A day on which journals with a one-minute time to live are due."""


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic(TOPIC, partitions=3)
        yield running


@pytest.fixture
def purge(spark, broker, store):
    def run(**more):
        given = {"store": store, "bootstrap": broker.bootstrap_servers, "through": SOON, "share_count": 6}
        return purge_expired(spark, **given | more)

    return run


@pytest.fixture
def filled(broker, store):
    """Replicate twelve journals that expire in a minute, two that expire in 30 days, and one that never expires."""

    async def write(journals):
        for number in range(12):
            await journals[TOPIC, f"over-{number}"].append(["x", "y"], expire_after="1 minute")
        for number in range(2):
            await journals[TOPIC, f"long-{number}"].append(["x"], expire_after="30 days")
        await journals[TOPIC, "ever"].append(["x"])

    write_journals(broker, store, write)
    replicate(broker, store, TOPIC)


OVER = {f"over-{number}" for number in range(12)}
KEPT = {"long-0", "long-1", "ever"}


def test_only_due_journals_are_purged(purge, filled, broker, store, path):
    told = []

    report = purge(progress=told.append)
    replicate(broker, store, TOPIC)

    assert (report.due, report.purges, report.shares, report.shares_left) == (12, 12, 6, 0)
    assert {journal.id for journal in report.shown} == OVER
    assert re.match(r"key range 6 of 6: 12 journals.* 12 purges", told[-1])
    assert ids_in(path) == KEPT
    assert {row[1] for row in rows_in(path)["journal"]} == KEPT
    assert purge().due == 0


def test_dry_run_lists_due_journals_and_changes_nothing(purge, filled, broker, path):
    before, ends = rows_in(path), log_ends(broker, TOPIC)

    report = purge(dry_run=True)

    assert (report.due, report.purges, report.is_dry_run) == (12, 0, True)
    assert {(journal.id, journal.seq_nr) for journal in report.shown} == {(key_id, 2) for key_id in OVER}
    assert (rows_in(path), log_ends(broker, TOPIC)) == (before, ends)


async def test_job_runs_inside_an_event_loop(spark):
    """Notebooks call the job from a thread with a running event loop."""
    with Broker() as broker, TemporaryDirectory() as folder:
        broker.create_topic(TOPIC, partitions=1)
        store = f"sqlite:{folder}/journals.db"
        await asyncio.to_thread(replicate_one, broker, store)

        assert (
            purge_expired(spark, store=store, bootstrap=broker.bootstrap_servers, through=SOON, dry_run=True).due == 1
        )


def replicate_one(broker, store):
    async def write(journals):
        await journals[TOPIC, "over"].append(["x"], expire_after="1 minute")

    write_journals(broker, store, write)
    replicate(broker, store, TOPIC)


def test_journal_is_due_after_its_expiry_date(purge, filled, path):
    """On the date itself it depends on the time, which `test_time_to_live.py` covers with a set clock."""
    days = [date.fromisoformat(row[10]) for row in rows_in(path)["metajournal"] if row[1] in OVER]

    found = [
        purge(through=day, dry_run=True).due
        for day in (min(days) - timedelta(days=1), max(days) + timedelta(days=2), max(days) + timedelta(20))
    ]

    assert found == [0, 12, 12]


def test_unreplicated_append_prevents_the_purge(purge, filled, broker, store, path):
    async def extend(journals):
        await journals[TOPIC, "over-3"].append(["z"], expire_after="30 days")
        await journals[TOPIC, "over-4"].purge()
        await journals[TOPIC, "over-4"].append(["new 1", "new 2"])  # a new incarnation of the same length

    write_journals(broker, store, extend)

    report = purge()
    replicate(broker, store, TOPIC)

    assert report.purges == 12
    assert ids_in(path) == {*KEPT, "over-3", "over-4"}
    assert sorted(row[2] for row in rows_in(path)["journal"] if row[1] == "over-3") == [1, 2, 3]


def test_concurrent_appends_are_not_lost(purge, filled, broker, store, path):
    is_over, appended = threading.Event(), {}

    async def append_on():
        async with Journals.open(f"kafka://{broker.bootstrap_servers}", store=store, settings=NO_CACHE) as journals:
            number = 0
            while not is_over.is_set() or number < 12:
                key_id = f"over-{number % 12}"
                told = await journals[TOPIC, key_id].append([f"beside {number}"], expire_after="30 days")
                appended.setdefault(key_id, []).append((told.seq_nr, told.offset))
                number += 1

    writer = threading.Thread(target=lambda: asyncio.run(append_on()))
    writer.start()
    try:
        purge()
    finally:
        is_over.set()
        writer.join()
    replicate(broker, store, TOPIC)

    assert ids_in(path) == OVER | KEPT
    stored = {(row[1], row[2], row[6]) for row in rows_in(path)["journal"]}  # id, number, offset
    missing = {
        (key_id, *event) for key_id, events in appended.items() for event in events if (key_id, *event) not in stored
    }
    assert missing == set()


def test_stopped_run_resumes(purge, filled, broker, store, path):
    told = []

    first = purge(progress=told.append, is_stopping=lambda: len(told) >= 1)
    replicate(broker, store, TOPIC)

    assert (first.is_stopped, first.shares, first.shares_left) == (True, 2, 4)
    assert ids_in(path) > KEPT
    second = purge()
    replicate(broker, store, TOPIC)
    assert first.purges + second.purges == 12
    assert ids_in(path) == KEPT


def test_interrupted_run_can_be_repeated_without_purging_twice(purge, filled, broker, store, path):
    told = []

    def break_off(line):
        told.append(line)
        if len(told) == 2:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        purge(progress=break_off)

    async def live_again(journals):
        for key_id in sorted(OVER):
            await journals[TOPIC, key_id].append(["again"])

    purge()  # repeats the purges that are not replicated yet
    replicate(broker, store, TOPIC)
    assert ids_in(path) == KEPT

    write_journals(broker, store, live_again)
    replicate(broker, store, TOPIC)
    assert ids_in(path) == OVER | KEPT
    assert {row[2] for row in rows_in(path)["journal"] if row[1] in OVER} == {1}


def test_topic_filter_limits_the_scan(purge, filled, broker, store):
    broker.create_topic("trains", partitions=1)

    async def write(journals):
        await journals["trains", "over"].append(["x"], expire_after="1 minute")

    write_journals(broker, store, write)
    replicate(broker, store, "trains")

    assert purge(topics=["trains"], dry_run=True).due == 1
    assert {(each.topic, each.due) for each in purge(dry_run=True).topics} == {("flights", 12), ("trains", 1)}
    with pytest.raises(NotFoundError, match="nosuch"):
        purge(topics=["nosuch"])


# --- errors -----------------------------------------------------------------------------------------------------------


def test_missing_invalid_or_newer_store_is_rejected_and_unchanged(purge, filled, path, tmp_path):
    with pytest.raises(NotFoundError, match=r"nosuch\.db"):
        purge(store=f"sqlite:{tmp_path / 'nosuch.db'}")
    assert not (tmp_path / "nosuch.db").exists()
    for url in ("memory:", "mysql://host/journals"):
        with pytest.raises(StoreUrlError):
            purge(store=url)
    newer(path)
    before = rows_in(path)
    with pytest.raises(NewerSchemaError, match="schema version 99"):
        purge()
    assert rows_in(path) == before


def newer(path):
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("UPDATE setting SET value = '99' WHERE key = 'schema-version'")


def test_unreachable_broker_is_reported(purge, filled, monkeypatch):
    monkeypatch.setattr(purge_job, "CLIENT", purge_job.ClientSettings(deadline_ms=300))
    with pytest.raises(UnavailableError):
        purge(bootstrap="127.0.0.1:1")


def test_recreated_topic_is_rejected(purge, filled, broker):
    asyncio.run(make_anew(broker, partitions=3))
    with pytest.raises(LogReplacedError, match=r"replicated.*offset"):
        purge()
    asyncio.run(make_anew(broker, partitions=1))
    with pytest.raises(Repartitioned, match=r" 1 partitions.*partition 2\b"):
        purge()


async def make_anew(broker, *, partitions):
    async with connect(f"kafka://{broker.bootstrap_servers}") as client:
        await client.delete_topic(TOPIC)
        await client.create_topic(TOPIC, partitions=partitions)


def test_topic_with_added_partitions_is_rejected(purge, filled, broker, path):
    async def grow():
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            await client.create_partitions(TOPIC, 7)

    asyncio.run(grow())
    before = rows_in(path), log_ends(broker, TOPIC)

    with pytest.raises(Repartitioned, match=r"journal .* 7\b"):
        purge(share_count=1)

    assert (rows_in(path), log_ends(broker, TOPIC)) == before
