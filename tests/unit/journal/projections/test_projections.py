"""Projections apply each event once, in every place where they can commit.

Workers are killed and stalled, and the view is compared with a fold of the log.
"""

import asyncio
import json
import shutil
import sqlite3
import sys
import threading
from contextlib import closing
from dataclasses import dataclass

import pytest

from exactlog.cli.main import main
from exactlog.client import ClientSettings, NewRecord, TopicPartition
from exactlog.core.journal.event_journal_format import ACTION_HEADER, encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.new_actions import NewEvent, new_append
from exactlog.core.journal.payload import TextPayload
from exactlog.errors import (
    Conflict,
    CursorMismatch,
    HeadLost,
    JournalInputError,
    ProjectionFailed,
    Repartitioned,
    Retriable,
    StoreAccessError,
    StoreRejectedError,
    StoreUrlError,
)
from exactlog.journal import NO_STREAM, Envelope, FailedEvent, Journals
from exactlog.journal.commit.transactor import Transactor
from exactlog.journal.projections.sql_target import SqlTarget
from tests.contract.positions.logs import ChangingLog
from tests.support.waiting import async_wait_until, wait_until
from tests.unit.journal.projections.views import SqliteView, running
from tests.unit.journal.replicating import pointer_at


@pytest.fixture
def wide_topic(broker, topic):
    broker.create_topic(f"{topic}-wide", partitions=4)
    return f"{topic}-wide"


async def fill(journals, topic, *events):
    """Append each event, such as `a1`, to the journal that its first letter names."""
    for event in events:
        await journals[topic, event[0]].append([event])


def failing_on(view, *bad):
    """Return a handler that writes each event and then fails on the bad ones."""

    def handle(event, db):
        view.handle(event, db)
        if event.record.event in bad:
            raise KeyError("secret text")

    return handle


async def test_runs_continue_from_the_stored_positions_of_all_partitions(journals, wide_topic, view):
    first, second = [f"{letter}1" for letter in "abcdef"], ["a2", "f2"]
    await fill(journals, wide_topic, *first)
    await view.projection(journals, wide_topic).run(follow=False)
    await fill(journals, wide_topic, *second)
    assert sum(partition.offset_lag for partition in await view.projection(journals, wide_topic).status()) == 2

    for _ in range(2):
        await view.projection(journals, wide_topic).run(follow=False)

    assert await view.events() == sorted(first + second)


async def test_position_passes_filtered_events_and_failed_expectations(journals, topic, sqlite_view):
    await journals[topic, "a"].append([Envelope("wanted", frozenset({"x"})), "untagged"])
    loser = new_append([NewEvent(TextPayload("lost the race"), frozenset({"x"}))], last_seq_nr=2, expect=NO_STREAM)
    await journals.parts.client.produce(topic, [encode_action(JournalKey(topic, "a"), loser, timestamp_ms=1)])
    await journals[topic, "a"].append([Envelope(7, frozenset({"x"}))])
    projection = sqlite_view.projection(journals, topic, tags=["x"], types=[str])

    await projection.run(follow=False)

    assert await sqlite_view.events() == ["wanted"]
    assert [(each.offset, each.offset_lag) for each in await projection.status()] == [(3, 0)]


async def test_failing_event_stops_the_projection_inside_its_append_until_it_is_fixed(journals, topic, view):
    await journals[topic, "a"].append(["a1", "a2", "a3"])
    projection = view.projection(journals, topic, failing_on(view, "a2"), attempts=2)

    for _ in range(2):
        with pytest.raises(ProjectionFailed) as failed:
            await projection.run(follow=False)
        assert await view.events() == ["a1"]

    assert failed.value.event == FailedEvent(0, 0, "a", 2, "KeyError")
    assert isinstance(failed.value.__cause__, KeyError)
    assert [each.problem for each in await projection.status()] == ["stopped by KeyError at event 2 of journal 'a'"]
    assert journals.metrics.snapshot()[f'exactlog_projection_failing{{projection="{view.name}"}}'] == 1
    await view.projection(journals, topic).run(follow=False)
    assert await view.events() == ["a1", "a2", "a3"]
    assert [each.problem for each in await projection.status()] == [None]


