"""The event journal and the WAL notice a changed log that a plain offset would hide."""

import asyncio
from contextlib import closing

import pytest

from exactlog.broker.apis import api_versions
from exactlog.client import NewRecord, TopicPartition
from exactlog.core.journal.event_journal_format import ACTION_HEADER
from exactlog.core.journal.keys import JournalKey
from exactlog.core.protocol.messages.list_offsets import ListOffsetsRequest
from exactlog.errors import CursorMismatch, LogChangedError, RegionLogChangedError, StoreMismatch
from exactlog.journal import Journals, JournalSettings
from exactlog.journal.replication.replicator import ReplicatorSettings
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.store_url import journal_store
from exactlog.wal import Wal, region_reader
from tests.contract.positions.logs import ChangingLog, settled
from tests.contract.positions.readers import JournalReader
from tests.support.sent_requests import recorded_requests
from tests.support.waiting import async_wait_until
from tests.unit.journal.replicating import pointer_at, replicating

TOPIC = "accounts"


@pytest.fixture
def log(tmp_path):
    with closing(ChangingLog(tmp_path)) as log:
        log.create([TOPIC])
        yield log


def append(log, key_id, count):
    with Journals.open_sync(log.url) as other:
        for number in range(count):
            other[TOPIC, key_id].append([f"other {number}"])


CALLS = {
    "read": lambda journals: list(journals[TOPIC, "ann"].read()),
    "pointer": lambda journals: journals[TOPIC, "ann"].pointer(),
    "append": lambda journals: journals[TOPIC, "ann"].append(["paid"]),
    "subscribe": lambda journals: list(journals.subscribe(TOPIC, follow=False)),
}


@pytest.mark.sample(4)
@pytest.mark.parametrize("head_cache", [True, False])
@pytest.mark.parametrize("new_count", [1, 5])
@pytest.mark.parametrize("first_call", CALLS)
def test_open_journals_keep_rejecting_a_recreated_topic(log, first_call, new_count, head_cache):
    with Journals.open_sync(log.url, settings=JournalSettings(head_cache=head_cache)) as journals:
        for number in range(3):
            journals[TOPIC, "ann"].append([number])
        list(journals[TOPIC, "ann"].read())
        log.recreate([TOPIC])
        append(log, "ann", new_count)

        for call in (first_call, *CALLS):
            with pytest.raises(StoreMismatch):
                CALLS[call](journals)

    assert len(log.values(TOPIC)) == new_count


READS = {
    "pointer": lambda journals: journals[TOPIC, "ann"].pointer(),
    "read": CALLS["read"],
    "read_replicated": lambda journals: list(journals[TOPIC, "ann"].read_replicated()),
    "ids": lambda journals: list(journals.ids(TOPIC)),
}


@pytest.mark.sample(2)
@pytest.mark.parametrize("is_exactlog", [True, False])
@pytest.mark.parametrize("read", READS)
def test_first_read_rejects_a_recreated_topic_of_the_same_length(log, monkeypatch, read, is_exactlog):
    """The store has every record, so the read needs only the end offset."""

    async def replicate(_client):
        async with replicating(log.url, store, TOPIC):
            await async_wait_until(lambda: store.head(JournalKey(TOPIC, "ann")))
            assert await pointer_at(store, TOPIC, 0) == 0

    if not is_exactlog:  # the client then takes it for a broker whose offsets come without a topic id
        monkeypatch.setattr(api_versions, "SUPPORTED_FEATURES", ())
    store, record = MemoryJournalStore(), JournalReader(log, TOPIC).record("v1")
    append(log, "ann", 1)
    log.run(replicate)
    with Journals.open_sync(log.url, store=store, settings=JournalSettings(head_cache=False)) as journals:
        assert READS[read](journals)
        requests = recorded_requests(monkeypatch)
        assert journals[TOPIC, "ann"].pointer() == 1
        assert ([type(request) for request in requests] == [ListOffsetsRequest]) is is_exactlog
        log.recreate([TOPIC])
        log.run(lambda client: client.produce(TOPIC, [record], partition=0))

        with pytest.raises(StoreMismatch):
            READS[read](journals)


def test_replicated_read_rejects_a_write_in_a_recreated_topic(log):
    async def replicate(_client):
        async with replicating(log.url, store, TOPIC):
            await pointer_at(store, TOPIC, 2)

    store = MemoryJournalStore()
    append(log, "ann", 3)
    log.run(replicate)
    with Journals.open_sync(log.url, store=store) as journals:
        assert len(list(journals[TOPIC, "ann"].read_replicated())) == 3
        log.recreate([TOPIC])
        with Journals.open_sync(log.url) as other:
            written = other[TOPIC, "ann"].append(["new"])

        with pytest.raises(StoreMismatch):
            list(journals[TOPIC, "ann"].read_replicated(at_least=written))


