"""Regression tests for the ways in which the event journal could lose data or return a wrong state silently."""

import asyncio
import logging
import os
import shutil
import sqlite3
from contextlib import closing
from uuid import uuid4

import msgspec
import pytest

from exactlog.client.adapters import connect
from exactlog.client.ports import LATEST
from exactlog.client.transactions import OutcomeUnknownError
from exactlog.client.wire.transactional_producer import WireTransactionalProducer
from exactlog.core.journal import validation
from exactlog.core.journal.actions import Purge
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.new_actions import Writer
from exactlog.core.journal.payload import JsonPayload
from exactlog.core.model.errors import ConfigError, KafkaError, NotFoundError, UnavailableError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.journal import (
    ANY,
    EXISTS,
    NO_STREAM,
    Envelope,
    EventIdReused,
    Expectation,
    HeadLost,
    JournalInputError,
    Journals,
    JournalSettings,
    ReadBarrier,
    Retriable,
    SnapshotMissing,
    StoreMismatch,
)
from exactlog.journal.log import action_log, topic_guard
from exactlog.journal.log.store_binding import IgnoredEvents, LostOffsets
from exactlog.journal.log.store_positions import record_applied_end
from exactlog.journal.stores.errors import StoreSchemaError
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from tests.support.waiting import async_wait_until
from tests.unit.journal.replicating import pointer_at, replicating


class Account(msgspec.Struct, tag="account"):
    balance: int = 0


def deposit(account, amount):
    return Account(account.balance + amount)


@pytest.fixture
async def journals(log_url, store):
    async with Journals.open(log_url, store=store, events=[Account]) as journals:
        yield journals


@pytest.fixture
async def client(log_url):
    async with connect(log_url) as client:
        yield client


@pytest.fixture
def new_name():
    return f"topic-{uuid4()}"


async def events(journal):
    return [record.event async for record in journal.read()]


async def balance(journal, **options):
    async with journal.for_writing(Account, deposit, **options) as account:
        return account.state.balance


async def end_of(client, topic):
    return (await client.list_offsets({TopicPartition(topic, 0): LATEST}))[TopicPartition(topic, 0)].offset


async def fill(log_url, store, topic, count=3):
    async with Journals.open(log_url, store=store) as journals:
        for number in range(count):
            last = await journals[topic, "a"].append([number])
    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, last.offset)


async def failure_of(replicator, scope):
    async def has_failed():
        return scope in replicator.failures

    await async_wait_until(has_failed)
    return replicator.failures[scope]


# --- a store belongs to one log ---------------------------------------------------------------------------------------


async def test_store_rejects_recreated_topic_even_if_it_is_longer(log_url, store, topic, client):
    await fill(log_url, store, topic)
    await client.delete_topic(topic)
    async with Journals.open(log_url, store=store) as journals:
        with pytest.raises(StoreMismatch):
            await journals[topic, "b"].append([1])
        with pytest.raises(NotFoundError):
            await client.describe_topic(topic)

        await fill(log_url, MemoryJournalStore(), topic, count=10)
        end = await end_of(client, topic)
        for call in (journals[topic, "b"].append([1]), events(journals[topic, "a"])):
            with pytest.raises(StoreMismatch, match=topic):
                await call
        async with replicating(log_url, store, topic) as replicator:
            assert isinstance(await failure_of(replicator, topic), StoreMismatch)
        assert await end_of(client, topic) == end

        assert await journals.accept_log(topic) == []
        assert await journals[topic, "a"].pointer() == 10


async def test_pointer_past_log_end_is_rejected_and_cannot_be_accepted(journals, store, topic):
    await store.topic(topic).partition(0).create_pointer(40, now_ms=0)

    for call in (journals[topic, "a"].append([1]), journals.accept_log(topic)):
        with pytest.raises(StoreMismatch, match="reached offset 41"):
            await call


async def test_append_to_topic_recreated_while_open_is_not_acknowledged(journals, journal, topic, client):
    for number in range(3):
        await journal.append([number])
    await client.delete_topic(topic)
    await client.create_topic(topic, partitions=1)

    for _ in range(2):  # the broker may first reject the producer's sequence number
        with pytest.raises((KafkaError, OutcomeUnknownError, NotFoundError, StoreMismatch)):
            await journal.append([3])
    with pytest.raises(StoreMismatch):
        await journal.append([4])


async def test_periodic_check_notices_recreated_topic(journal, topic, client, monkeypatch):
    await journal.append([1])
    await client.delete_topic(topic)
    await client.create_topic(topic, partitions=1)
    monkeypatch.setattr(topic_guard, "_RECHECK_S", 0)

    with pytest.raises(StoreMismatch):
        await events(journal)