@pytest.mark.parametrize(("attempts", "applied"), [(3, []), (4, ["a1"])])
async def test_event_is_tried_as_often_as_configured(journals, topic, sqlite_view, attempts, applied):
    calls = []

    def handle(event, db):
        sqlite_view.handle(event, db)
        calls.append(event)
        assert len(calls) > 3

    await fill(journals, topic, "a1")
    await sqlite_view.projection(journals, topic, handle, attempts=attempts, on_error="set_aside").run(follow=False)

    assert (len(calls), await sqlite_view.events()) == (attempts, applied)


async def test_failing_and_malformed_events_are_set_aside_without_their_effects(journals, topic, view):
    await journals[topic, "a"].append(["a1", "a2", "a3"])
    await journals.parts.client.produce(topic, [NewRecord(b"", b"bad", headers=((ACTION_HEADER, b"{"),))])
    await fill(journals, topic, "b1", "c1")
    projection = view.projection(journals, topic, failing_on(view, "a2", "c1"), attempts=1, on_error="set_aside")

    await projection.run(follow=False)

    assert await view.events() == ["a1", "a3", "b1"]
    (status,) = await projection.status()
    assert status.set_aside == (
        FailedEvent(0, 0, "a", 2, "KeyError"),
        FailedEvent(0, 1, "bad", 0, "DecodeError"),
        FailedEvent(0, 3, "c", 1, "KeyError"),
    )
    await projection.rebuild()
    assert [(each.offset, each.set_aside) for each in await projection.status()] == [(0, ())]


async def test_old_events_are_upcast_and_unreadable_ones_fail_alone(log_url, journals, topic, sqlite_view):
    @dataclass
    class Paid:
        __revision__ = 2
        __upcasters__ = {1: lambda old: {"cents": old["euros"] * 100}}  # noqa: RUF012

        cents: int

        def __str__(self):
            return f"{self.cents} cents"

    await journals[topic, "a"].append([{"type": "Paid", "euros": 1}, {"type": "Paid"}, {"type": "Paid", "euros": 3}])
    async with Journals.open(log_url, events=[Paid]) as newer:
        projection = sqlite_view.projection(newer, topic, on_error="set_aside")
        await projection.run(follow=False)

        assert await sqlite_view.events() == ["100 cents", "300 cents"]
        assert (await projection.status())[0].set_aside == (FailedEvent(0, 0, "a", 2, "UnreadableEventError"),)


async def test_view_forgets_a_purged_journal_and_equals_its_rebuild(journals, topic, sql_view):
    projection = sql_view.projection(journals, topic)
    await fill(journals, topic, "a1", "b1", "c1", "c2")
    await projection.run(follow=False)
    await fill(journals, topic, "a2")
    await journals[topic, "a"].purge()
    with pytest.raises(Conflict):
        await journals[topic, "b"].purge(expect=5)
    await journals[topic, "c"].delete(1)
    await fill(journals, topic, "a again")

    await projection.run(follow=False)
    assert await sql_view.events() == ["a again", "b1", "c1", "c2"]
    await projection.rebuild()
    assert await sql_view.events() == []
    await projection.run(follow=False)
    assert await sql_view.events() == ["a again", "b1", "c1", "c2"]


async def test_partial_erasure_is_reported_to_a_view_in_the_file_of_the_store(log_url, topic, sqlite_view):
    def forget(event, db):
        db.execute("DELETE FROM seen WHERE seq_nr <= ?", [event.record.event.to_seq])

    async with Journals.open(log_url, store=sqlite_view.url) as journals:
        projection = sqlite_view.projection(journals, topic, forget=forget, types=[str])
        await journals[topic, "a"].append(["a1", "a2", "a3"])
        await projection.run(follow=False)
        await journals[topic, "a"].erase(to=2)

        await projection.run(follow=False)
        assert await sqlite_view.events() == ["a3"]
        await projection.rebuild()
        await projection.run(follow=False)
        assert await sqlite_view.events() == ["a3"]