def back_up_within_a_transaction(log):
    """Commit event 1 of a journal across a backup, around another journal's append. Return the restoring function."""
    record = JournalReader(log, TOPIC).record("v1")

    async def begin(client):
        shared = await client.transactional_producer("slow").begin_shared()
        await client.join_transaction(shared).produce(TOPIC, [record], partition=0)
        await client.produce(TOPIC, [NewRecord(b"not an action", b"other")], partition=0)
        return shared

    shared = log.run(begin)
    restore = log.back_up()
    log.run(lambda client: client.resume_transaction(shared).commit())
    log.run(lambda client: settled(client, [TOPIC]))
    return restore


def test_cursor_rejects_a_restore_that_aborts_the_transaction_of_its_event(log):
    restore = back_up_within_a_transaction(log)
    with Journals.open_sync(log.url) as journals:
        (event,) = journals.subscribe(TOPIC, follow=False)
        assert list(journals.subscribe(TOPIC, after=event.cursor, follow=False)) == []
    restore()
    append(log, "ben", 3)

    with Journals.open_sync(log.url) as journals, pytest.raises(CursorMismatch):
        list(journals.subscribe(TOPIC, after=event.cursor, follow=False))


class StoppingStore(MemoryJournalStore):
    """Its replicator hangs once it has moved the pointer to offset 0."""

    def topic(self, topic):
        writer = super().topic(topic)
        partition = writer.partition(0)
        create_pointer = partition.create_pointer

        async def create_and_hang(offset, *, now_ms):
            await create_pointer(offset, now_ms=now_ms)
            await asyncio.Event().wait()

        partition.create_pointer = create_and_hang
        writer.partition = lambda _: partition
        return writer


def test_store_rejects_a_restore_that_aborts_a_transaction_before_its_pointer(log):
    async def replicate_one_record(_client):
        async with replicating(log.url, store, TOPIC, settings=ReplicatorSettings(poll_records_max=1)):
            assert await pointer_at(store, TOPIC, 0) == 0

    store, restore = StoppingStore(), back_up_within_a_transaction(log)
    log.run(replicate_one_record)
    restore()
    append(log, "ben", 3)

    with Journals.open_sync(log.url, store=store) as journals, pytest.raises(StoreMismatch):
        list(journals[TOPIC, "entity"].read())


def test_store_rejects_a_restore_that_loses_rows_after_a_quarantined_record(log):
    url = f"sqlite:///{log.root}/store.db"

    async def replicate(_client):
        async with journal_store(url) as store, replicating(log.url, store, TOPIC):
            await async_wait_until(lambda: store.head(JournalKey(TOPIC, "ann")))
            assert await store.pointer(TopicPartition(TOPIC, 0)) is None

    malformed = NewRecord(b"", b"bad", headers=((ACTION_HEADER, b"{"),))
    log.run(lambda client: client.produce(TOPIC, [malformed], partition=0))
    restore = log.copy()
    with Journals.open_sync(log.url) as journals:
        journals[TOPIC, "ann"].append(["lost"])
    log.run(replicate)
    restore()
    append(log, "ben", 3)

    with Journals.open_sync(log.url, store=url) as journals, pytest.raises(StoreMismatch):
        list(journals[TOPIC, "ann"].read())


def test_restored_region_does_not_assign_a_known_sequence_again(log):
    with Wal.open_sync(log.url) as wal:
        region = wal.open_region(1, create=True)
        region.write(3, [b"kept"])
        region.write(4, [b"unflushed"])
        restore = log.copy()
        region.write_batch({3: [b"lost", b"lost"], 5: [b"lost"]})
        restore()
        with pytest.raises(LogChangedError):
            region.write(3, [b"next"])
        for _ in range(2):
            with pytest.raises(RegionLogChangedError):
                wal.open_region(1)

    flushed = {3: 3, 4: 0, 5: 1}
    with Wal.open_sync(log.url) as wal:
        with pytest.raises(RegionLogChangedError) as rejected:
            wal.open_region(1, flushed=flushed)
        assert rejected.value.lost == {3: (2, 3), 5: (1, 1)}
        assert wal.open_region(1, flushed=flushed, accept_loss=True).write(3, [b"next"]) == 4
    with Wal.open_sync(log.url) as wal:
        region = wal.open_region(1, flushed=flushed)
        assert region.write(5, [b"next"]) == 2
        assert [(entry.table, entry.sequence) for entry in region.scan()] == [(4, 1), (3, 4), (5, 2)]