async def test_trimmed_log_stops_new_store_until_loss_is_accepted(journals, log_url, store, topic, client):
    lost = await journals[topic, "a"].append([100])
    kept = await journals[topic, "b"].append([7])
    await client.delete_records({TopicPartition(topic, 0): Offset(lost.offset + 1)})

    async with replicating(log_url, store, topic) as replicator, Journals.open(log_url, store=store) as reader:
        assert isinstance(await failure_of(replicator, TopicPartition(topic, 0)), HeadLost)
        assert replicator.metrics.snapshot()["exactlog_replicator_failing"] == 1
        with pytest.raises(HeadLost):
            await balance(reader[topic, "a"])
        assert await store.pointers(topic) == {}

        assert await reader.accept_log(topic) == [LostOffsets(0, 0, lost.offset)]
        assert await events(reader[topic, "b"]) == [7]
        await pointer_at(store, topic, kept.offset)


async def test_accepting_a_loss_reports_the_later_events_that_it_ignores(journals, log_url, store, topic, client):
    await fill(log_url, store, topic, count=2)
    lost = await journals[topic, "a"].append([2])
    for key_id in "aba":
        await journals[topic, key_id].append(["later"])
    await client.delete_records({TopicPartition(topic, 0): Offset(lost.offset + 1)})
    expected = [LostOffsets(0, lost.offset, lost.offset, (IgnoredEvents("a", 4, 5),))]

    assert await journals.accept_log(topic, dry_run=True) == expected
    assert await journals.accept_log(topic) == expected
    assert await journals.accept_log(topic) == []


@pytest.mark.parametrize("key_id", ["a", "b"])
async def test_recreated_topic_with_other_events_is_not_accepted_as_a_copy(log_url, store, topic, client, key_id):
    await fill(log_url, store, topic)
    await client.delete_topic(topic)
    async with Journals.open(log_url) as other:
        for number in range(100, 105):
            await other[topic, key_id].append([number])

    async with Journals.open(log_url, store=store) as journals:
        for call in (journals.accept_log(topic), events(journals[topic, "a"])):
            with pytest.raises(StoreMismatch):
                await call


async def test_second_store_fills_while_first_replicator_runs(journal, log_url, topic):
    one, two = MemoryJournalStore(), MemoryJournalStore()
    appended = await journal.append([1])
    async with replicating(log_url, one, topic), replicating(log_url, two, topic):
        for store in (one, two):
            await pointer_at(store, topic, appended.offset)
        appended = await journal.append([2])
        for store in (one, two):
            await pointer_at(store, topic, appended.offset)
            assert (await store.head(journal.key)).seq_nr == 2


async def test_sqlite_store_keeps_its_id_and_settings_but_a_copy_has_another_id(tmp_path):
    async with SqliteJournalStore(tmp_path / "a.db") as store:
        first = await store.store_id()
        assert [await store.put_setting("key", value) for value in "ab"] == ["a", "a"]
        assert await store.put_setting("key", "c", replace=True) == "c"
    shutil.copy(tmp_path / "a.db", tmp_path / "b.db")

    async with SqliteJournalStore(tmp_path / "a.db") as store, SqliteJournalStore(tmp_path / "b.db") as copy:
        assert await store.store_id() == first != await copy.store_id()
        assert (await store.setting("key"), await store.setting("other")) == ("c", None)
        for end in (9, 10, 2):
            await record_applied_end(store, TopicPartition("orders", 0), end)
        assert await store.setting("exactlog-applied-end:orders:0") == "10"


async def test_store_without_recorded_identity_opens_and_is_bound_by_next_replicator(log_url, topic, client, tmp_path):
    """Released stores have the same tables, but only `schema-version` in `setting`."""
    path = tmp_path / "store.db"
    async with SqliteJournalStore(path) as store:
        await fill(log_url, store, topic)
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("DELETE FROM setting WHERE key != 'schema-version'")

    async with SqliteJournalStore(path) as store:
        await fill(log_url, store, topic, count=1)
        assert await store.setting(f"exactlog-topic-id:{topic}") == str((await client.describe_topic(topic)).topic_id)
        async with Journals.open(log_url, store=store) as journals:
            assert await events(journals[topic, "a"]) == [0, 1, 2, 0]


