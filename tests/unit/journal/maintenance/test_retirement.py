"""`exactlog journal retire`, and the settings of a copied topic."""

import asyncio
import os
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from exactlog.cli.main import main
from exactlog.client import TopicPartition
from exactlog.core.model.errors import ExactlogError, UnsupportedError
from exactlog.journal import Journals
from exactlog.journal.maintenance import retirement
from exactlog.journal.stores import sql_tables
from exactlog.journal.stores.store_url import journal_store
from tests.support.waiting import async_wait_until
from tests.unit.journal.interleaving import replicate
from tests.unit.journal.replicating import pointer_at, replicating


@pytest.fixture
async def store(tmp_path):
    async with journal_store(f"sqlite:///{tmp_path}/store.db") as store:
        yield store


@pytest.fixture
def retire(broker, topic, tmp_path):
    command = ["journal", "retire", topic, "-b", broker.bootstrap_servers, "--store", f"sqlite:///{tmp_path}/store.db"]
    return lambda *more: asyncio.to_thread(main, [*command, *more])


@pytest.fixture
def places(journals, topic, tmp_path):
    async def find():
        """Return whether the log has the topic, and whether any row of the store names it."""
        with closing(sqlite3.connect(tmp_path / "store.db")) as db:
            is_stored = any(topic in line for line in db.iterdump())
        return any(each.name == topic for each in await journals.parts.client.list_topics()), is_stored

    return find


@pytest.fixture
async def replicator(journals, log_url, store, topic):
    for name in "abcde":
        await journals[topic, name].append([1, 2], expire_after=1)
        await journals[topic, name].snapshot(3)
    async with replicating(log_url, store, topic) as replicator:
        await pointer_at(store, topic, 4)
        yield replicator


@pytest.mark.parametrize("rows_max", [1, sql_tables.DROPPED_ROWS_MAX])
async def test_retired_topic_leaves_the_log_and_the_store(
    *, replicator, journals, retire, places, monkeypatch, rows_max
):
    monkeypatch.setattr(sql_tables, "DROPPED_ROWS_MAX", rows_max)
    assert await retire("--yes") == 0
    assert await journals.purge_expired() == 0
    assert await places() == (False, False)
    assert await retire("--yes") == 0


@pytest.mark.slow
async def test_deleted_topic_stays_deleted_and_can_be_retired(replicator, journals, topic, retire, places):
    await journals.parts.client.delete_topic(topic)
    for _ in range(2):
        with pytest.raises(ExactlogError):
            await journals.purge_expired()
    await async_wait_until(lambda: replicator.failures)
    assert await places() == (False, True)

    assert await retire("--yes") == 0
    await async_wait_until(lambda: not replicator.failures)
    assert await places() == (False, False)


async def test_nothing_is_deleted_without_confirmation_or_with_a_missing_store(replicator, retire, places, tmp_path):
    assert await retire() == 2
    assert await retire("--yes", "--store", f"sqlite:///{tmp_path}/mistyped.db") == 2
    assert await places() == (True, True)


async def test_topic_of_plain_records_is_kept(broker, topic, retire, places):
    broker.produce(topic, b"plain")
    assert await retire("--yes") == 2
    assert await places() == (True, False)


@pytest.mark.parametrize("has_events", [False, True])
async def test_recreated_topic_is_deleted_only_if_it_is_empty(
    *, replicator, broker, journals, log_url, topic, retire, places, has_events
):
    await journals.parts.client.delete_topic(topic)
    broker.create_topic(topic)
    if has_events:
        async with Journals.open(log_url) as other:
            await other[topic, "new"].append([1])
    assert bool(await retire("--yes")) == has_events
    assert await places() == (has_events, has_events)


async def test_copy_keeps_the_settings_except_retention(journals, journal, topic):
    client = journals.parts.client
    kept = {"segment.bytes": "2097152", "message.timestamp.before.max.ms": "1"}
    await journal.append([1])
    await client.alter_topic_configs(topic, kept | {"retention.ms": "3600000"})
    await journals.copy(topic, f"copy-of-{topic}", partitions=2)
    settings = {entry.name: entry.value for entry in (await client.describe_topic(f"copy-of-{topic}")).configs}
    assert settings.items() >= (kept | {"retention.ms": "-1"}).items()


@pytest.mark.parametrize("rows_max", [1, sql_tables.DROPPED_ROWS_MAX])
async def test_topic_with_a_longer_name_keeps_its_rows(
    *, journals, log_url, store, topic, retire, tmp_path, monkeypatch, rows_max
):
    def rows_of_kept():
        with closing(sqlite3.connect(tmp_path / "store.db")) as db:
            return [line for line in db.iterdump() if kept in line]

    monkeypatch.setattr(sql_tables, "DROPPED_ROWS_MAX", rows_max)
    kept = f"{topic}-2"
    for name in (topic, kept):
        await journals[name, "a"].append([1, 2])
        await journals[name, "a"].snapshot(3)
    async with replicating(log_url, store, topic):
        for name in (topic, kept):
            await pointer_at(store, name, 0)
    before = rows_of_kept()
    assert await retire("--yes") == 0
    assert rows_of_kept() == before != []


@pytest.mark.parametrize(("typed", "is_kept"), [(b"y\n", False), (b"n\n", True), (b"\n", True), (b"\x04", True)])
async def test_prompt_on_a_terminal_deletes_only_after_a_yes(*, journal, retire, places, monkeypatch, typed, is_kept):
    await journal.append([1])
    await journal.snapshot(1)
    primary, secondary = os.openpty()
    with os.fdopen(primary, "wb", buffering=0) as keyboard, os.fdopen(secondary) as terminal:
        monkeypatch.setattr("sys.stdin", terminal)
        keyboard.write(typed)
        assert bool(await retire()) == is_kept
    assert await places() == (is_kept, is_kept)


async def test_topic_is_kept_if_the_store_cannot_drop_it(journals, journal, topic):
    await journal.append([1])
    with pytest.raises(UnsupportedError):
        await retirement.retire(SimpleNamespace(store=object(), client=journals.parts.client), topic)
    assert await journal.pointer() == 1


async def test_process_that_has_read_a_retired_source_erases_in_its_copy(journals, journal, topic, retire, monkeypatch):
    monkeypatch.setattr("exactlog.journal.maintenance.erasure.REPLICATOR_IDLE_S", 0)
    await journal.append(["secret"])
    await replicate(journals, topic)
    await journals.copy(topic, f"copy-{topic}")
    assert await journal.pointer() == 1
    assert await retire("--yes") == 0
    assert await journals.parts.store.pointer(TopicPartition(topic, 0)) is None  # as its head cache would find

    assert await journals[f"copy-{topic}", journal.key.id].erase() == 1
