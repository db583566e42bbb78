"""The in-process replicator, including failures, rebalances and quarantine."""

import asyncio

import pytest
from msgspec.structs import replace

from exactlog.client.adapters import connect
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.event_journal_format import ACTION_HEADER, encode_action
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, SeqRange
from exactlog.core.journal.new_actions import NewEvent, new_append
from exactlog.core.journal.payload import TextPayload
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_format import Record
from exactlog.journal import Conflict, Journals
from exactlog.journal.log.brokers import open_brokers
from exactlog.journal.replication import partition_replicator
from exactlog.journal.replication.partition_replicator import ActionApplier, PartitionReplicator
from exactlog.journal.replication.quarantine import SkippedRecord
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.replication.replicator import Replicator, ReplicatorSettings
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.journal.stores.sqlite_thread import SqliteThread
from exactlog.node.clock import SystemClock
from tests.support.cancelling import cancel_after
from tests.support.waiting import async_wait_until
from tests.unit.journal.replicating import QUICK, pointer_at, replicating


async def stored(store, topic, key_id):
    key = JournalKey(topic, key_id)
    head = await store.head(key)
    if head is None:
        return None
    return head.seq_nr, [row.seq_nr async for row in store.rows(key, head, SeqRange(1, SEQ_NR_MAX))]


async def is_stored(store, topic, last_numbers):
    return {key_id: (await stored(store, topic, key_id) or (0,))[0] for key_id in last_numbers} == last_numbers


async def test_log_is_replicated_into_store(journals, log_url, store, topic):
    first = journals[topic, "a"]
    await first.append(["1", "2"])
    async with replicating(log_url, store, topic) as replicator:
        await first.append(["3"])
        await first.delete(1)
        last = await journals[topic, "b"].append(["1"])
        await pointer_at(store, topic, last.offset)

    assert await stored(store, topic, "a") == (3, [2, 3])
    assert await stored(store, topic, "b") == (1, [1])
    assert replicator.metrics.snapshot()["exactlog_replicator_parked"] == 0


async def test_purge_removes_journal_from_store(journals, log_url, store, topic):
    journal = journals[topic, "a"]
    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, (await journal.append(["1", "2"])).offset)
        await pointer_at(store, topic, (await journal.purge()).offset)
        assert await stored(store, topic, "a") is None
        told = await journal.append(["new"])
        await pointer_at(store, topic, told.offset)

    assert told.seq_nr == 1
    assert await stored(store, topic, "a") == (1, [1])


async def put(log_url, topic, key, value=b"x", header=b"not json"):
    async with connect(log_url) as client:
        (produced,) = await client.produce(topic, [NewRecord(value, key=key, headers=[(ACTION_HEADER, header)])])
    return produced.offset


async def test_malformed_record_quarantines_only_its_journal(journals, log_url, store, topic):
    """Covers kafka-journal #921 and #932, where one malformed action silently blocks its topic."""
    await journals[topic, "bad"].append(["1"])
    poison = await put(log_url, topic, b"bad")
    await put(
        log_url,
        topic,
        b"bad",
        header=b'{"append":{"range":{"from":2,"to":2},"payloadType":"json"}}',
        value=b'{"events":[{"seqNr":2,"tags":[],"payload":1}]}',
    )
    async with replicating(log_url, store, topic) as replicator:
        other = journals[topic, "good"]
        for n in range(3):
            await other.append([n])
        await async_wait_until(lambda: is_stored(store, topic, {"good": 3}))

        (parked,) = replicator.quarantined
        assert (parked.place, parked.offset, parked.key_id) == (TopicPartition(topic, 0), poison, "bad")
        assert replicator.metrics.snapshot()["exactlog_replicator_parked"] == 1
        assert await stored(store, topic, "bad") == (1, [1])
        assert await pointer_at(store, topic, 0) == poison - 1
        assert [record.event async for record in other.read()] == [0, 1, 2]

        await replicator.skip(TopicPartition(topic, 0), poison)

        assert replicator.quarantined == ()
        assert await stored(store, topic, "bad") == (2, [1, 2])
        assert await pointer_at(store, topic, 0) > poison


async def test_first_record_is_applied_immediately_and_later_ones_linger(journals, log_url, store, topic):
    first = await journals[topic, "a"].append([1])
    async with replicating(log_url, store, topic, settings=replace(QUICK, linger_ms=3_600_000)) as replicator:
        await pointer_at(store, topic, first.offset)
        for number in range(10):
            await journals[topic, "a"].append([number])
        assert replicator.metrics.polls.value == 1


