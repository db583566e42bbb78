"""After the log has lost events, neither a cache, a store nor a snapshot brings them back."""

from contextlib import closing

import pytest

from exactlog.client import TopicPartition
from exactlog.errors import CursorMismatch, HeadLost, StoreMismatch, UnsupportedError
from exactlog.journal import Conflict, Journals, JournalSettings
from exactlog.journal.log import topic_guard, trim_watch
from exactlog.journal.scans import subscription_states
from exactlog.journal.stores.memory_store import MemoryJournalStore
from tests.contract.positions.logs import ChangingLog
from tests.unit.journal.replicating import pointer_at, replicating

TOPIC = "accounts"
ANN, BEN = (TOPIC, "ann"), (TOPIC, "ben")


@pytest.fixture
def log(tmp_path, monkeypatch):
    monkeypatch.setattr(trim_watch, "LEASE_S", 0.05)
    with closing(ChangingLog(tmp_path)) as log:
        yield log


@pytest.fixture
def store():
    return MemoryJournalStore()


@pytest.fixture
def journals(log, store):
    """Open journals whose store has the one event of ANN."""
    with Journals.open_sync(log.url, store=store) as journals:
        replicate(log, store, journals[ANN].append(["kept"]))
        yield journals


def replicate(log, store, appended):
    async def work(_client):
        async with replicating(log.url, store, TOPIC):
            await pointer_at(store, TOPIC, appended.offset)

    log.run(work)


def give_up(log, store, appended):
    """Trim the log through an append, and accept the loss as another process would."""
    log.run(lambda client: client.delete_records({TopicPartition(TOPIC, 0): appended.offset + 1}))
    with Journals.open_sync(log.url, store=store) as operator:
        operator.accept_log(TOPIC)


def events(journal):
    return [record.event for record in journal.read()]


def loaded(journal):
    with journal.for_writing(list, lambda state, event: [*state, event]) as entity:
        return entity.state


def append_in_transaction(journals, event):
    with journals.transaction() as transaction:
        pending = transaction.append(journals[ANN], [event])
    return pending.appended


WRITES = {
    "plain": lambda journals, event: journals[ANN].append([event]),
    "with ids": lambda journals, event: journals[ANN].append([event], event_ids=[event]),
    "direct": append_in_transaction,
}


@pytest.mark.parametrize("write", WRITES)
def test_running_writer_continues_after_the_events_that_remain(log, store, journals, write):
    lost = WRITES[write](journals, "paid")
    WRITES[write](journals, "ignored")
    assert journals[ANN].pointer() == 3
    give_up(log, store, lost)

    assert WRITES[write](journals, "paid").seq_nr == 2
    with Journals.open_sync(log.url, store=store) as other:
        assert events(other[ANN]) == events(journals[ANN]) == ["kept", "paid"]


def test_running_reader_forgets_the_events_that_were_given_up(log, store, journals):
    lost = journals[ANN].append(["lost"])
    journals[ANN].append(["ignored"])
    assert journals[ANN].pointer() == 3
    give_up(log, store, lost)

    assert (journals[ANN].pointer(), events(journals[ANN])) == (1, ["kept"])


@pytest.mark.parametrize("write", WRITES)
def test_running_writer_stops_when_unreplicated_events_are_trimmed(log, journals, write):
    WRITES[write](journals, "lost")
    log.trim([TOPIC])
    log.run(lambda _: trim_watch.wait_for_leases())

    with pytest.raises(HeadLost):
        WRITES[write](journals, "next")


@pytest.mark.parametrize("is_replicated", [False, True], ids=["store behind", "store ahead"])
@pytest.mark.parametrize("is_lost", [False, True], ids=["replicated events", "lost events"])
def test_append_that_stalls_across_a_trim_reports_its_true_outcome(
    log, store, journals, monkeypatch, *, is_lost, is_replicated
):
    views, second = journals.original.parts.views, journals[ANN].append(["second"])
    write = views.write
    if not is_lost:
        replicate(log, store, second)

    async def stalled_write(*arguments):
        monkeypatch.setattr(views, "write", write)
        give_up(log, store, second)
        await trim_watch.wait_for_leases()
        record = await write(*arguments)
        if is_replicated:
            replicate(log, store, record)
        return record

    monkeypatch.setattr(views, "write", stalled_write)
    expected = ["kept", "next"] if is_lost else ["kept", "second", "next"]

    assert journals[ANN].append(["next"]).seq_nr == len(expected)
    assert events(journals[ANN]) == expected


