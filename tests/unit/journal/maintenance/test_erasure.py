"""After `Journal.erase`, no file has the erased content, and everything else reads as before.

Every file is searched for the payload, also after a kill.
"""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from demo.served_broker import ServedBroker
from exactlog.backup.location import open_store
from exactlog.backup.pruning import prune
from exactlog.backup.reader import BackupReader
from exactlog.backup.restore import restore_backup
from exactlog.broker import log_eraser
from exactlog.broker.apis import delete_records
from exactlog.client import ClientSettings, connect
from exactlog.core.codec.compression import Compression
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey, check_range
from exactlog.core.journal.new_actions import NewEvent, new_append
from exactlog.core.journal.payload import TextPayload
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.errors import ExactlogError, KafkaError, NotFoundError, UnsupportedError
from exactlog.journal import (
    NO_STREAM,
    Conflict,
    Envelope,
    Erased,
    JournalDeleted,
    JournalInputError,
    Journals,
    JournalSettings,
    Retriable,
)
from exactlog.journal.maintenance import erasure
from exactlog.journal.stores.sql_store import SqlJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker, Cluster, faults
from tests.backup.support import assert_no_damage, back_up_now, backed_up_broker
from tests.cluster.support import FAST, stop_and_compare
from tests.support.byte_search import files_with
from tests.support.waiting import wait_until

SECRET = "ann@example.org"
PARTITION = TopicPartition("people", 0)
TABLE = "topic=people-part=0"


@pytest.fixture(autouse=True)
def replicate_without_waiting(monkeypatch):
    monkeypatch.setattr(erasure, "REPLICATOR_IDLE_S", 0.05)


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path / "log", config={"retention.ms": -1}) as broker:
        yield broker


@pytest.fixture
def opened(broker, tmp_path):
    def opened(store="store.db", **options):
        url = "memory:" if store is None else f"sqlite:///{tmp_path / store}"
        return Journals.open_sync(f"kafka://{broker.bootstrap_servers}", store=url, **options)

    return opened


def events_of(journal):
    return [record.event for record in journal.read()]


def delivered(journals, **options):
    return [(each.key_id, each.record.event) for each in journals.subscribe("people", follow=False, **options)]


def on_client(broker, work):
    async def run():
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            return await work(client)

    return asyncio.run(run())


def record_of(key_id, text, *, seq_nr):
    append = new_append([NewEvent(TextPayload(text))], last_seq_nr=seq_nr - 1)
    return encode_action(JournalKey("people", key_id), append, timestamp_ms=1_700_000_000_000)


@pytest.mark.both_engines
def test_erased_journal_is_in_no_file_and_other_readers_continue(broker, opened, tmp_path):
    with opened(replicate=["people"]) as journals:
        ann, bob = journals["people", "ann"], journals["people", "bob"]
        ann.append([f"earlier {SECRET}"])
        ann.purge()
        ann.append(
            [Envelope({"email": SECRET}, frozenset({SECRET})), SECRET.encode() * 1_000],
            event_ids=[f"1{SECRET}", f"2{SECRET}"],
            metadata={"by": SECRET},
            headers={SECRET: SECRET},
        )
        bob.append(["first"])
        cursor = next(each.cursor for each in journals.subscribe("people", follow=False) if each.key_id == "ann")
        with pytest.raises(Conflict):
            ann.append([SECRET], NO_STREAM)
        with journals.transaction() as transaction:
            transaction.append(ann, [SECRET], event_ids=["3"])
            transaction.append(bob, ["second"], event_ids=["3"])
        ann.snapshot({"email": SECRET}, seq_nr=3, metadata=SECRET)
        version = open_table(broker.data_dir / TABLE).snapshot().version
        assert len(files_with(SECRET, tmp_path)) >= 2

        assert ann.erase() == 4

        assert files_with(SECRET, tmp_path) == []
        assert (events_of(ann), ann.latest_snapshot(), events_of(bob)) == ([], None, ["first", "second"])
        assert delivered(journals, after=cursor, erasures=True) == [
            ("bob", "first"),
            ("bob", "second"),
            ("ann", Erased()),
        ]
        assert ann.append(["again"], NO_STREAM).seq_nr == 1
    table = open_table(broker.data_dir / TABLE)
    assert len(list(table.read(as_of_version=version))) <= table.count_records()
    broker.kill()
    broker.restart()
    with opened("rebuilt.db", replicate=["people"]) as journals:
        assert delivered(journals) == [("bob", "first"), ("bob", "second"), ("ann", "again")]
        assert [events_of(journals["people", name]) for name in ("ann", "bob")] == [["again"], ["first", "second"]]
    broker.stop()
    assert files_with(SECRET, tmp_path) == []
    assert_no_damage(tmp_path / "log")


