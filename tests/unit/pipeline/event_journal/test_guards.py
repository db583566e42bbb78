"""The tasks of the event journal's jobs skip no event, and delete exactly the rows and snapshots that they should."""

import sqlite3
from contextlib import closing

import pytest

from exactlog.client import TopicPartition
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.journal import Journals
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.pipeline.event_journal.compact import _compact_key_range
from exactlog.pipeline.event_journal.store_scan import key_ranges_of
from exactlog.pipeline.event_journal.tasks import OtherReplicatorError, PartitionAssignment, PartitionTask
from exactlog.testing import AsyncBroker
from exactlog.testing.journal_store_contract.action_script import ActionScript, apply, seq_nrs

KEY = JournalKey("people", "ann")
PARTITION = TopicPartition("people", 0)


async def test_retried_task_rejects_a_store_that_was_restored_to_before_its_batch():
    store = MemoryJournalStore()
    await store.topic(KEY.topic).partition(0).create_pointer(2, now_ms=1)
    task = PartitionTask(PARTITION, PartitionAssignment(start=5, end=9, pointer=4), store, now_ms=1, is_retried=True)

    with pytest.raises(OtherReplicatorError):
        await task.begin()


async def test_task_deletes_the_snapshots_of_erased_events():
    store = MemoryJournalStore()
    async with (
        AsyncBroker() as broker,
        Journals.open(broker.bootstrap_servers, store=store) as journals,
        Journals.open(broker.bootstrap_servers) as others,
    ):
        await journals[KEY].append([1, 2, 3])
        await journals[KEY].snapshot("secret", seq_nr=1)
        await others[KEY].erase(to=2)
        end = await journals.parts.log.end(PARTITION)
        records = [record async for record in journals.parts.log.records(PARTITION, OffsetRange(0, end))]
    task = PartitionTask(
        PARTITION, PartitionAssignment(start=0, end=end, pointer=None), store, now_ms=1, is_retried=False
    )

    await task.begin()
    await task.apply(records)

    head = await store.head(KEY)
    assert await store.latest_snapshot(KEY, record_id=head.record_id) is None


async def test_compaction_keeps_the_events_of_a_head_row_that_names_no_incarnation(tmp_path):
    path = tmp_path / "store.db"
    async with SqliteJournalStore(path) as store:
        await apply(store, ActionScript(KEY).append(1, 2, 3))
        with closing(sqlite3.connect(path)) as connection, connection:  # as another program may leave it
            connection.execute("UPDATE metajournal SET record_id = NULL, delete_to = 1")

        (compacted,) = _compact_key_range(*key_ranges_of(1), path=str(path), topics=[KEY.topic], is_dry_run=False)

        assert (compacted.rows, await seq_nrs(store, KEY)) == (1, [2, 3])
