"""Each test lets another process act between two facts that a call combines."""

import shutil
from functools import partial

import pytest

from exactlog.client import TopicPartition
from exactlog.core.journal.keys import SeqRange, record_id_of
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.rows import DeleteRows
from exactlog.core.log.positions import EpochStart, PartitionHistory
from exactlog.errors import OutcomeUnknownError
from exactlog.journal import (
    NO_STREAM,
    Conflict,
    Envelope,
    Expectation,
    JournalDeleted,
    JournalInputError,
    Journals,
    Retriable,
    StoreMismatch,
)
from exactlog.journal.log.store_positions import StorePositions, record_snapshot_end
from exactlog.journal.replication.partition_replicator import ActionApplier
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.stores.store_url import journal_store
from exactlog.testing import AsyncBroker
from tests.unit.journal import rivals
from tests.unit.journal.interleaving import after_next_call, replicate, trim

ID = "order-7"

journals = rivals.journals
others = rivals.others
rival = rivals.rival


def add(total, amount):
    return total + amount


async def events_of(journal, **options):
    return [record.event async for record in journal.read(**options)]


async def test_update_sees_an_event_that_the_cache_has_past_the_barrier(journals, journal, others, rival, topic):
    await journal.append([100])
    await journal.pointer()

    async def withdraw_elsewhere():
        await replicate(others, topic)
        await rival.append([-100])
        await journals[topic, "another"].pointer()  # which advances the cache

    after_next_call(journals.parts.topics, "confirm", withdraw_elsewhere)
    entity = await journal.update(int, add, lambda balance: [-100] if balance >= 100 else [])

    assert (entity.state, entity.seq_nr) == (0, 2)
    assert await events_of(rival) == [100, -100]


async def test_missing_newest_event_fails_reads_and_updates(journals, journal, store, topic):
    await journal.append([100, -100])
    await replicate(journals, topic)
    await store.carry_out(journal.key, [DeleteRows(SeqRange(2, 2), 2)])

    with pytest.raises(Retriable):
        await events_of(journal)
    with pytest.raises(Retriable):
        await events_of(journal, backwards=True)
    with pytest.raises(Retriable):
        await journal.update(int, add, lambda _: [-100])
    assert await journal.pointer() == 2
    assert await events_of(journal, to_seq=1) == [100]


async def test_read_continues_after_its_last_event_if_the_newest_was_missing(journals, journal, store, topic):
    await journal.append([1, Envelope(5, seq_nr=5), Envelope(9, seq_nr=9)])
    await replicate(journals, topic)

    def short_rows(key, head, _wanted):
        del store.rows
        return store.rows(key, head, SeqRange(1, 5))

    store.rows = short_rows
    assert await events_of(journal) == [1, 5, 9]


async def test_read_continues_after_a_trim_of_part_of_its_tail(journal, others, topic):
    for amount in (1, 2, 3):
        await journal.append([amount])
    await replicate(others, topic, before=1)
    records = journal.read()
    assert (await anext(records)).event == 1

    await trim(others, topic, before=2)

    assert [record.event async for record in records] == [2, 3]


@pytest.mark.parametrize("read", ["read", "read_replicated"])
async def test_read_returns_no_event_after_a_concurrently_deleted_one(journal, others, rival, topic, read):
    await journal.append([1, 2, 3, 4])
    await replicate(others, topic)
    records = getattr(journal, read)()
    assert (await anext(records)).event == 1

    await rival.delete(2)
    await replicate(others, topic)

    with pytest.raises(JournalDeleted):
        await anext(records)


@pytest.mark.parametrize(("backwards", "expected"), [(False, [3, 4]), (True, [4, 3])])
async def test_read_that_has_returned_nothing_starts_again(journals, journal, rival, topic, *, backwards, expected):
    await journal.append([1, 2, 3, 4])
    await replicate(journals, topic)

    async def delete():
        await rival.delete(2)
        await replicate(journals, topic)

    after_next_call(journals.parts.views, "load", delete)
    assert await events_of(journal, backwards=backwards) == expected