@pytest.mark.parametrize("rebuilds", [False, True])
async def test_open_transaction_of_a_killed_worker_is_aborted(journals, wide_topic, topic_view, rebuilds):
    projection = topic_view.projection(journals, wide_topic)
    await projection.run(follow=False)
    await fill(journals, wide_topic, "a1")
    killed = journals.parts.client.transactional_producer(f"projection-{topic_view.name}-3")
    await killed.begin()
    await killed.produce(topic_view.name, [NewRecord(b'[1, "half done"]', b"z")])
    await killed.produce(f"__projection-{topic_view.name}", [NewRecord(b"{}", b"position/3")])

    if rebuilds:
        await projection.rebuild()
    await projection.run(follow=False)

    assert await topic_view.events() == ["a1"]


@pytest.mark.slow
async def test_group_offsets_follow_the_positions_for_the_lag_metric(journals, topic, sqlite_view):
    async def committed():
        groups = [each.group_id for each in await client.list_groups() if sqlite_view.name in each.group_id]
        return [found.offset for group in groups for found in (await client.list_committed_offsets(group)).values()]

    client = journals.parts.client
    await fill(journals, topic, "a1", "a2")
    async with running(sqlite_view.projection(journals, topic)):
        assert await async_wait_until(committed, accept=lambda offsets: offsets not in ([], [0])) == [2]


def test_exit_in_a_handler_ends_the_run_and_commits_nothing(log_url, topic, sqlite_view):
    with Journals.open_sync(log_url) as journals:
        journals[topic, "a"].append(["a1"])
        projection = sqlite_view.projection(journals, topic, lambda *_: sys.exit(1), on_error="set_aside")

        with pytest.raises(SystemExit, match="1"):
            projection.run(follow=False)
        assert projection.status()[0].offset == 0


async def test_failing_forget_is_never_set_aside(journals, topic, sqlite_view):
    await fill(journals, topic, "a1")
    await journals[topic, "a"].purge()
    projection = sqlite_view.projection(journals, topic, forget=lambda *_: 1 / 0, attempts=1, on_error="set_aside")

    with pytest.raises(ProjectionFailed):
        await projection.run(follow=False)


async def test_stalled_worker_is_fenced_when_it_wakes_up(journals, log_url, topic, view, monkeypatch):
    is_stalled, may_continue = asyncio.Event(), asyncio.Event()
    kind, method = (SqlTarget, "commit") if isinstance(view, SqliteView) else (Transactor, "execute")
    original = getattr(kind, method)

    async def stalling(self, *arguments):
        if not is_stalled.is_set():
            is_stalled.set()
            await may_continue.wait()
        return await original(self, *arguments)

    await fill(journals, topic, "a1")
    await view.projection(journals, topic).run(follow=False)
    await fill(journals, topic, "a2", "b1")
    monkeypatch.setattr(kind, method, stalling)
    stalled = asyncio.create_task(view.projection(journals, topic).run(follow=False))
    await is_stalled.wait()
    async with Journals.open(log_url) as other:
        await view.projection(other, topic).run(follow=False)
    may_continue.set()
    await stalled

    assert await view.events() == ["a1", "a2", "b1"]


@pytest.mark.parametrize("is_committed", [True, False])
async def test_unknown_outcome_of_a_commit_applies_the_batch_once(journals, topic, view, monkeypatch, is_committed):
    kind, method = (SqlTarget, "commit") if isinstance(view, SqliteView) else (Transactor, "execute")
    original = getattr(kind, method)

    async def losing_the_response(self, *arguments):
        monkeypatch.setattr(kind, method, original)
        if is_committed:
            await original(self, *arguments)
        raise Retriable("the connection was lost")

    await view.projection(journals, topic).run(follow=False)
    await fill(journals, topic, "a1", "a2")
    monkeypatch.setattr(kind, method, losing_the_response)
    await view.projection(journals, topic).run(follow=False)

    assert await view.events() == ["a1", "a2"]