@pytest.mark.parametrize("is_replicated", [False, True])
def test_running_subscription_delivers_the_events_after_an_accepted_loss(log, store, journals, is_replicated):
    lost = journals[ANN].append(["lost", "lost"])
    with closing(journals.subscribe(TOPIC)) as subscription:
        assert [next(subscription).record.event for _ in range(3)] == ["kept", "lost", "lost"]
        give_up(log, store, lost)
        journals[ANN].append(["new"])
        with pytest.raises(Conflict):
            journals[ANN].append(["overtaken"], 1)
        journals[ANN].append(["newer"])
        last = journals[BEN].append(["other", "other"])
        if is_replicated:
            replicate(log, store, last)

        assert [next(subscription).record.event for _ in range(2)] == ["new", "newer"]


@pytest.mark.parametrize("is_replicated", [False, True])
def test_loss_in_an_eventsourcing_topic_needs_allow_gaps(log, store, journals, is_replicated):
    notifications = journals[TOPIC, "$notifications"]
    if is_replicated:
        replicate(log, store, notifications.append([b"earlier"]))
    lost = journals[ANN].append(["lost"])
    if not is_replicated:
        notifications.append([b"later"])

    with pytest.raises(UnsupportedError):
        give_up(log, store, lost)
    assert [(each.first, each.last) for each in journals.accept_log(TOPIC, allow_gaps=True)] == [(lost.offset,) * 2]


def test_read_survives_a_trim_of_records_that_were_replicated_during_it(log, store, journals, monkeypatch):
    second = journals[ANN].append(["second"])
    with Journals.open_sync(log.url, store=store, settings=JournalSettings(head_cache=False)) as reader:
        actions = reader.original.parts.log.actions

        def trim_first(*arguments):
            replicate(log, store, second)
            log.trim([TOPIC])
            return actions(*arguments)

        monkeypatch.setattr(reader.original.parts.log, "actions", trim_first)

        assert events(reader[ANN]) == ["kept", "second"]


def test_accepted_loss_deletes_only_the_snapshots_of_lost_events(log, store, journals):
    replicate(log, store, journals[BEN].append(["first"]))
    journals[ANN].snapshot(["kept"], seq_nr=1)
    lost = journals[ANN].append(["lost"])
    journals[ANN].snapshot(["kept", "lost"], seq_nr=2)
    journals[BEN].append(["second"])
    journals[BEN].snapshot(["first", "second"], seq_nr=2)
    journals[BEN].delete(2)
    give_up(log, store, lost)

    with Journals.open_sync(log.url, store=store) as other:
        other[ANN].append(["new", "newer"])
        assert loaded(other[ANN]) == ["kept", "new", "newer"]
        assert other[ANN].latest_snapshot().seq_nr == 1
        assert loaded(other[BEN]) == ["first", "second"]


STORE_READS = {
    "subscribe": lambda journals: journals.subscribe(TOPIC, from_position=1, follow=False),
    "read_replicated": lambda journals: journals[ANN].read_replicated(),
}


@pytest.mark.parametrize("read", STORE_READS)
def test_open_journals_reject_a_store_that_is_ahead_of_a_restored_log(log, store, journals, monkeypatch, read):
    monkeypatch.setattr(subscription_states, "LOOKUP_COST", 0)
    monkeypatch.setattr(topic_guard, "_PROBE_S", 60)
    restore = log.copy()
    journals[BEN].append(["lost"])
    replicate(log, store, journals[ANN].append(["lost"]))
    restore()
    with Journals.open_sync(log.url) as other:
        for number in range(3):
            other[ANN].append([number])

    with pytest.raises(StoreMismatch):
        next(STORE_READS[read](journals))


def test_replicated_read_continues_during_an_outage(log, journals, monkeypatch):
    monkeypatch.setattr(topic_guard, "_PROBE_S", 0.05)
    log.broker.stop()

    for _ in range(3):
        assert [record.event for record in journals[ANN].read_replicated()] == ["kept"]


def test_replicated_read_rejects_a_lost_append_in_a_new_store(log, journals):
    restore, new_store = log.copy(), MemoryJournalStore()
    lost = journals[ANN].append(["lost"])
    restore()
    with Journals.open_sync(log.url, store=new_store) as other:
        replicate(log, new_store, other[BEN].append(["new"]))

        with pytest.raises(CursorMismatch):
            next(other[ANN].read_replicated(at_least=lost))