# --- a missing head row -----------------------------------------------------------------------------------------------


async def purge_after_a_rejected_append(others, topic):
    """Leave a tail in which the rejected append would succeed, and survive the purge, if the journal were missing."""
    await others[topic, ID].append([1, 2])
    await replicate(others, topic)
    with pytest.raises(Conflict):
        await others[topic, ID].append(["rejected"], NO_STREAM)
    await others[topic, ID].purge(expect=2)


async def test_append_survives_a_purge_between_pointer_and_head_row(journal, others, rival, store, topic):
    await purge_after_a_rejected_append(others, topic)

    after_next_call(store, "pointer", lambda: replicate(others, topic))
    appended = await journal.append(["acknowledged"])

    assert appended.seq_nr == 1
    assert await events_of(rival) == ["acknowledged"]


async def test_transaction_survives_a_purge_after_the_cached_pointer(journals, journal, others, rival, topic):
    await purge_after_a_rejected_append(others, topic)
    async with journals.transaction() as block:
        block.append(journals[topic, "another"], [1])
    await journals[topic, "another"].pointer()
    await replicate(others, topic)

    async with journals.transaction() as block:
        block.append(journal, ["acknowledged"])

    assert await events_of(rival) == ["acknowledged"]


async def test_new_journal_is_read_although_the_pointer_always_moves(others, rival, store, topic):
    read_head = store.head

    async def head_on_a_busy_partition(key):
        if key == rival.key:
            await others[topic, "another"].append([1])
            await replicate(others, topic)
        return await read_head(key)

    store.head = head_on_a_busy_partition
    assert await rival.pointer() is None


@pytest.mark.parametrize("is_busy", [True, False])
async def test_append_sees_a_first_event_that_a_moving_pointer_has_passed(
    journals, journal, rival, store, topic, *, is_busy
):
    async def create_journal():
        await journal.append(["first"])
        await replicate(journals, topic)

    async def move_pointer():
        await journals[topic, "another"].append([1])
        await replicate(journals, topic)
        after_next_call(store, "head", create_journal)

    after_next_call(store, "head", move_pointer if is_busy else create_journal)

    assert (await rival.append(["second"])).seq_nr == 2
    assert await events_of(journal) == ["first", "second"]


@pytest.mark.parametrize("is_first", [True, False])
async def test_outcome_of_an_append_is_not_taken_from_another_writers_head_row(
    journals, journal, others, rival, topic, *, is_first
):
    async def append_and_replicate():
        await journal.append(["other"])
        await replicate(journals, topic)

    await rival.append(["start"])
    for number in range(20):  # after so many records, a writer consults the store before it scans them
        await journal.mark(str(number))
    if is_first:
        after_next_call(others.parts.log, "write", append_and_replicate)
    else:
        await append_and_replicate()

    assert (await rival.append(["own"])).seq_nr == (2 if is_first else 3)
    assert await events_of(journal) == (["start", "own", "other"] if is_first else ["start", "other", "own"])


async def test_block_is_a_repetition_if_another_attempt_commits_between_its_loads(journals, others, topic):
    results = []

    async def transfer(process):
        async with process.transaction(idempotency_key="transfer") as block:
            pending = [block.append(process[topic, name], [1]) for name in "ab"]
        results.append([each.appended for each in pending])

    after_next_call(journals.parts.views, "load", partial(transfer, others))
    await transfer(journals)

    assert results[0] == results[1]
    assert [await events_of(others[topic, name]) for name in "ab"] == [[1], [1]]


async def test_block_does_not_return_its_own_decision_if_another_attempt_has_committed(
    journals, journal, others, rival
):
    with pytest.raises(Conflict):  # noqa: PT012  the block is under test
        async with journals.transaction(idempotency_key="k") as late:
            await late.update(journal, int, add, lambda _: [1])
            late.commit_offsets("readers", {TopicPartition(journal.key.topic, 0): 1})
            async with others.transaction(idempotency_key="k") as first:
                await first.update(rival, int, add, lambda _: [2])

    assert await events_of(journal) == [2]