def with_block(db):
    with db:
        pass


@pytest.mark.parametrize("end", [lambda db: db.commit(), lambda db: db.execute("COMMIT"), with_block])
async def test_handler_cannot_commit_without_the_position(journals, topic, sql_view, end):
    def handle(event, db):
        sql_view.handle(event, db)
        end(db)

    await fill(journals, topic, "a1")
    with pytest.raises(ProjectionFailed, match="ProgrammingError"):
        await sql_view.projection(journals, topic, handle, attempts=1).run(follow=False)
    await sql_view.projection(journals, topic).run(follow=False)

    assert await sql_view.events() == ["a1"]


async def test_event_that_violates_a_deferred_constraint_is_found(journals, topic, sql_view):
    def reset(db):
        script = """CREATE TABLE known (event TEXT PRIMARY KEY); INSERT INTO known VALUES ('a;'), ('b;'), ('d;');
            CREATE TABLE seen (key_id TEXT, seq_nr INT, event TEXT REFERENCES known DEFERRABLE INITIALLY DEFERRED)"""
        getattr(db, "executescript", db.execute)(script)

    await fill(journals, topic, "a;", "b;", "c;", "d;")
    projection = sql_view.projection(journals, topic, reset=reset, attempts=1, on_error="set_aside")
    await projection.run(follow=False)

    assert await sql_view.events() == ["a;", "b;", "d;"]
    assert [event.key_id for event in (await projection.status())[0].set_aside] == ["c"]


async def test_failing_reset_leaves_the_view_and_its_positions(journals, topic, sql_view):
    def reset(db):
        sql_view.reset(db)
        raise KeyError

    await fill(journals, topic, "a1")
    await sql_view.projection(journals, topic).run(follow=False)
    with pytest.raises(KeyError):
        await sql_view.projection(journals, topic, reset=reset).rebuild()
    with pytest.raises(JournalInputError):
        await sql_view.projection(journals, topic, reset=None).rebuild()
    await journals.parts.client.delete_records({TopicPartition(topic, 0): 1})
    with pytest.raises(HeadLost):
        await sql_view.projection(journals, topic).rebuild()

    assert await sql_view.events() == ["a1"]
    assert (await sql_view.projection(journals, topic).status())[0].offset == 1


async def test_async_handler_appends_to_journals_and_a_conflict_fails_only_its_event(journals, topic):
    async def handle(event, transaction):
        await asyncio.sleep(0)
        transaction.append(journals[f"{topic}-out", event.key_id], [event.record.event], NO_STREAM)

    await fill(journals, topic, "a1", "b1", "a2", "c1")
    projection = journals.projection(topic, topic, handle, attempts=1, on_error="set_aside")
    await projection.run(follow=False)

    written = [record.event for key_id in "abc" async for record in journals[f"{topic}-out", key_id].read()]
    assert written == ["a1", "b1", "c1"]
    assert (await projection.status())[0].set_aside == (FailedEvent(0, 2, "a", 2, "Conflict"),)


@pytest.mark.slow
async def test_workers_share_the_partitions_and_notice_a_rebuild(journals, log_url, wide_topic, view):
    threads, events = {}, [f"{letter}1" for letter in "abcdefgh"]

    def handle(event, db):
        view.handle(event, db)
        threads[event.record.partition] = threading.get_ident()

    async def assignments():
        groups = [each.group_id for each in await journals.parts.client.list_groups() if view.name in each.group_id]
        return [len(one.assigned or ()) for group in groups for one in (await describe(group)).members]

    describe, projection = journals.parts.client.describe_group, view.projection(journals, wide_topic, handle)
    async with Journals.open(log_url) as other, running(projection) as caught_up:
        async with running(view.projection(other, wide_topic, handle)):
            await async_wait_until(assignments, accept=lambda found: found == [2, 2])
            await fill(journals, wide_topic, *events)
            await caught_up()
            assert (await view.events(), len(set(threads.values()))) == (events, 2)
        await fill(journals, wide_topic, *(later := [f"{letter}2" for letter in "abcdefgh"]))
        await caught_up()
        assert await view.events() == sorted(events + later)
        await projection.rebuild()
        await caught_up()

    assert await view.events() == sorted((events + later) * (1 if isinstance(view, SqliteView) else 2))


