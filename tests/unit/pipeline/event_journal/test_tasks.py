"""The replication tasks, without Spark. The store is independent of batch boundaries and replays."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import UTC, datetime

import pyarrow as pa
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from exactlog.core.journal.errors import HeadLost, Repartitioned, Retriable
from exactlog.core.journal.event_journal_format import ACTION_HEADER, encode_action
from exactlog.core.journal.expectation import ANY, NO_STREAM, Expectation
from exactlog.core.journal.keys import JournalKey, record_id_of
from exactlog.core.model.ids import NO_TIMESTAMP, TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.journal.replication.partition_replicator import PartitionReplicator
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.pipeline.event_journal.checkpoint import OtherQueryError
from exactlog.pipeline.event_journal.store_cache import StoreAddress, store_of_worker
from exactlog.pipeline.event_journal.tasks import (
    BatchAssignment,
    FrozenClock,
    OtherReplicatorError,
    PartitionAssignment,
    PartitionTask,
    _replicate,
    complete_partition,
    decode_outcome,
    records_of,
)
from exactlog.pipeline.event_journal.topics import check_positions
from exactlog.pipeline.read.source import Extent
from exactlog.pipeline.read.stream_offsets import OtherLogError
from exactlog.testing.journal_store_contract.action_script import ActionScript, seq_nrs
from tests.support.journal_replication import IDS, LOGS, PARTITION, TOPIC, written

PLACE = TopicPartition(TOPIC, PARTITION)
NOW_MS = 1_700_000_000_000
QUIET_BATCH = {"offsets": 2, "chunk": 100, "dies_after": None, "is_retried": False}
BATCHES = st.lists(
    st.fixed_dictionaries(
        {
            "offsets": st.integers(1, 9),
            "chunk": st.integers(1, 5),
            "dies_after": st.none() | st.integers(0, 5),  # store steps before the failure
            "is_retried": st.booleans(),  # Spark retries the task; otherwise the driver restarts
        }
    ),
    max_size=8,
)


class DyingStore(MemoryJournalStore):
    """Applies `steps_left` steps and then fails. None means no limit."""

    def __init__(self):
        super().__init__(segment_size=2)
        self.steps_left = None

    async def carry_out(self, key, steps):
        for step in steps:
            if self.steps_left == 0:
                raise Retriable("the store is away")
            if self.steps_left is not None:
                self.steps_left -= 1
            await super().carry_out(key, [step])


class WholeLog:
    """An untrimmed log, backed by a list."""

    def __init__(self, records):
        self.all = records

    async def start(self, place):
        return 0

    async def records(self, place, stretch):
        for record in self.all:
            if stretch.start <= record.offset < stretch.end:
                yield record


class Job:
    """Simulates the driver, which carries state from one micro-batch to the next."""

    def __init__(self, records):
        self.store = DyingStore()
        self.records = records
        self.position = 0
        self.pointer = None
        self.parked = ()

    def replicator(self, store):
        journal = store.topic(TOPIC).partition(PARTITION)
        return PartitionReplicator(
            PLACE, journal, WholeLog(self.records), FrozenClock(NOW_MS), metrics=ReplicationMetrics()
        )

    async def restart(self):
        replicator = self.replicator(self.store)
        await replicator.catch_up(self.position)
        self.pointer, self.parked = replicator.pointer, replicator.quarantine.records

    async def run_all(self, batches, *, end):
        """Run these micro-batches, and a final one for the remaining offsets."""
        for batch in batches:
            await self.run(batch, end=min(self.position + batch["offsets"], end))
        await self.run(QUIET_BATCH, end=end)

    async def run(self, batch, *, end):
        self.store.steps_left = batch["dies_after"]
        try:
            await self.attempt(batch, end, is_retried=False)
        except Retriable:
            self.store.steps_left = None
            if not batch["is_retried"]:
                await self.restart()
            await self.attempt(batch, end, is_retried=batch["is_retried"])
        self.store.steps_left = None

    async def attempt(self, batch, end, *, is_retried):
        order = PartitionAssignment(start=self.position, end=end, pointer=self.pointer, parked=self.parked)
        task = PartitionTask(PLACE, order, self.store, now_ms=NOW_MS, is_retried=is_retried)
        await task.begin()
        rows = [record for record in self.records if self.position <= record.offset < end]
        for start in range(0, len(rows), batch["chunk"]):
            await task.apply(rows[start : start + batch["chunk"]])
        outcome = await complete_partition(PLACE, task.outcome() if rows else None, batch_of(order), self.store)
        self.position, self.pointer, self.parked = end, outcome.pointer, outcome.parked


def batch_of(order):
    address = StoreAddress(url="memory:", segment_size=2, run_id="")
    return BatchAssignment(store=address, now_ms=NOW_MS, partitions={PLACE: order})


def record_of(action, offset):
    made = encode_action(action.key, action.action, timestamp_ms=action.timestamp_ms)
    return Record(offset, made.timestamp_ms, made.key, made.value, tuple(made.headers))


def unreadable(record):
    return replace(record, headers=((ACTION_HEADER, b"not json"),))


def contents(store):
    return store._heads, {key: rows for key, rows in store._rows.items() if any(rows.values())}, store._pointers


@given(log=LOGS, batches=BATCHES, poison=st.sets(st.integers(0, 25), max_size=2), spread=st.integers(1, 3))
@example(  # a waiting purge, followed by a delete and a malformed record of the same journal
    log=[("b", ("mark",), ANY), ("a", ("purge",), NO_STREAM), ("a", ("delete", 1), ANY), ("a", ("mark",), ANY)],
    batches=[QUIET_BATCH],
    poison={0, 3},
    spread=1,
)
def test_micro_batches_with_crashes_match_a_single_poll(log, batches, poison, spread):
    """`spread` leaves gaps between the actions' offsets, as markers and aborted records do."""
    records = []
    for at, action in enumerate(written(log)):
        record = record_of(action, at * spread)
        records.append(unreadable(record) if at in poison else record)
    end = len(records) * spread

    async def run():
        job = Job(records)
        await job.run_all(batches, end=end)
        whole = MemoryJournalStore(segment_size=2)
        replicator = job.replicator(whole)
        if records:
            await replicator.apply(records)
            await replicator._applier.move_to(end)
        assert contents(job.store) == contents(whole)
        assert job.parked == replicator.quarantine.records

    asyncio.run(run())