def test_first_owner_after_a_restore_must_pass_its_flushed_sequences(log):
    with Wal.open_sync(log.url) as wal:
        region = wal.open_region(1, create=True)
        region.write(3, [b"kept"])
        region.clean()
    restore = log.back_up()
    with Wal.open_sync(log.url) as wal:
        assert wal.open_region(1).write(3, [b"flushed"]) == 2
        wal.open_region(2, create=True).write(3, [b"flushed"])
    restore()

    with Wal.open_sync(log.url) as wal:
        assert [entry.payload for entry in wal.open_region(1, read_only=True).scan()] == [b"kept"]
        for region, accept_loss in [(1, False), (1, True), (2, False), (2, False)]:
            with pytest.raises(RegionLogChangedError) as rejected:
                wal.open_region(region, create=True, accept_loss=accept_loss)
            assert "flushed=" in rejected.value.hint
        assert wal.open_region(1, flushed={3: 2}, accept_loss=True).write(3, [b"next"]) == 3
        wal.open_region(3, create=True, flushed={})
    with Wal.open_sync(log.url) as wal:
        assert wal.open_region(1).write(3, [b"later"]) == 4
        assert wal.open_region(3).write(3, [b"first"]) == 1

    restore()
    with Wal.open_sync(log.url) as wal, pytest.raises(RegionLogChangedError):
        wal.open_region(1)


@pytest.mark.sample(4)
@pytest.mark.parametrize("new_count", [0, 5])
@pytest.mark.parametrize("change", ["restore", "recreate"])
@pytest.mark.parametrize("read_only", [False, True])
def test_open_region_does_not_scan_another_log(log, read_only, change, new_count):
    with Wal.open_sync(log.url) as wal:
        region = wal.open_region(1, create=True)
        region.write(3, [b"kept"])
        restore = log.copy()
        region.write(3, [b"lost"])
        region = wal.open_region(1, read_only=read_only)
        assert [entry.payload for entry in region.scan()] == [b"kept", b"lost"]
        restore() if change == "restore" else log.recreate(["wal_data_1"])
        with Wal.open_sync(log.url) as other:
            for _ in range(new_count):
                other.open_region(1, accept_loss=True).write(3, [b"new"])

        for entries in (region.scan(), region.read(3)):
            with pytest.raises(LogChangedError):
                next(entries)


def test_region_without_unmarked_entries_notices_a_restore(log):
    with Wal.open_sync(log.url) as wal:
        region = wal.open_region(1, create=True)
        region.write(3, [b"kept"])
        restore = log.copy()
        region.mark_deleted(3, region.write(3, [b"lost"]), durable=True)
        restore()

        for call in (lambda: list(region.scan()), lambda: list(region.read(3)), lambda: region.sequence_num(3)):
            with pytest.raises(LogChangedError):
                call()


def test_running_scan_fails_when_a_restore_makes_the_log_end_at_its_position(log, monkeypatch):
    monkeypatch.setattr(region_reader, "_STALL_S", 0.2)
    with Wal.open_sync(log.url) as wal:
        region = wal.open_region(1, create=True)
        region.write(3, [bytes(900_000)])  # one fetch has room for only one of these
        restore = log.copy()
        region.write(3, [bytes(900_000)])
        batches = region.scan_batches(batch_size=1)
        next(batches)
        restore()

        with pytest.raises(LogChangedError):
            next(batches)


@pytest.mark.parametrize("change", ["restore", "recreate"])
def test_running_subscription_fails_when_its_log_changes(log, change):
    append(log, "ann", 1)
    restore = log.copy()
    append(log, "ann", 1)
    with Journals.open_sync(log.url) as journals, closing(journals.subscribe(TOPIC)) as events:
        assert [next(events).record.seq_nr for _ in range(2)] == [1, 2]
        restore() if change == "restore" else log.recreate([TOPIC])

        with pytest.raises(LogChangedError):
            next(events)


@pytest.mark.parametrize("read_only", [False, True])
def test_open_region_notices_that_a_later_cut_replaced_its_restored_log(log, read_only):
    with Wal.open_sync(log.url) as wal:
        wal.open_region(1, create=True).write(3, [b"kept"])
    restore_earlier = log.back_up("earlier")
    with Wal.open_sync(log.url) as wal:
        wal.open_region(1).write(3, [b"of the later cut"] * 10)
    restore_later = log.back_up("later")
    restore_earlier()
    with Wal.open_sync(log.url) as wal, Wal.open_sync(log.url) as other:
        owner = wal.open_region(1, flushed={})
        owner.write(3, [b"lost"])
        region = other.open_region(1, read_only=True) if read_only else owner
        restore_later()

        with pytest.raises(LogChangedError, match="restored more than once"):
            list(region.scan())