async def test_full_fetch_is_followed_without_lingering(journals, log_url, store, topic):
    await journals[topic, "a"].append([1])
    async with replicating(log_url, store, topic, settings=replace(QUICK, linger_ms=3_600_000, poll_records_max=1)):
        for number in range(3):
            await pointer_at(store, topic, (await journals[topic, "a"].append([number])).offset)
    assert await stored(store, topic, "a") == (4, [1, 2, 3, 4])


async def test_backlog_is_applied_in_polls_as_large_as_those_of_a_gap(log_url, topic, monkeypatch):
    sizes, apply, store = [], ActionApplier.apply, MemoryJournalStore()
    monkeypatch.setattr(ActionApplier, "apply", lambda self, some: sizes.append(len(some)) or apply(self, some))
    async with connect(log_url) as client:
        await client.produce(topic, [NewRecord(b"", b"not an action")] * 6_000, partition=0)

    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, 5_999)

    assert sizes == [partition_replicator.GAP_RECORDS_MAX, 1_000]


def append_record(offset, key_id, value=None, *, last_seq_nr=0):
    action = new_append([NewEvent(TextPayload("1"))], last_seq_nr=last_seq_nr)
    record = encode_action(JournalKey("orders", key_id), action, timestamp_ms=1)
    return Record(offset, 1, record.key, value or record.value, record.headers)


async def test_poll_is_one_sqlite_job_and_a_bad_payload_quarantines_only_its_journal(tmp_path, monkeypatch):
    jobs, run = [], SqliteThread.run
    monkeypatch.setattr(SqliteThread, "run", lambda thread, work: jobs.append(work) or run(thread, work))
    async with SqliteJournalStore(tmp_path / "store.db") as store:
        metrics = ReplicationMetrics()
        applier = ActionApplier(TopicPartition("orders", 0), store.topic("orders").partition(0), SystemClock(), metrics)
        await applier.apply([append_record(offset, f"e{offset}") for offset in range(100)])
        assert len(jobs) == 1

        await applier.apply([append_record(100, "a"), append_record(101, "bad", b"?"), append_record(102, "b")])
        assert [(record.key_id, record.offset) for record in applier.quarantine.records] == [("bad", 101)]
        assert await is_stored(store, "orders", {"e0": 1, "e99": 1, "a": 1, "bad": 0, "b": 1})
        assert metrics.actions.value == 102


async def test_actions_after_a_quarantined_one_in_the_same_poll_wait(tmp_path):
    async with SqliteJournalStore(tmp_path / "store.db") as store:
        metrics = ReplicationMetrics()
        applier = ActionApplier(TopicPartition("orders", 0), store.topic("orders").partition(0), SystemClock(), metrics)
        malformed = append_record(1, "a", b"?", last_seq_nr=1)

        await applier.apply([append_record(0, "a"), malformed, append_record(2, "a", last_seq_nr=2)])

        assert [(record.key_id, record.offset) for record in applier.quarantine.records] == [("a", 1)]
        assert await stored(store, "orders", "a") == (1, [1])
        assert metrics.actions.value == 1


async def test_record_can_be_skipped_at_startup(journals, log_url, store, topic):
    await journals[topic, "bad"].append(["1"])
    poison = await put(log_url, topic, b"bad")
    last = await journals[topic, "good"].append([1])
    skipped = [SkippedRecord(TopicPartition(topic, 0), poison)]
    async with replicating(log_url, store, topic, skipped=skipped) as replicator:
        await pointer_at(store, topic, last.offset)
        assert replicator.quarantined == ()


async def test_foreign_records_are_ignored(journals, log_url, store, topic):
    async with connect(log_url) as client:
        await client.produce(topic, [NewRecord(b"x"), NewRecord(b"y", key=b"a"), NewRecord(None, key=b"a")])
    await put(log_url, topic, b"a", header=b'{"fly":{}}')
    await put(log_url, topic, b"a", header=b'{"append":{"range":{"from":2,"to":2},"payloadType":"json"}}', value=None)
    async with replicating(log_url, store, topic) as replicator:
        told = await journals[topic, "a"].append(["1"])
        await pointer_at(store, topic, told.offset)
        assert replicator.quarantined == ()
    assert await stored(store, topic, "a") == (1, [1])