@pytest.mark.parametrize("is_write", [True, False])
async def test_cached_state_is_not_used_in_a_restored_log_of_the_same_length(tmp_path, is_write):
    async def commit(process, name):
        async with process.transaction() as block:
            block.append(process["orders", name], [1])

    async def load():
        await journals["orders", ID].update(int, add, lambda _: [])

    data, backup = tmp_path / "data", tmp_path / "backup"
    async with (
        AsyncBroker(data_dir=data) as broker,
        Journals.open(broker.bootstrap_servers, settings=rivals._NO_POLLING) as journals,
    ):
        await commit(journals, ID)
        await broker.stop()
        shutil.copytree(data, backup)
        await broker.restart()
        async with Journals.open(broker.bootstrap_servers) as others:
            await commit(others, ID)  # the loss of an own write would show in the producer's sequence
        await load()
        await broker.stop()
        shutil.rmtree(data)
        shutil.move(backup, data)
        await broker.restart()
        async with Journals.open(broker.bootstrap_servers) as others:
            await commit(others, "another")

        with pytest.raises(StoreMismatch):
            await (commit(journals, ID) if is_write else load())


async def test_purge_of_an_earlier_incarnation_needs_no_replicator(journal, rival, topic):
    await journal.append([1])
    await journal.purge(expect=1)
    await journal.append([2])
    with pytest.raises(Conflict):
        await journal.purge(expect=Expectation(record_id=record_id_of(TopicPartition(topic, 0), 0)))

    assert await events_of(rival) == [2]


async def test_stalled_replicator_does_not_bring_a_purged_journal_back(journals, journal, others, store, topic):
    await journal.append([1])
    await journal.purge()

    after_next_call(store, "pointer", lambda: replicate(others, topic))
    await replicate(journals, topic, before=1)

    assert await events_of(journal) == []


# --- a write beside a trim or a delete --------------------------------------------------------------------------------


async def notice_a_trim(journals, topic):
    await trim(journals, topic)
    await journals.parts.topics.verify(topic)


def after_next_write(journals, interfere):
    after_next_call(journals.parts.log, "write", interfere)


async def test_key_of_another_writer_is_found_after_a_trim(journals, journal, rival, topic):
    def pay(writer, amount):
        return writer.update(int, add, lambda _: [amount], idempotency_key=f"payment-{amount}")

    await pay(journal, 1)
    await notice_a_trim(journals, topic)
    after_next_write(journals, lambda: pay(rival, 3))
    await pay(journal, 2)

    assert (await pay(journal, 3)).seq_nr == 3
    assert await events_of(rival) == [1, 2, 3]


async def test_purged_append_is_not_written_again_while_the_pointer_lags(journals, journal, rival, store, topic):
    await journal.append(["opened"])
    await notice_a_trim(journals, topic)

    async def apply_purge_without_its_pointer():
        await rival.purge()
        parts, partition = journals.parts, TopicPartition(topic, 0)
        applier = ActionApplier(partition, store.topic(topic).partition(0), parts.clock, ReplicationMetrics())
        await applier.apply([record async for record in parts.log.records(partition, OffsetRange(1, 3))])

    after_next_write(journals, apply_purge_without_its_pointer)
    with pytest.raises(OutcomeUnknownError):
        await journal.append(["paid"])

    assert await events_of(rival) == []


@pytest.mark.parametrize("later", [[], [3]])
async def test_overtaken_append_is_renumbered_although_it_is_trimmed(journals, journal, rival, topic, later):
    await journal.append([1])
    await rival.append([2])

    async def write_and_trim():
        for amount in later:
            await rival.append([amount])
        await trim(journals, topic)

    after_next_write(journals, write_and_trim)
    await journal.append([9])

    assert await events_of(rival) == [1, 2, *later, 9]