def test_erasure_up_to_a_number_keeps_the_later_events_of_the_same_append(opened, tmp_path):
    with opened() as journals:
        ann = journals["people", "ann"]
        ann.append([SECRET] * 9)
        ann.purge()
        ann.append([SECRET])
        ann.snapshot(SECRET, seq_nr=1)
        kept = ann.append([SECRET, "three", "four"], event_ids=[SECRET, "b", "c"], metadata="shared")
        ann.snapshot("state", seq_nr=2)

        assert ann.erase(to=2) == 3

        assert files_with(SECRET, tmp_path) == []
        assert ann.latest_snapshot().state == "state"
        assert ann.erase(to=2) == 0
    for store in ("store.db", None):
        with opened(store) as journals:
            records = list(journals["people", "ann"].read())
            assert [(each.seq_nr, each.event, each.event_id, each.metadata, each.offset) for each in records] == [
                (3, "three", "b", "shared", kept.offset),
                (4, "four", "c", "shared", kept.offset),
            ]
            notices = [Erased(), "three", "four", Erased(2), Erased(2)]
            assert [event for _, event in delivered(journals, erasures=True)] == notices


@pytest.mark.parametrize("store", ["store.db", None])
def test_snapshot_at_an_erased_event_is_rejected(opened, store, tmp_path):
    with opened(store) as journals, opened(store) as others:
        ann = journals["people", "ann"]
        ann.append([SECRET, SECRET, "deleted", "kept"])
        others["people", "ann"].erase(to=2)
        ann.delete(3)

        for seq_nr in (1, 2):
            with pytest.raises(JournalInputError, match="up to 2 are erased"):
                ann.snapshot(SECRET, seq_nr=seq_nr)

        assert (ann.latest_snapshot(), files_with(SECRET, tmp_path)) == (None, [])
        assert ann.snapshot("state", seq_nr=3) == 3
        ann.purge()
        ann.append(["again"])
        ann.delete(1)
        assert ann.snapshot("state", seq_nr=1) == 1


@pytest.mark.parametrize("to", [2, None])
def test_snapshot_that_is_saved_after_a_concurrent_erasure_is_removed(monkeypatch, opened, tmp_path, to):
    save = SqlJournalStore.save_snapshot
    with opened("store.db") as journals, opened("store.db") as others:

        async def save_late(store, key, snapshot):
            await asyncio.to_thread(others["people", "ann"].erase, to=to)
            await save(store, key, snapshot)

        ann = journals["people", "ann"]
        ann.append([SECRET, "removed", "kept"])
        monkeypatch.setattr(SqlJournalStore, "save_snapshot", save_late)
        ann.snapshot(SECRET, seq_nr=1)

        assert (ann.latest_snapshot(), files_with(SECRET, tmp_path)) == (None, [])


@pytest.mark.parametrize(("to", "reason"), [(4, "its last event is 3"), (2, "its newest snapshot is at event 1")])
def test_erasure_after_the_last_event_or_the_newest_snapshot_is_rejected(opened, to, reason):
    with opened() as journals:
        ann = journals["people", "ann"]
        ann.append([1, 2, 3])
        ann.snapshot("state", seq_nr=1)

        with pytest.raises(JournalInputError, match=reason):
            ann.erase(to=to)

        assert ([each.event for each in ann.read()], ann.latest_snapshot().state) == ([1, 2, 3], "state")
        ann.delete(2)
        assert ann.erase(to=2) == 1
        assert ([each.event for each in ann.read()], ann.latest_snapshot()) == ([3], None)