class FailingStore(MemoryJournalStore):
    """Fails after every third step that it applies."""

    def __init__(self):
        super().__init__()
        self.failures = 0
        self.calls = 0

    async def carry_out(self, key, steps):
        for step in steps:
            await super().carry_out(key, [step])
            self.calls += 1
            if self.calls % 3 == 0:
                self.failures += 1
                raise Retriable("the store is away")


async def test_failed_store_write_is_retried_exactly_once(log_url, topic):
    store = FailingStore()
    async with Journals.open(log_url, store=store) as journals, replicating(log_url, store, topic) as replicator:
        written = [journals[topic, f"e{n % 4}"].append([n]) for n in range(24)]
        last = max(told.offset for told in await asyncio.gather(*written))
        await pointer_at(store, topic, last)

    assert store.failures > 2
    assert replicator.metrics.snapshot()["exactlog_replicator_restarts_total"] > 2
    for n in range(4):
        assert await stored(store, topic, f"e{n}") == (6, [1, 2, 3, 4, 5, 6])


async def test_rebalance_loses_and_duplicates_nothing(broker, log_url, store):
    """Covers kafka-journal #750, which concerns a rebalance during an offset commit."""
    topic = "shared-journals"
    broker.create_topic(topic, partitions=4)
    async with Journals.open(log_url, store=store) as journals:

        async def write(rounds):
            for n in rounds:
                await asyncio.gather(*(journals[topic, f"e{k}"].append([n]) for k in range(8)))

        async with replicating(log_url, store, topic) as first:
            await write(range(5))
            async with replicating(log_url, store, topic) as second:
                while not second.metrics.polls.value:
                    await write(range(1))
                await write(range(5))
            await write(range(5))
            expected = {f"e{k}": await journals[topic, f"e{k}"].pointer() for k in range(8)}
            await async_wait_until(lambda: is_stored(store, topic, expected))
        assert first.metrics.forks.value == second.metrics.forks.value == 0
    for key_id, seq_nr in expected.items():
        assert await stored(store, topic, key_id) == (seq_nr, list(range(1, seq_nr + 1)))


async def test_new_store_fills_despite_committed_group_offsets(journals, log_url, store, topic):
    told = await journals[topic, "a"].append(["1"])
    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, told.offset)
    new = MemoryJournalStore()
    async with replicating(log_url, new, topic):
        await pointer_at(new, topic, told.offset)
    assert await stored(new, topic, "a") == (1, [1])


async def test_append_with_failed_expectation_is_not_replicated(journals, log_url, store, topic):
    journal = journals[topic, "a"]
    await journal.append(["1"])
    with pytest.raises(Conflict):
        await journal.append(["x"], 7)
    last = await journal.append(["2"])
    async with replicating(log_url, store, topic) as replicator:
        await pointer_at(store, topic, last.offset)
    assert await stored(store, topic, "a") == (2, [1, 2])
    assert replicator.metrics.refused.value == 1


async def test_duplicate_seq_nr_keeps_first_event_and_counts_a_fork(journals, log_url, store, topic):
    """Covers kafka-journal #40, #52, #62, #69 and #963, where duplicate sequence numbers are stored."""

    def append(text):
        action = new_append([NewEvent(TextPayload(text), seq_nr=1)], last_seq_nr=0)
        return encode_action(JournalKey(topic, "a"), action, timestamp_ms=1)

    async with connect(log_url) as client:
        for text in ("first", "second"):
            (produced,) = await client.produce(topic, [append(text)])
    async with replicating(log_url, store, topic) as replicator:
        await pointer_at(store, topic, produced.offset)
    assert replicator.metrics.forks.value == 1
    assert [record.event async for record in journals[topic, "a"].read()] == ["first"]


class DyingStore(MemoryJournalStore):
    """Applies `steps_left` steps and then fails. A negative value means no limit."""

    def __init__(self, steps_left):
        super().__init__()
        self.steps_left = steps_left

    async def carry_out(self, key, steps):
        for step in steps:
            if self.steps_left == 0:
                raise Retriable("the store is away")
            self.steps_left -= 1
            await super().carry_out(key, [step])


async def a_purge_on_terms_and_another_life(journal):
    """Append event 4, purge conditionally, and start a new incarnation. Return the last append's result."""
    await journal.append(["4"])
    state = (await journal._parts.views.load(journal.key)).state
    await journal.purge(expect=Expectation(exists=True, seq_nr=4, record_id=state.record_id))  # as purge_expired does
    return await journal.append(["new 1", "new 2"])