async def test_conditional_purge_finds_its_outcome_after_a_trim(others, rival, topic):
    await rival.append([1])

    async def write_to_another_journal():
        await others[topic, "another"].append([1])
        after_next_write(others, lambda: trim(others, topic, before=2))

    after_next_call(others.parts.views, "load", write_to_another_journal)
    assert (await rival.purge(expect=1)).offset == 2


@pytest.mark.parametrize("call", ["update", "keyed update", "append with ids", "transaction"])
async def test_write_loads_again_after_a_concurrent_delete(journals, journal, rival, topic, call):
    await rival.append([1, 1, 1])
    await replicate(journals, topic)

    async def compact():
        await rival.update(int, add, lambda _: [1], snapshot_every=4)
        await rival.delete(4)
        await replicate(journals, topic)

    if call == "append with ids":
        await journals.parts.appender.load(journal.key)  # so that the next load is the lookup of the ids
    after_next_call(journals.parts.views, "load", compact)
    if call == "append with ids":
        await journal.append([4], event_ids=["fifth"])
    elif call == "transaction":
        async with journals.transaction(idempotency_key="fifth") as block:
            block.append(journal, [4])
    else:
        await journal.update(int, add, lambda total: [total], idempotency_key=None if call == "update" else "fifth")

    assert [(record.seq_nr, record.event) async for record in rival.read()] == [(5, 4)]


@pytest.mark.parametrize("allow_deleted", [False, True])
async def test_load_starts_again_if_a_purge_has_removed_its_snapshot(journals, journal, rival, topic, allow_deleted):
    await rival.update(int, add, lambda _: [5], snapshot_every=1)
    await rival.delete(1)

    async def purge():
        await rival.purge()
        await replicate(journals, topic)

    after_next_call(journals.parts.views, "load", purge)
    async with journal.for_writing(int, add, allow_deleted=allow_deleted) as entity:
        assert (entity.state, entity.seq_nr) == (0, None)


@pytest.mark.parametrize("reruns", [0, 1])
async def test_repeated_block_keeps_its_result_if_a_purge_follows_the_lookup(journals, others, rival, topic, reruns):
    async def pay(process):
        async with process.transaction(idempotency_key="payment") as block:
            pending = block.append(process[topic, ID], [1])
        return pending.appended

    async def purge():
        await rival.purge()
        for _ in range(reruns):
            await pay(others)

    first = await pay(journals)
    after_next_call(journals.parts.appender.event_ids, "find_steps", purge)

    assert await pay(journals) == first
    assert await events_of(rival) == [1] * reruns


@pytest.mark.parametrize("reruns", [0, 1])
async def test_block_that_loads_again_forgets_the_key_of_a_purged_journal(journals, others, rival, topic, reruns):
    async def pay(process):
        async with process.transaction(idempotency_key="payment") as block:
            entity = await block.update(process[topic, ID], int, add, lambda _: [1])
        return entity.state

    async def purge():
        await rival.purge()
        await replicate(others, topic)
        for _ in range(reruns):
            await pay(others)

    await pay(journals)
    after_next_call(journals.parts.appender.event_ids, "find_steps", purge)

    assert await pay(journals) == 1
    assert await events_of(rival) == [1]


async def test_replicator_reports_no_loss_of_what_another_has_replicated(journals, journal, others, store, topic):
    await journal.append([1])
    await journal.append([2])

    after_next_call(store, "pointer", lambda: trim(others, topic, before=1))
    await replicate(journals, topic)

    assert [record.event async for record in journal.read_replicated()] == [1, 2]


# --- snapshots --------------------------------------------------------------------------------------------------------


async def start_again(rival):
    await rival.purge()
    await rival.append([1, 2])


async def test_automatic_snapshot_of_a_purged_state_is_dropped(journal, rival, store, caplog):
    after_next_call(store, "latest_snapshot", lambda: start_again(rival))
    await journal.update(int, add, lambda _: [500, 500], snapshot_every=2)

    async with rival.for_writing(int, add) as entity:
        assert entity.state == 3
    assert "snapshot" not in caplog.text