def test_snapshot_at_the_last_erased_event_is_replaced_only_if_it_is_outdated():
    with Journals.open_sync("memory:") as journals:
        ann = journals["people", "ann"]
        ann.append([SECRET, "removed"])
        ann.snapshot("state", seq_nr=2)
        ann.erase(to=2)

        with pytest.raises(JournalInputError, match="erased"):
            ann.snapshot(SECRET)
        assert ann.latest_snapshot().state == "state"
        ann.snapshot("converted", seq_nr=2, revision=2)
        assert ann.latest_snapshot(revision=2).state == "converted"


def test_replicator_of_another_store_deletes_the_snapshots_before_the_last_erased_event(opened):
    with opened("other.db", replicate=["people"]) as others, opened(None) as journals:
        ann = others["people", "ann"]
        ann.append([1, 2, 3])
        ann.snapshot(SECRET, seq_nr=1)
        ann.snapshot("state", seq_nr=2)

        journals["people", "ann"].erase(to=2)

        wait_until(lambda: ann.latest_snapshot(to_seq=1) is None)
        assert ann.latest_snapshot().state == "state"


def test_subscription_reports_only_the_purges_that_take_effect():
    with Journals.open_sync("memory:") as journals:
        ann = journals["people", "ann"]
        ann.append([1, 2])
        with pytest.raises(Conflict):
            ann.purge(expect=1)
        ann.delete(1)
        purged = ann.purge(expect=2)

        found = list(journals.subscribe("people", 1, follow=False, erasures=True, tags=["other"]))

        assert [(each.position, each.record.event) for each in found] == [(purged.offset, Erased())]
        assert delivered(journals, after=found[0].cursor, erasures=True) == []


def test_rejected_erasure_changes_nothing(opened, broker, monkeypatch):
    with opened() as journals:
        ann = journals["people", "ann"]
        ann.append([SECRET])
        with pytest.raises(NotFoundError):
            journals["poeple", "ann"].erase()
        for arguments in ({"to": 0}, {"to": "1"}, {"allow_remnants": "no"}):
            with pytest.raises(JournalInputError):
                ann.erase(**arguments)
        with pytest.raises(KafkaError) as raised:
            on_client(broker, lambda client: client.erase(PARTITION, 0))
        assert raised.value.error_code is ErrorCode.INVALID_REQUEST
        with monkeypatch.context() as patched:  # a broker that skips the tagged field
            patched.setattr(delete_records, "NO_ERASURE", -2)
            with pytest.raises(UnsupportedError):
                ann.erase()
        journals["application", "$notifications"].append([SECRET])
        with pytest.raises(UnsupportedError):
            journals["application", "ann"].erase(allow_remnants=True)
        assert events_of(ann) == [SECRET]


async def test_store_that_keeps_remnants_needs_allow_remnants(tmp_path):
    class Unscrubbable(SqliteJournalStore):
        scrub = None

    async with Unscrubbable(tmp_path / "store.db") as store, Journals.open("memory:", store=store) as journals:
        ann = journals["people", "ann"]
        await ann.append([SECRET])
        with pytest.raises(UnsupportedError):
            await ann.erase()
        assert await ann.pointer() == 1
        assert await ann.erase(allow_remnants=True) == 1


@pytest.mark.slow
def test_aborted_and_compressed_records_are_erased(broker, opened, tmp_path):
    async def write(client):
        first = [record_of("ann", SECRET, seq_nr=1), record_of("bob", "first", seq_nr=1)]
        await client.produce("people", first, compression=Compression.GZIP)
        async with client.transactional_producer("t") as producer:
            for outcome, text in ((producer.abort, "aborted"), (producer.commit, "second")):
                await producer.begin()
                await producer.produce("people", [record_of("ann", SECRET, seq_nr=2), record_of("bob", text, seq_nr=2)])
                await outcome()

    broker.create_topic("people")
    on_client(broker, write)
    with opened() as journals:
        assert journals["people", "ann"].erase() == 3
    for _ in range(2):
        with opened(None) as journals:
            assert events_of(journals["people", "bob"]) == ["first", "second"]
        broker.restart()
    batches = open_table(broker.data_dir / TABLE).read_batches()
    assert Compression.GZIP in {batch.header.compression for batch in batches}
    assert files_with(SECRET, tmp_path) == []
    broker.stop()
    assert_no_damage(tmp_path / "log")


