"""A replicator stores only what has taken effect in the log, and deletes only what an erasure covers."""

import pytest
from msgspec.structs import replace

from exactlog.client import TopicPartition
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.record.record_format import Record
from exactlog.journal import Expectation, Journals
from exactlog.journal.replication.partition_replicator import PartitionReplicator
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.node.clock import SystemClock
from exactlog.testing import AsyncBroker
from exactlog.testing.journal_store_contract.action_script import ActionScript, seq_nrs
from tests.unit.journal.replicating import pointer_at, replicating
from tests.unit.journal.replication.test_replicator import LogOfRecords

KEY = JournalKey("orders", "a")
HOUR_MS = 3_600_000


def record_of(action):
    encoded = encode_action(action.key, action.action, timestamp_ms=action.timestamp_ms)
    return Record(action.offset, action.timestamp_ms, encoded.key, encoded.value, tuple(encoded.headers))


def replicator_of(store, topic, records):
    stored = store.topic(topic).partition(0)
    return PartitionReplicator(
        TopicPartition(topic, 0), stored, LogOfRecords(records), SystemClock(), ReplicationMetrics(), snapshots=store
    )


async def test_records_between_two_polls_are_read_from_the_log(store):
    script = ActionScript(KEY)
    records = [record_of(script.append(seq_nr)) for seq_nr in (1, 2, 3)]
    replicator = replicator_of(store, KEY.topic, records)

    await replicator.apply(records[:1])
    await replicator.apply(records[2:])

    assert await seq_nrs(store, KEY) == [1, 2, 3]


async def test_aborted_append_is_not_replicated(journals, journal, log_url, store, topic):
    aborted = JournalKey(topic, "aborted")
    async with journals.parts.client.transactional_producer(topic) as producer:
        await producer.begin()
        await producer.produce(topic, [encode_action(aborted, ActionScript(aborted).append(1).action, timestamp_ms=1)])
        await producer.abort()
    last = await journal.append([1])

    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, last.offset)

    assert await store.head(aborted) is None


@pytest.mark.slow
async def test_store_still_matches_the_log_after_its_replicator_has_outlived_a_restart(store, tmp_path):
    async with AsyncBroker(data_dir=tmp_path) as broker:
        url = f"kafka://{broker.bootstrap_servers}"
        async with replicating(url, store, KEY.topic), Journals.open(url) as writers:
            await pointer_at(store, KEY.topic, (await writers[KEY].append([1])).offset)
            await broker.restart()
            await pointer_at(store, KEY.topic, (await writers[KEY].append([2])).offset)

        async with Journals.open(url, store=store) as readers:
            assert [record.event async for record in readers[KEY].read()] == [1, 2]


@pytest.fixture
async def keeps_snapshot(journal, store, topic):
    """Return a function that replicates an erasure up to event 2, and returns whether the snapshot at 1 is left."""

    async def replicate(*, delay_ms=HOUR_MS, expected=3, has_malformed_successor=False):
        script = ActionScript(journal.key)
        append = script.append(1, 2, 3)
        delete = script.delete(2, expect=Expectation(seq_nr=expected))
        erased_ms = SystemClock().now_ms() + delay_ms
        erasure = replace(delete, action=replace(delete.action, erase=True), timestamp_ms=erased_ms)
        records = [record_of(append), record_of(erasure)]
        if has_malformed_successor:
            records.append(replace(record_of(script.append(4)), value=b"no events"))
        await replicator_of(store, topic, records).apply(records)
        head = await store.head(journal.key)
        return await store.latest_snapshot(journal.key, record_id=head.record_id) is not None

    await journal.append([1, 2, 3])
    await journal.snapshot("state", seq_nr=1)
    return replicate


async def test_rejected_erasure_deletes_no_snapshot(keeps_snapshot):
    assert await keeps_snapshot(expected=7)


async def test_erasure_that_is_replicated_late_deletes_no_later_snapshot(keeps_snapshot):
    assert await keeps_snapshot(delay_ms=-HOUR_MS)


async def test_erasure_before_a_malformed_record_deletes_its_snapshots(keeps_snapshot):
    assert not await keeps_snapshot(has_malformed_successor=True)