@pytest.mark.sample(1)
@pytest.mark.parametrize("steps", range(1, 8))
async def test_crash_around_conditional_purge_keeps_next_incarnation(journals, log_url, topic, steps):
    journal = journals[topic, "a"]
    store = DyingStore(-1)
    begun = await journal.append(["1", "2", "3"])
    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, begun.offset)
    last = await a_purge_on_terms_and_another_life(journal)
    store.steps_left = steps
    async with replicating(log_url, store, topic):

        async def has_died_or_finished():
            return store.steps_left == 0 or (await store.pointer(TopicPartition(topic, 0))).offset == last.offset

        await async_wait_until(has_died_or_finished)
    store.steps_left = -1
    async with replicating(log_url, store, topic) as replicator:
        await pointer_at(store, topic, last.offset)
        assert replicator.quarantined == ()

    assert await stored(store, topic, "a") == (2, [1, 2])


class AbsentStore(MemoryJournalStore):
    """Fails every write, and sets `is_asked` on the first."""

    def __init__(self):
        super().__init__()
        self.is_asked = asyncio.Event()

    async def carry_out(self, key, steps):
        self.is_asked.set()
        raise Retriable("the store is away")


@pytest.mark.slow
async def test_replicator_can_be_cancelled_during_failure_handling():
    async with open_brokers("memory:") as brokers:  # runs on this loop, so responses take loop iterations, not time
        async with brokers() as client:
            action = new_append([NewEvent(TextPayload("1"), seq_nr=1)], last_seq_nr=0)
            await client.produce("orders", [encode_action(JournalKey("orders", "a"), action, timestamp_ms=1)])
        for turns in range(60):
            store, settings = AbsentStore(), ReplicatorSettings(group_prefix=f"{turns}-")
            running = asyncio.create_task(Replicator(brokers, store, SystemClock(), settings=settings).run())
            await store.is_asked.wait()
            assert await cancel_after(running, turns)


async def test_conditional_purge_waits_for_quarantined_record_of_other_journal(journals, log_url, store, topic):
    poison = await put(log_url, topic, b"bad")
    await journals[topic, "a"].append(["1", "2", "3"])
    last = await a_purge_on_terms_and_another_life(journals[topic, "a"])
    async with replicating(log_url, store, topic) as replicator:
        await async_wait_until(lambda: is_stored(store, topic, {"a": 4}))
        await journals[topic, "b"].append(["1"])
        await async_wait_until(lambda: is_stored(store, topic, {"b": 1}))

        assert [parked.key_id for parked in replicator.quarantined] == ["bad", "a"]
        assert f"offset {poison}" in replicator.quarantined[1].reason
        assert await stored(store, topic, "a") == (4, [1, 2, 3, 4])

        await replicator.skip(TopicPartition(topic, 0), poison)

        await pointer_at(store, topic, last.offset)
        assert replicator.quarantined == ()
        assert await stored(store, topic, "a") == (2, [1, 2])


class LogOfRecords:
    """A partition log backed by a list."""

    def __init__(self, records):
        self._records = records

    async def start(self, place):
        return 0

    async def records(self, place, offsets):
        for record in self._records:
            if offsets.start <= record.offset < offsets.end:
                yield record


@pytest.mark.parametrize(("bytes_max", "records_max", "parts"), [(100, 50, [3, 3, 3, 1]), (10_000, 4, [4, 4, 2])])
async def test_gap_is_read_in_bounded_chunks(store, monkeypatch, bytes_max, records_max, parts):
    monkeypatch.setattr(partition_replicator, "GAP_BYTES_MAX", bytes_max)
    monkeypatch.setattr(partition_replicator, "GAP_RECORDS_MAX", records_max)
    place, applied, apply = TopicPartition("gap", 0), [], ActionApplier.apply

    async def counting(applier, records):
        applied.append(len(records))
        await apply(applier, records)

    monkeypatch.setattr(ActionApplier, "apply", counting)
    records = [Record(offset, 1, b"no-journal", bytes(40), ()) for offset in range(11)]
    replicator = PartitionReplicator(
        place, store.topic("gap").partition(0), LogOfRecords(records), SystemClock(), ReplicationMetrics()
    )
    await replicator.apply(records[10:])
    assert applied == [*parts, 1]
    assert replicator.pointer == 10