@pytest.mark.slow
async def test_copy_of_a_database_gets_all_partitions(journals, wide_topic, sqlite_view, tmp_path):
    await sqlite_view.projection(journals, wide_topic).run(follow=False)
    copy = SqliteView(shutil.copy(sqlite_view.path, tmp_path / "copy.db"))
    copy.name, events = sqlite_view.name, [f"{letter}1" for letter in "abcdefgh"]

    async def groups():
        return [each for each in await journals.parts.client.list_groups() if copy.name in each.group_id]

    async with (
        running(sqlite_view.projection(journals, wide_topic)) as first,
        running(copy.projection(journals, wide_topic)) as second,
    ):
        await async_wait_until(groups, accept=lambda found: len(found) == 2)
        await fill(journals, wide_topic, *events)
        await asyncio.gather(first(), second())

    assert await sqlite_view.events() == await copy.events() == events


async def test_locked_database_is_waited_out_and_shows_as_lag(journals, topic, sqlite_view):
    def handle(event, db):
        db.execute("PRAGMA busy_timeout = 10")  # only the worker's connection gives up early, and not that of `status`
        sqlite_view.handle(event, db)

    labels = f'projection="{sqlite_view.name}"'
    await fill(journals, topic, "a1")
    async with running(sqlite_view.projection(journals, topic, handle, attempts=1, on_error="set_aside")) as caught_up:
        await caught_up()
        blocker = sqlite3.connect(sqlite_view.path)
        blocker.execute("BEGIN IMMEDIATE")
        await fill(journals, topic, "a2")
        await async_wait_until(lambda: journals.metrics.snapshot()[f"exactlog_projection_failing{{{labels}}}"])
        assert journals.metrics.snapshot()[f'exactlog_projection_lag{{partition="0",{labels}}}'] == 1
        blocker.close()
        await caught_up()

    assert await sqlite_view.events() == ["a1", "a2"]


@pytest.mark.peer
async def test_postgresql_crash_in_a_handler_is_not_blamed_on_the_event(journals, topic, postgres_view, postgresql):
    crashes = ["a2"]

    def handle(event, db):
        if event.record.event in crashes:
            crashes.clear()
            postgresql.stop()
            postgresql.start()
        postgres_view.handle(event, db)

    await fill(journals, topic, "a1", "a2", "a3")
    await postgres_view.projection(journals, topic, handle, attempts=1, on_error="set_aside").run(follow=False)

    assert await postgres_view.events() == ["a1", "a2", "a3"]


@pytest.mark.peer
async def test_postgresql_ends_the_transaction_of_a_stalled_worker(journals, topic, postgres_view, monkeypatch):
    monkeypatch.setattr("exactlog.sql.postgres_rules.IDLE_MS_MAX", 1_000)
    is_stalled, may_continue = threading.Event(), threading.Event()

    def stalling(event, db):
        postgres_view.handle(event, db)
        is_stalled.set()
        may_continue.wait()

    await fill(journals, topic, "a1")
    stalled = asyncio.create_task(postgres_view.projection(journals, topic, stalling, attempts=1).run(follow=False))
    try:
        await async_wait_until(is_stalled.is_set)
        await postgres_view.projection(journals, topic).run(follow=False)
    finally:
        may_continue.set()
    await stalled

    assert await postgres_view.events() == ["a1"]


@pytest.mark.peer
async def test_wrong_postgresql_password_fails_at_the_start_and_is_not_shown(journals, topic, sqlite_view, postgresql):
    with pytest.raises(StoreAccessError) as failed:
        await sqlite_view.projection(journals, topic, database=postgresql.url(password="hunter2")).run()

    assert "hunter2" not in f"{failed.value} {failed.value.__cause__}"