async def test_unexpected_store_error_is_logged_and_other_topics_continue(journals, log_url, new_name, caplog):
    bad, good = f"{new_name}-bad", f"{new_name}-good"

    class BrokenStore(MemoryJournalStore):
        async def carry_out(self, key, steps):
            if key.topic == bad:
                raise RuntimeError("broken")
            await super().carry_out(key, steps)

    store = BrokenStore()
    await journals[bad, "a"].append([1])
    await journals[good, "a"].append([1])
    async with replicating(log_url, store, new_name) as replicator:
        assert isinstance(await failure_of(replicator, bad), RuntimeError)
        await pointer_at(store, good, (await journals[good, "a"].append([2])).offset)

    assert any(record.levelno == logging.ERROR and bad in record.getMessage() for record in caplog.records)


# --- snapshots --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("snapshot", [None, "another type", JsonPayload('{"type":"account","balance":"x"}')])
async def test_load_without_usable_snapshot_replays_events_or_fails_if_they_are_deleted(journal, snapshot):
    await journal.append([5, 7, 1])
    if snapshot is not None:
        await journal.snapshot(snapshot, seq_nr=2)
    assert await balance(journal) == 13

    await journal.delete(2)
    with pytest.raises(SnapshotMissing):
        await balance(journal)
    assert await balance(journal, allow_deleted=True) == 1


async def test_load_uses_older_snapshot_only_if_it_covers_deleted_events(journal):
    await journal.append([5, 7, 1])
    await journal.snapshot(Account(5), seq_nr=1)
    await journal.snapshot("unusable", seq_nr=3)
    await journal.delete(1)
    assert await balance(journal) == 13

    await journal.delete(2)
    with pytest.raises(SnapshotMissing):
        await balance(journal)


async def test_snapshot_without_number_gets_the_number_its_state_was_folded_to(journals, journal, topic):
    await journal.append([5])
    async with journal.for_writing(Account, deposit) as loaded:
        loaded.append(7)

    assert await journals[journal.key].snapshot(loaded.state) == 1
    assert await balance(journal) == 12
    assert await journal.snapshot(Account(12)) == 2
    with pytest.raises(JournalInputError):
        await journal.snapshot(Account(99))


async def test_snapshot_without_number_is_rejected_after_unseen_append(journals, journal):
    await journal.append([5])
    total = sum(await events(journal))
    await journals[journal.key].append([7])

    with pytest.raises(JournalInputError):
        await journal.snapshot(total)
    assert await journal.latest_snapshot() is None


# --- event ids --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("expect", [ANY, EXISTS, 1])
async def test_retry_with_event_ids_writes_once_and_other_payload_is_rejected(journal, log_url, expect):
    ids = [uuid4(), "b"]
    await journal.append(["opened"])
    first = await journal.append([10, 20], expect, event_ids=ids)
    await journal.append(["later"])

    async with Journals.open(log_url) as restarted:
        for retrying in (journal, restarted[journal.key]):
            assert await retrying.append([10, 20], expect, event_ids=ids) == first
            with pytest.raises(EventIdReused):
                await retrying.append([10, 21], expect, event_ids=ids)
            with pytest.raises(EventIdReused):
                await retrying.append([20, 30], event_ids=["b", "c"])
    assert await events(journal) == ["opened", 10, 20, "later"]


async def test_concurrent_writers_with_same_event_ids_write_once(journal, log_url):
    async with Journals.open(log_url) as other:
        for number in range(3):
            writers = (journal, other[journal.key])
            one, two = await asyncio.gather(*(one.append([number], event_ids=[str(number)]) for one in writers))
            assert one == two
    assert await events(journal) == [0, 1, 2]


async def test_event_ids_can_be_used_again_after_purge_by_another_process(journal, log_url):
    await journal.append([1], event_ids=["a"])
    async with Journals.open(log_url) as other:
        await other[journal.key].purge()

    await journal.append([1], event_ids=["a"])
    assert await events(journal) == [1]


async def test_retried_transaction_with_event_ids_writes_once(journals, journal):
    results = []
    for _ in range(2):
        async with journals.transaction() as transaction:
            pending = transaction.append(journal, [5], event_ids=["a"])
        results.append(pending.appended)

    assert results[0] == results[1]
    assert await events(journal) == [5]


# --- subscriptions ----------------------------------------------------------------------------------------------------


async def test_subscription_resumes_after_every_cursor(journals, topic):
    await journals[topic, "a"].append([1, 2, 3])
    await journals[topic, "b"].append([4])
    everything = [event async for event in journals.subscribe(topic, follow=False)]
    assert [event.record.event for event in everything] == [1, 2, 3, 4]

    for done, last in enumerate(everything, start=1):
        resumed = journals.subscribe(topic, after=last.cursor, follow=False)
        assert [event async for event in resumed] == everything[done:]
    for options in ({"after": "x"}, {"after": 3}, {"after": "1:1", "from_position": 1}):
        with pytest.raises(JournalInputError):
            await anext(journals.subscribe(topic, **options))