@pytest.mark.slow
async def test_open_transaction_fails_the_erasure_until_it_ends(broker, tmp_path, monkeypatch):
    monkeypatch.setattr(log_eraser, "WAIT_S_MAX", 0.1)
    url = f"kafka://{broker.bootstrap_servers}"
    async with (
        Journals.open(url, client_settings=ClientSettings(deadline_ms=2_000)) as journals,
        connect(url) as client,
        client.transactional_producer("t") as producer,
    ):
        await journals["people", "bob"].append(["first"])
        await producer.begin()
        await producer.produce("people", [record_of("ann", SECRET, seq_nr=1)])
        with pytest.raises(ExactlogError, match="open transaction") as raised:
            await journals["people", "ann"].erase()
        assert "call erase again" in raised.value.hint
        await producer.commit()
        await journals["people", "ann"].erase()
    assert files_with(SECRET, tmp_path) == []


@pytest.mark.slow
async def test_concurrent_erasures_under_appends_keep_all_other_events(tmp_path):
    with Broker(tmp_path / "log", config={"segment.bytes": 4_096, "retention.ms": -1}) as broker:
        url, store = f"kafka://{broker.bootstrap_servers}", f"sqlite:///{tmp_path}/store.db"
        async with Journals.open(url, store=store, replicate=["people"]) as journals:
            people = [journals["people", f"person-{number}"] for number in range(40)]
            bob, count = journals["people", "bob"], 0
            for journal in people * 2:
                await journal.append([SECRET])
            erasing = asyncio.gather(*(journal.erase() for journal in people))
            while not erasing.done():
                await bob.append([count := count + 1])

            assert await erasing == [2] * len(people)
            assert files_with(SECRET, tmp_path) == []
        async with Journals.open(url) as journals:
            assert [each.event async for each in journals["people", "bob"].read()] == list(range(1, count + 1))
    assert_no_damage(tmp_path / "log")


@pytest.mark.slow
async def test_read_that_an_erasure_overtakes_fails(broker):
    settings = JournalSettings(head_cache=False, buffer_bytes_max=1)
    async with Journals.open(f"kafka://{broker.bootstrap_servers}", settings=settings) as journals:
        ann = journals["people", "ann"]
        await ann.append([SECRET, "two"])
        view = await journals.parts.views.load(ann.key)
        await ann.erase(to=1)

        with pytest.raises(JournalDeleted):
            await anext(journals.parts.reader.read_view(ann.key, view, check_range(1, 2)))


@pytest.mark.slow
async def test_sqlite_reader_with_an_open_transaction_fails_the_erasure(tmp_path):
    path = tmp_path / "store.db"
    async with SqliteJournalStore(path, busy_ms_max=50) as store, Journals.open("memory:", store=store) as journals:
        ann = journals["people", "ann"]
        await ann.append([SECRET])
        await ann.snapshot(SECRET, seq_nr=1)
        with closing(sqlite3.connect(path, isolation_level=None)) as other:
            other.execute("BEGIN")
            other.execute("SELECT * FROM snapshot").fetchall()
            with pytest.raises(Retriable):
                await ann.erase()
        await ann.erase()
        assert files_with(SECRET, tmp_path) == []