@pytest.mark.peer
@pytest.mark.parametrize("granted", ["seen", "exactlog_projections"])
async def test_missing_postgresql_right_is_not_blamed_on_events(journals, topic, postgres_view, postgresql, granted):
    await postgres_view.projection(journals, topic).run(follow=False)
    postgres_view.query(f"CREATE USER only_{granted} PASSWORD 'secret'; GRANT ALL ON {granted} TO only_{granted}")
    url = postgresql.url(postgres_view.url.rpartition("/")[2], user=f"only_{granted}", password="secret")
    await fill(journals, topic, "a1")

    with pytest.raises(StoreAccessError):
        await postgres_view.projection(journals, topic, database=url, on_error="set_aside").run(follow=False)


@pytest.mark.parametrize("applied", [0, 2])
async def test_trimmed_topic_needs_a_store_and_outlasts_its_outage(log_url, topic, sqlite_view, store, applied):
    async with Journals.open(log_url, store=store, replicate=[topic]) as journals:
        await fill(journals, topic, *["a1", "a2"][:applied])
        await sqlite_view.projection(journals, topic).run(follow=False)
        await fill(journals, topic, *["a1", "a2", "a3"][applied:])
        await pointer_at(store, topic, 2)
        await journals.parts.client.delete_records({TopicPartition(topic, 0): 2})
    async with Journals.open(log_url) as without_store:
        projection = sqlite_view.projection(without_store, topic)
        with pytest.raises(HeadLost, match="neither the log nor the journals' store"):
            await projection.run(follow=False, accept_loss=True)
        assert (await projection.status())[0].offset == applied

    async def failing_once(_key):
        del store.head
        raise Retriable("the store is down")

    store.head = failing_once
    async with Journals.open(log_url, store=store) as journals:
        await sqlite_view.projection(journals, topic).run(follow=False, accept_loss=not applied)
    assert "head" not in vars(store)
    assert await sqlite_view.events() == [*["a1", "a2"][:applied], "a3"]


async def test_deleted_position_topic_stops_the_projection_until_it_is_rebuilt(journals, wide_topic, topic_view):
    projection = topic_view.projection(journals, wide_topic)
    await fill(journals, wide_topic, "a1", "b1")
    await projection.run(follow=False)
    await journals.parts.client.delete_topic(f"__projection-{topic_view.name}")

    for accept_loss in (False, True):
        with pytest.raises(CursorMismatch, match="has run before"):
            await projection.run(follow=False, accept_loss=accept_loss)
    assert await topic_view.events() == ["a1", "b1"]

    await projection.rebuild()
    await projection.run(follow=False)
    assert await topic_view.events() == ["a1", "a1", "b1", "b1"]


@pytest.mark.slow
@pytest.mark.parametrize("then", ["idle", "append", "recreate"])
async def test_running_worker_repeats_nothing_after_its_position_topic_is_deleted(journals, topic, topic_view, then):
    projection, client = topic_view.projection(journals, topic), journals.parts.client
    await fill(journals, topic, "a1")
    working = asyncio.create_task(projection.run())
    await async_wait_until(topic_view.events)
    await client.delete_topic(f"__projection-{topic_view.name}")
    if then == "append":
        await fill(journals, topic, "a2")
        await asyncio.wait([working], timeout=1)
    elif then == "recreate":
        await client.create_topic(f"__projection-{topic_view.name}", config={"cleanup.policy": "compact"})
    await client.fence_producers(f"projection-{topic_view.name}-0", timeout_ms=10_000)  # as a rebalance does

    with pytest.raises(CursorMismatch, match="has run before"):
        await asyncio.wait_for(working, 60)
    assert await topic_view.events() in (["a1"], ["a1", "a2"])