@pytest.mark.parametrize("follow", [False, True])
async def test_subscription_omits_purged_events_but_not_those_of_a_failed_purge(journals, topic, follow):
    await journals[topic, "a"].append(["secret"])
    await journals[topic, "b"].append(["kept"])
    await journals[topic, "a"].purge()
    await journals.parts.log.write(JournalKey(topic, "b"), TopicPartition(topic, 0), Purge(expect=NO_STREAM))
    await journals[topic, "a"].append(["new"])

    subscription = journals.subscribe(topic, follow=follow)
    assert [(await anext(subscription)).record.event for _ in range(2)] == ["kept", "new"]
    await subscription.aclose()


# --- abandoned transactions -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("barrier", list(ReadBarrier))
async def test_open_transaction_blocks_only_the_journals_it_wrote(log_url, topic, client, monkeypatch, barrier):
    monkeypatch.setattr(action_log, "_STALL_MS", 20)
    async with Journals.open(log_url, settings=JournalSettings(barrier=barrier, cache_wait_ms=20)) as journals:
        touched, other = journals[topic, "touched"], journals[topic, "other"]
        await touched.append([1])
        await other.append([1])
        dead = client.transactional_producer(f"dead-{topic}")
        await dead.begin()
        await dead.produce(topic, [encode_action(touched.key, Purge(), timestamp_ms=1)], partition=0)

        assert (await other.append([2])).seq_nr == 2
        assert await events(other) == [1, 2]
        async with Journals.open(log_url, settings=JournalSettings(head_cache=False, no_progress_ms=200)) as impatient:
            with pytest.raises(Retriable):
                await events(impatient[touched.key])

        await dead.commit()
        assert (await events(touched), await events(other)) == ([], [1, 2])


@pytest.mark.usefixtures("transactions_only")
async def test_transaction_whose_commit_and_abort_fail_is_aborted_in_the_background(journals, journal, monkeypatch):
    await journal.append([1])
    send_end, failures = WireTransactionalProducer._send_end, [UnavailableError("down")] * 2

    async def failing(producer, *arguments, **options):
        if failures:
            raise failures.pop()
        return await send_end(producer, *arguments, **options)

    monkeypatch.setattr(WireTransactionalProducer, "_send_end", failing)
    with pytest.raises(UnavailableError):
        async with journals.transaction() as transaction:
            transaction.append(journal, [2])

    assert await events(journal) == [1]


# --- topics -----------------------------------------------------------------------------------------------------------


async def test_append_creates_topic_that_never_expires(journals, client, new_name, caplog):
    await journals[new_name, "a"].append([1])

    configs = {entry.name: entry for entry in (await client.describe_topic(new_name)).configs}
    for name in ("retention.ms", "retention.bytes"):
        assert (configs[name].value, configs[name].is_default) == ("-1", False)
    assert new_name not in "".join(record.getMessage() for record in caplog.records if record.levelno > logging.INFO)


async def test_expiring_topic_gets_one_warning(journals, client, new_name, caplog):
    await client.create_topic(new_name, config={"retention.ms": "86400000"})
    for number in range(2):
        await journals[new_name, "a"].append([number])

    assert sum("retention.ms=86400000" in record.getMessage() for record in caplog.records) == 1


async def test_replication_factor_is_validated_and_sent_to_the_broker(log_url, new_name):
    with pytest.raises(ConfigError):
        await Journals.open(log_url, settings=JournalSettings(replication_factor=0)).__aenter__()
    async with Journals.open(log_url, settings=JournalSettings(replication_factor=3)) as journals:
        with pytest.raises(KafkaError) as rejected:
            await journals[new_name, "a"].append([1])
    assert rejected.value.error_code.name == "INVALID_REPLICATION_FACTOR"


async def test_reads_do_not_create_a_topic(journals, client, new_name):
    journal = journals[new_name, "a"]

    assert (await events(journal), await journal.pointer(), await journal.latest_snapshot()) == ([], None, None)
    assert (await balance(journal), await journal.delete(1)) == (0, None)
    assert [record async for record in journal.read_replicated()] == []
    assert [event async for event in journals.subscribe(new_name, follow=False)] == []
    with pytest.raises(NotFoundError):
        await client.describe_topic(new_name)