def test_new_store_gets_the_snapshots_whose_events_the_restored_log_has(log, store, journals):
    purged, erased = (TOPIC, "purged"), (TOPIC, "erased")
    for key in (BEN, purged, erased):
        journals[key].append(["kept"])
    journals[ANN].delete(1)
    restore = log.back_up()
    for key in (ANN, BEN, purged, erased):
        last = journals[key].append(["lost"])
        journals[key].snapshot(["kept"], seq_nr=1)
        journals[key].snapshot(["kept", "lost"], seq_nr=2)
    replicate(log, store, last)
    restore()

    with Journals.open_sync(log.url) as other:
        other[purged].purge()
        for key in (ANN, BEN, purged, erased):
            other[key].append(["new"])
        other[erased].erase(to=2)

        assert [other.copy_snapshots(TOPIC, store) for _ in range(2)] == [2, 0]
        assert loaded(other[ANN]) == loaded(other[BEN]) == ["kept", "new"]
        assert other[purged].latest_snapshot() is other[erased].latest_snapshot() is None


def test_snapshots_of_a_recreated_topic_are_not_copied(log, store, journals):
    journals[ANN].snapshot(["kept"])
    log.recreate([TOPIC])
    with Journals.open_sync(log.url) as other:
        other[ANN].append(["new"])

        with pytest.raises(StoreMismatch):
            other.copy_snapshots(TOPIC, store)
        assert loaded(other[ANN]) == ["new"]


@pytest.mark.parametrize("restarts", [0, 2])
def test_snapshots_from_between_two_restores_are_not_copied(log, store, journals, restarts):
    restore_earlier = log.back_up("earlier")
    with Journals.open_sync(log.url) as writer:
        for number in range(5):
            writer[ANN].append([number])
    restore_later = log.back_up("later")
    restore_earlier()
    for _ in range(restarts + 1):
        with Journals.open_sync(log.url, store=store) as between:
            replicate(log, store, between[ANN].append(["lost"]))
            between[ANN].snapshot(["kept"], seq_nr=1)
            between[ANN].snapshot(["kept", "lost"], seq_nr=2)
        log.broker.restart()
    restore_later()

    with Journals.open_sync(log.url) as other:
        assert other.copy_snapshots(TOPIC, store) == 1
        assert loaded(other[ANN]) == ["kept", 0, 1, 2, 3, 4]


@pytest.fixture
def store_backup(log, store, journals):
    """Restore a trimmed topic whose snapshots only `store` has. Return an earlier store with the trimmed events."""
    earlier, trimmed = MemoryJournalStore(), journals[BEN].append(["kept"])
    for each in (store, earlier):
        replicate(log, each, trimmed)
    log.trim([TOPIC])
    journals[ANN].append(["second"])
    journals[ANN].snapshot(["kept", "second"])
    journals[ANN].delete(2)
    journals[BEN].snapshot(["kept"])
    restore = log.back_up()
    for key in (ANN, BEN):
        journals[key].append(["lost"])
        journals[key].snapshot(["lost"])
    restore()
    return earlier


def test_backup_of_the_store_gets_the_snapshots_of_a_trimmed_topic(log, store, store_backup):
    with Journals.open_sync(log.url) as empty, pytest.raises(HeadLost, match="target store"):
        empty.copy_snapshots(TOPIC, store)
    with Journals.open_sync(log.url, store=store_backup) as other:
        other[BEN].append(["new"])

        assert other.copy_snapshots(TOPIC, store) == 2
        assert (loaded(other[ANN]), loaded(other[BEN])) == (["kept", "second"], ["kept", "new"])


def test_copy_is_rejected_if_the_store_of_a_trimmed_topic_has_passed_the_cut(log, store, store_backup):
    with Journals.open_sync(log.url, store=store_backup) as other:
        replicate(log, store_backup, other[BEN].append(["new"]))

        with pytest.raises(StoreMismatch, match="has changed since the restore"):
            other.copy_snapshots(TOPIC, store)
        assert loaded(other[BEN]) == ["kept", "new"]


def test_copy_warns_of_deleted_events_that_no_snapshot_covers(log, store, journals, caplog):
    journals[BEN].append(["kept"])
    journals[BEN].snapshot(["kept"])
    for key in (ANN, BEN):
        journals[key].delete(1)

    with Journals.open_sync(log.url) as other:
        assert other.copy_snapshots(TOPIC, store) == 1
    assert "1 journal(s), such as accounts/ann," in caplog.text