async def test_manual_snapshot_fails_if_the_journal_is_purged_during_the_call(journal, rival, store):
    entity = await journal.update(int, add, lambda _: [500, 500])

    after_next_call(store, "latest_snapshot", lambda: start_again(rival))
    with pytest.raises(JournalInputError):
        await journal.snapshot(entity.state, seq_nr=2)

    assert await rival.latest_snapshot() is None


async def test_manual_snapshot_fails_if_its_state_was_loaded_before_a_purge(journal, rival):
    await journal.append([500, 500])
    async with journal.for_writing(int, add) as entity:
        await start_again(rival)
    await rival.update(int, add, lambda _: [3], snapshot_every=1)

    with pytest.raises(JournalInputError):
        await journal.snapshot(entity.state, seq_nr=2)


# --- copies -----------------------------------------------------------------------------------------------------------


async def test_copy_has_no_rejected_append_if_a_purge_is_replicated_during_it(others, store, topic):
    await purge_after_a_rejected_append(others, topic)
    await trim(others, topic, before=1)
    list_ids = store.ids

    async def ids_after_replication(name):
        if name == topic:
            await replicate(others, topic)
        async for key_id in list_ids(name):
            yield key_id

    store.ids = ids_after_replication
    await others.copy(topic, f"copy-of-{topic}")

    assert await events_of(others[f"copy-of-{topic}", ID]) == []


# --- a store's settings -----------------------------------------------------------------------------------------------


@pytest.fixture(
    params=["memory", "sqlite", *(pytest.param(name, marks=pytest.mark.peer) for name in ("postgresql", "cassandra"))]
)
async def any_store(request, tmp_path):
    urls = {
        "memory": lambda: "memory:",
        "sqlite": lambda: f"sqlite:///{tmp_path}/store.db",
        "postgresql": lambda: request.getfixturevalue("postgresql").create_database(),
        "cassandra": lambda: f"cassandra://127.0.0.1:{request.getfixturevalue('apache_cassandra').port}/races",
    }
    async with journal_store(urls[request.param]()) as store:
        yield store


async def test_stalled_process_does_not_overwrite_later_epochs(any_store, topic):
    epochs = (EpochStart(0, 0), EpochStart(1, 5), EpochStart(2, 9))

    def histories(count):
        return {0: PartitionHistory(topic_id=None, start_offset=0, end_offset=20, epochs=epochs[:count])}

    await StorePositions(topic, {}).record(any_store, histories(1))
    positions = await StorePositions.read(any_store, topic)

    after_next_call(any_store, "setting", lambda: positions.record(any_store, histories(3)))
    await positions.record(any_store, histories(2))

    assert (await StorePositions.read(any_store, topic)).epochs == {0: epochs}


async def test_concurrent_snapshots_keep_the_ends_of_both_partitions(any_store, topic):
    for end in (3, 7):
        after_next_call(any_store, "setting", partial(record_snapshot_end, any_store, TopicPartition(topic, 1), end))
        await record_snapshot_end(any_store, TopicPartition(topic, 0), end)

        assert (await StorePositions.read(any_store, topic)).snapshot_ends == {0: end, 1: end}


async def test_expiry_after_a_restart_records_its_end_under_the_new_epoch(tmp_path, store):
    async with AsyncBroker(data_dir=tmp_path) as broker:
        opening = partial(Journals.open, f"kafka://{broker.bootstrap_servers}", store=store)
        async with opening() as journals:
            await journals["orders", ID].update(int, add, lambda _: [1], snapshot_every=1)

            async def restart_and_write():
                await broker.restart()
                async with opening() as others:
                    await others["orders", ID].append([2])

            after_next_call(journals.parts.log, "stable_end", restart_and_write)
            await journals.purge_expired(["orders"], erase=True)

        async with opening() as journals:
            assert await events_of(journals["orders", ID]) == [1, 2]