@pytest.mark.parametrize(("policy", "count"), [("compact", 1), ("delete", 1), ("delete", 0)])
async def test_read_does_not_write_to_an_ordinary_topic(journals, client, new_name, policy, count):
    await client.create_topic(new_name, partitions=1, config={"cleanup.policy": policy})
    for _ in range(count):
        await client.produce(new_name, [NewRecord(b"value", key=b"a")])

    assert await events(journals[new_name, "a"]) == []
    assert await end_of(client, new_name) == count


async def test_writes_to_a_compacted_topic_are_rejected(journals, client, new_name):
    await client.create_topic(new_name, partitions=1, config={"cleanup.policy": "compact"})
    journal = journals[new_name, "a"]

    for call in (journal.append([1]), journal.purge(), journal.mark("m")):
        with pytest.raises(JournalInputError, match="compact"):
            await call
    assert await end_of(client, new_name) == 0


# --- arguments --------------------------------------------------------------------------------------------------------

TOO_LONG = "x" * (validation.NAME_BYTES_MAX + 1)


async def test_invalid_arguments_are_rejected_before_anything_is_written(journals, journal, topic, client):
    bad_events = [{"placed": 3}, "paid", b"ok", 5, None, Envelope(1), ["\ud800"], [float("nan")], [JsonPayload("{")]]
    bad_envelopes = [{"tags": "vip"}, {"tags": [1]}, {"tags": [TOO_LONG]}, {"seq_nr": 1.5}, {"event_id": 7}]
    bad_options = [
        *({"expect": expect} for expect in (None, "1", True, 1.0, Expectation(seq_nr=0), Expectation(exists="yes"))),
        *({"event_ids": ids} for ids in ("a", [1])),
        *({"headers": headers} for headers in ({"a": 1}, {1: "a"}, [("a", "b")], {"journal.action": "x"})),
        {"metadata": object()},
    ]
    calls = [
        *(journal.append(bad) for bad in bad_events),
        *(journal.append([Envelope(1, **fields)]) for fields in bad_envelopes),
        *(journal.append([1], **options) for options in bad_options),
        journal.append([0] * 1_000, metadata="m" * 500_000),
        journals[topic, TOO_LONG].append([1]),
        journal.delete(1.5),
        journal.mark(5),
        journal.delete_snapshots(1, to_timestamp="now"),
    ]
    for call in calls:
        with pytest.raises(JournalInputError):
            await call
    for key in ("ab", (topic, 7.5), (topic, "a", "b")):
        with pytest.raises(JournalInputError):
            journals[key]
    async with journals.transaction() as transaction:
        for offsets in ({topic: 1}, {TopicPartition(topic, 0): -1}, [1]):
            with pytest.raises(JournalInputError):
                transaction.commit_offsets("group", offsets)
    with pytest.raises(JournalInputError):
        await Journals.open("memory:", writer=Writer(origin=5)).__aenter__()

    assert await end_of(client, topic) == 0


async def test_row_limit_of_store_applies_to_events_and_snapshots(journal, store):
    store.row_bytes_max = 10
    await journal.append(["x" * 10])

    for call in (journal.append(["x" * 11]), journal.append(["x" * 9], metadata=123), journal.snapshot("x" * 11)):
        with pytest.raises(JournalInputError, match="10"):
            await call


# --- SQLite -----------------------------------------------------------------------------------------------------------


async def test_old_sqlite_is_rejected_with_the_required_version(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 22, 0))
    with pytest.raises(StoreSchemaError, match=r"3\.24"):
        await SqliteJournalStore(tmp_path / "a.db").__aenter__()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_child_store_keeps_its_writes_when_parent_closes_the_same_file(tmp_path):
    path = tmp_path / "store.db"
    (opened_r, opened_w), (closed_r, closed_w) = os.pipe(), os.pipe()

    async def in_child():
        store = await SqliteJournalStore(path).__aenter__()  # never closed, like a worker that is killed
        await store.put_setting("early", "1")
        os.write(opened_w, b"x")
        os.read(closed_r, 1)
        await store.put_setting("late", "2")

    with asyncio.Runner() as runner:
        store = runner.run(SqliteJournalStore(path).__aenter__())
        if (child := os.fork()) == 0:
            try:
                asyncio.run(in_child())
            finally:
                os._exit(0)
        os.close(opened_w)
        os.read(opened_r, 1)
        assert runner.run(store.setting("early")) == "1"
        runner.run(store.close())
    os.write(closed_w, b"x")
    os.waitpid(child, 0)
    for descriptor in (opened_r, closed_r, closed_w):
        os.close(descriptor)

    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("SELECT value FROM setting WHERE key = 'late'").fetchall() == [("2",)]