@pytest.mark.slow
async def test_broker_outage_is_reported_before_the_client_gives_up(sqlite_view, tmp_path, caplog):
    def is_failing():
        return journals.metrics.snapshot()[f'exactlog_projection_failing{{projection="{sqlite_view.name}"}}']

    with closing(ChangingLog(tmp_path)) as log:
        patient = ClientSettings(deadline_ms=600_000)
        async with Journals.open(log.url, client_settings=patient) as journals:
            await fill(journals, "accounts", "a1")
            async with running(sqlite_view.projection(journals, "accounts")) as caught_up:
                await caught_up()
                log.broker.stop()
                await async_wait_until(is_failing)
                assert "the broker does not respond" in caplog.text
                log.start()
                await fill(journals, "accounts", "a2")
                await caught_up()
                await async_wait_until(lambda: not is_failing())

    assert await sqlite_view.events() == ["a1", "a2"]


async def test_name_cannot_continue_with_another_topic(journals, topic, wide_topic, view):
    await view.projection(journals, topic).run(follow=False)

    with pytest.raises(JournalInputError):
        await view.projection(journals, wide_topic).run(follow=False)


@pytest.mark.slow
async def test_added_partitions_stop_a_running_projection(journals, topic, sqlite_view):
    await fill(journals, topic, "a1")
    projection = sqlite_view.projection(journals, topic)
    working = asyncio.create_task(projection.run())
    await async_wait_until(projection.status, accept=lambda found: found[0].offset)
    await journals.parts.client.create_partitions(topic, 2)

    with pytest.raises(Repartitioned):
        await working


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"handle": lambda event: event}, JournalInputError),
        ({"forget": "yes"}, JournalInputError),
        ({"on_error": "skip"}, JournalInputError),
        ({"attempts": 0}, JournalInputError),
        ({"types": str}, JournalInputError),
        ({"database": None}, JournalInputError),
        ({"database": "view.db"}, StoreUrlError),
        ({"database": "sqlite:///:memory:"}, StoreUrlError),
        ({"database": "postgresql://ann@127.0.0.1/bank?pasword=x"}, StoreUrlError),
    ],
)
async def test_invalid_argument_is_rejected_immediately(journals, sqlite_view, options, error):
    with pytest.raises(error):
        sqlite_view.projection(journals, "accounts", **options)


async def test_database_in_a_missing_directory_is_reported(journals, topic, tmp_path):
    with pytest.raises(StoreRejectedError):
        await SqliteView(tmp_path / "missing" / "view.db").projection(journals, topic).run()


def test_blocking_worker_waits_for_its_topic_and_stops_on_request(log_url, topic, sqlite_view, caplog):
    with Journals.open_sync(log_url) as journals:
        projection = sqlite_view.projection(journals, f"{topic}-new")
        worker = threading.Thread(target=projection.run)
        worker.start()
        try:
            wait_until(lambda: "does not exist yet" in caplog.text)
            journals[f"{topic}-new", "a"].append(["a1"])
            wait_until(lambda: projection.status()[0].offset == 1)
        finally:
            projection.stop()
            worker.join()

    assert sqlite_view.query("SELECT event FROM seen") == [("a1",)]


async def test_command_prints_the_lag_and_the_events_that_were_set_aside(broker, journals, topic, view, capsys):
    async def run(*arguments):
        database = ["--database", view.url] if isinstance(view, SqliteView) else []
        code = await asyncio.to_thread(
            main, ["journal", "projections", "-b", broker.bootstrap_servers, *database, *arguments]
        )
        return code, [row for row in json.loads(capsys.readouterr().out or "[]") if row["projection"] == view.name]

    assert await run(view.name) == (3, [])
    await fill(journals, topic, "a1", "b1")
    await view.projection(journals, topic, failing_on(view, "a1"), attempts=1, on_error="set_aside").run(follow=False)
    await fill(journals, topic, "b2")

    source = {"projection": view.name, "topic": topic, "partition": 0}
    position = {"offset": 2, "end": 3, "offset_lag": 1}
    assert await run() == (0, [source | position | {"set_aside": 1, "missed": 0, "problem": None}])
    failed = {"offset": 0, "key_id": "a", "seq_nr": 1, "error": "KeyError"}
    assert await run(view.name, "--set-aside") == (0, [source | failed])