DAMAGES = {
    "none": lambda record: record,
    "header": unreadable,  # detected when the poll is decoded
    "payload": lambda record: replace(record, value=b"no events"),  # detected when the action is applied
}


@given(log=st.lists(st.tuples(st.sampled_from(IDS), st.sampled_from(list(DAMAGES))), max_size=12), batches=BATCHES)
@example(log=[("a", "payload"), ("a", "none"), ("a", "header")], batches=[])
def test_journal_is_quarantined_at_its_first_malformed_record(log, batches):
    records, first_bad, replicated = [], {}, {key_id: [] for key_id in IDS}
    for offset, (key_id, damage) in enumerate(log):
        action = ActionScript(JournalKey(TOPIC, key_id), partition=PARTITION).append(offset + 1)
        records.append(DAMAGES[damage](record_of(action, offset)))
        if damage != "none":
            first_bad.setdefault(key_id, offset)
        if key_id not in first_bad:
            replicated[key_id].append(offset + 1)
    done_before = min(first_bad.values(), default=len(log))

    async def run():
        job = Job(records)
        await job.run_all(batches, end=len(log))
        assert job.pointer == (done_before - 1 if done_before else None)
        assert {parked.key_id: parked.offset for parked in job.parked} == first_bad
        assert {key_id: await seq_nrs(job.store, JournalKey(TOPIC, key_id)) for key_id in IDS} == replicated

    asyncio.run(run())


@pytest.mark.parametrize("is_retried", [False, True], ids=["job died", "task failed"])
@pytest.mark.parametrize("steps", range(9))
async def test_replay_around_a_conditional_purge_keeps_the_new_incarnation(steps, is_retried):
    script = ActionScript(JournalKey(TOPIC, "a"), partition=PARTITION)
    life = Expectation(exists=True, seq_nr=4, record_id=record_id_of(PLACE, 0))
    actions = [script.append(1, 2, 3), script.append(4), script.purge(expect=life), script.append(1, 2)]
    job = Job([record_of(action, action.offset) for action in actions])
    batch = {"chunk": 10, "dies_after": steps, "is_retried": is_retried}

    await job.run({**batch, "dies_after": None}, end=1)
    await job.run(batch, end=4)

    head = job.store._heads[script.key]
    assert (head.seq_nr, head.record_id, job.parked) == (2, record_id_of(PLACE, 3), ())


async def test_pointer_moved_by_another_replicator_fails_the_task():
    store = MemoryJournalStore()
    journal = store.topic(TOPIC).partition(PARTITION)
    order = PartitionAssignment(start=5, end=9, pointer=4)
    for moved_to, is_retried, is_refused in ((4, False, False), (6, True, False), (6, False, True), (9, True, True)):
        await journal.create_pointer(moved_to, now_ms=1)
        begun = PartitionTask(PLACE, order, store, now_ms=1, is_retried=is_retried).begin()
        if is_refused:
            with pytest.raises(OtherReplicatorError, match=f"offset 4.*offset {moved_to}"):
                await begun
        else:
            await begun