@pytest.mark.slow
def test_backup_loses_the_content_when_the_earlier_cuts_are_pruned(tmp_path):
    with backed_up_broker(tmp_path / "log", tmp_path / "backup", backup_retention_ms=60_000) as broker:
        with Journals.open_sync(f"kafka://{broker.bootstrap_servers}") as journals:
            journals["idle", "x"].append(["shares an object with the secret"])
            journals["people", "bob"].append(["first"])
            journals["people", "ann"].append([SECRET])
            back_up_now(broker.bootstrap_servers)
            journals["people", "ann"].erase()
        back_up_now(broker.bootstrap_servers)
        assert files_with(SECRET, tmp_path / "backup") != []
    prune(BackupReader(open_store(str(tmp_path / "backup"))), before_ms=2**62)

    assert files_with(SECRET, tmp_path) == []
    restore_backup(str(tmp_path / "backup"), tmp_path / "restored")
    with Journals.open_sync(f"embedded:{tmp_path / 'restored'}") as journals:
        assert delivered(journals) == [("bob", "first")]


@pytest.mark.slow
@pytest.mark.both_engines
@pytest.mark.parametrize(
    "point",
    [
        "compaction.after_write",
        "compaction.before_publish",
        "compaction.after_publish",
        "checkpoint.before_rename",
        "removal.before_unlink",
        "removal.after_unlink",
    ],
)
def test_erasure_that_a_kill_interrupts_is_completed_by_the_next_call(tmp_path, point):
    def opened():
        settings = ClientSettings(deadline_ms=3_000)
        store = f"sqlite:///{tmp_path}/store.db"
        return Journals.open_sync(f"kafka://{served.address}", store=store, client_settings=settings)

    served = ServedBroker(tmp_path / "log", log=tmp_path / "broker.txt")
    served.start(kill_at=f"storage.{point}")
    try:
        with opened() as journals:
            journals["people", "ann"].append([SECRET])
            journals["people", "bob"].append(["first"])
            with pytest.raises(ExactlogError) as raised:
                journals["people", "ann"].erase()
        assert "call erase again" in raised.value.hint
        served.wait_killed()
        served.kill()
        served.start()
        with opened() as journals:
            assert [events_of(journals["people", name]) for name in ("ann", "bob")] == [[], ["first"]]
            journals["people", "ann"].erase()
            assert files_with(SECRET, tmp_path) == []
            assert delivered(journals) == [("bob", "first")]
    finally:
        served.kill()
    assert_no_damage(tmp_path / "log")


@pytest.mark.slow
def test_segment_that_cannot_be_deleted_fails_the_erasure(broker, opened, tmp_path):
    with opened(client_settings=ClientSettings(deadline_ms=3_000)) as journals:
        journals["people", "ann"].append([SECRET])
        with (
            faults.armed("storage.removal.before_unlink", OSError("busy")),
            pytest.raises(ExactlogError, match="delete"),
        ):
            journals["people", "ann"].erase()
    broker.restart()
    with opened() as journals:
        journals["people", "ann"].erase()
    assert files_with(SECRET, tmp_path) == []


@pytest.mark.slow
def test_cluster_erases_only_with_allow_remnants_and_keeps_its_members_identical():
    with Cluster(config=FAST) as cluster:
        with Journals.open_sync(f"kafka://{cluster.bootstrap_servers}") as journals:
            ann = journals["people", "ann"]
            ann.append([SECRET])
            journals["people", "bob"].append(["first"])
            with pytest.raises(UnsupportedError):
                ann.erase()
            assert events_of(ann) == [SECRET]

            assert ann.erase(allow_remnants=True) == 1

            assert delivered(journals) == [("bob", "first")]
        stop_and_compare(cluster)
        for data_dir in map(cluster.data_dir, (1, 2, 3)):
            assert {Path(path).relative_to(data_dir).parts[0] for path in files_with(SECRET, data_dir)} == {"cluster"}


@pytest.mark.parametrize(("replicate", "warnings"), [([], 1), (["orders"], 1), (["people"], 0)])
async def test_erasure_warns_of_an_empty_store_unless_its_process_fills_it(
    tmp_path, monkeypatch, caplog, replicate, warnings
):
    monkeypatch.setattr("exactlog.journal.maintenance.erasure.REPLICATOR_IDLE_S", 0)
    async with Journals.open("memory:", store=f"sqlite:///{tmp_path}/store.db", replicate=replicate) as journals:
        await journals["people", 7].append(["private"])

        assert await journals["people", 7].erase() == 1

    assert caplog.text.count("was ever replicated") == warnings