async def test_task_whose_rows_end_early_leaves_the_rest_to_the_next_run():
    store, script = MemoryJournalStore(), ActionScript(JournalKey(TOPIC, "a"), partition=PARTITION)
    records = [record_of(script.append(offset + 1), offset) for offset in range(4)]
    rows = pa.RecordBatch.from_pylist(
        [
            {"topic": TOPIC, "partition": PARTITION, "offset": each.offset, "timestamp": each.timestamp_ms * 1000}
            | {"key": each.key, "value": each.value}
            | {"headers": [{"name": name, "value": value} for name, value in each.headers]}
            for each in records
        ]
    )
    batch = batch_of(PartitionAssignment(start=0, end=6, pointer=None))

    await _replicate([rows[:2]], batch, store, is_retried=False)
    assert (await store.pointer(PLACE)).offset == 1

    # The next run has read the pointer before the failed task moved it.
    (outcome,) = await _replicate([rows], replace(batch, may_be_replay=True), store, is_retried=False)
    completed = await complete_partition(PLACE, outcome, batch, store)
    assert (outcome.pointer, completed.pointer, completed.records) == (3, 5, 2)
    assert await seq_nrs(store, script.key) == [1, 2, 3, 4]


def test_arrow_rows_convert_to_records():
    noon = datetime(2023, 11, 14, 22, 13, 20, 123_456, tzinfo=UTC)
    header = pa.struct([("name", pa.string()), ("value", pa.binary())])
    batch = pa.RecordBatch.from_pydict(
        {
            "offset": pa.array([7, 8], pa.int64()),
            "timestamp": pa.array([noon, None], pa.timestamp("us", "UTC")),
            "key": pa.array([b"k", None], pa.binary()),
            "value": pa.array([None, b"v"], pa.binary()),
            "headers": pa.array([[{"name": "h", "value": None}, {"name": "h", "value": b"2"}], []], pa.list_(header)),
        }
    )

    assert records_of(batch) == [
        Record(7, 1_700_000_000_123, b"k", None, (("h", None), ("h", b"2"))),
        Record(8, NO_TIMESTAMP, None, b"v", ()),
    ]


def test_task_outcome_is_decoded():
    text = (
        '{"topic_partition":["t",1],"pointer":null,"parked":[{"place":["t",1],"offset":3,"key_id":null,"reason":"x"}],'
        '"records":1,"actions":2,"refused":0,"forks":0}'
    )
    outcome = decode_outcome(text)
    assert (outcome.topic_partition, outcome.parked[0].place) == (TopicPartition("t", 1), TopicPartition("t", 1))


# --- checking positions before a run ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("extent", "position", "pointer", "error", "words"),
    [
        (Extent(0, 10), None, None, None, ""),
        (Extent(5, 10), None, None, HeadLost, "offsets 0 to 4"),
        (Extent(5, 10), None, 4, None, ""),
        (Extent(5, 10), None, 3, HeadLost, "offsets 4 to 4"),
        (Extent(5, 10), 5, None, HeadLost, "offsets 0 to 4"),
        (Extent(5, 10), 4, 3, HeadLost, "offsets 4 to 4"),
        (Extent(5, 10), 4, 7, OtherQueryError, "offset 4 of topic-1"),
        (Extent(0, 10), 10, 9, None, ""),
        (Extent(0, 10), 11, 9, OtherLogError, "up to offset 10"),
        (Extent(0, 10), None, 10, OtherLogError, "up to offset 10"),
        (None, 3, None, Repartitioned, "topic-1"),
        (None, None, 3, Repartitioned, "topic-1"),
    ],
)
def test_run_resumes_only_if_the_log_holds_the_unreplicated_offsets(extent, position, pointer, error, words):
    def check(name=TOPIC):
        check_positions(
            {} if extent is None else {PLACE: extent},
            positions={} if position is None else {PLACE: position},
            pointers={PLACE: pointer} if extent or pointer is not None else {},
            names=[name],
        )

    check("another topic")
    if error is None:
        check()
        return
    with pytest.raises(error) as raised:
        check()
    assert words in str(raised.value)
    assert raised.value.hint


# --- a worker's cached store ------------------------------------------------------------------------------------------


def test_worker_reuses_its_store_until_the_run_changes_or_a_task_fails(tmp_path):
    address = StoreAddress(url=f"sqlite:{tmp_path}/j.db", segment_size=5, run_id="1")

    def opened(address):
        with store_of_worker(address) as (loop, store):
            assert loop.wait(store.topics()) == frozenset()
            return store

    first = opened(address)
    assert opened(address) is first
    second = opened(StoreAddress(url=address.url, segment_size=5, run_id="2"))
    assert second is not first
    with pytest.raises(KeyError), store_of_worker(StoreAddress(url=address.url, segment_size=5, run_id="2")):
        raise KeyError
    third = opened(StoreAddress(url=address.url, segment_size=5, run_id="2"))
    assert third is not second
    with pytest.raises(Retriable), store_of_worker(StoreAddress(url="sqlite:/no/such/j.db", segment_size=5, run_id="")):
        pass
    with pytest.raises(Retriable, match="not open"):
        asyncio.run(third.topics())
    with closing(sqlite3.connect(tmp_path / "j.db")) as connection:
        assert connection.execute("SELECT count(*) FROM pointer2").fetchone() == (0,)
