"""Runs several replicators on one partition, stalling each of their store calls for a seeded, random time."""

import asyncio
import random
from contextvars import ContextVar

from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.expectation import ANY, NO_STREAM, Expectation
from exactlog.core.journal.keys import JournalKey
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.journal.replication.partition_replicator import ActionApplier
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.node.clock import SystemClock
from exactlog.testing.journal_store_contract.action_script import ActionScript, rows_of
from tests.support.naive_journal import journal_after

IDS = ("a", "b")
CASSANDRA_CALLS = ("stored_pointer", "raise_pointer", "write_times", "head_with_write_time", "carry_out_step")
_replicator = ContextVar("replicator", default=None)


def random_log(chance, topic):
    """Return appends, deletes and purges, many of them conditional, of journals that are often purged and restarted."""
    records = []
    for offset in range(chance.randint(4, 14)):
        key = JournalKey(topic, chance.choices(IDS, [4, 1])[0])
        script = ActionScript(key, offset=offset)
        before = journal_after([record for record in records if record.key == key])
        exact = NO_STREAM if before.seen is None else Expectation(seq_nr=before.last, record_id=before.seen[3])
        expect = chance.choice([ANY, exact, exact, NO_STREAM])
        match chance.choices(["append", "delete", "purge"], [5, 1, 2])[0]:
            case "append":
                records.append(
                    script.append(*range(before.last + 1, before.last + chance.randint(2, 3)), expect=expect)
                )
            case "delete":
                records.append(script.delete(chance.randint(1, 3), expect=expect))
            case _:
                records.append(script.purge(expect=expect))
    return records


class Stalls:
    """Holds back the named methods of a store, and lets one call through at a time."""

    def __init__(self, store, names):
        self._held = []  # (replicator, permission, completion)
        for name in names:
            setattr(store, name, self._holding(getattr(store, name)))

    def _holding(self, method):
        async def held(*arguments, **options):
            if (replicator := _replicator.get()) is None:
                return await method(*arguments, **options)
            permission, completion = asyncio.Event(), asyncio.Event()
            self._held.append((replicator, permission, completion))
            await permission.wait()
            token = _replicator.set(None)  # calls within this one are not held again
            try:
                return await method(*arguments, **options)
            finally:
                _replicator.reset(token)
                completion.set()

        return held

    async def run(self, tasks, chance):
        """Let one replicator run at a time. The others stall until a random switch."""
        running = None
        while not all(task.done() for task in tasks):
            for _ in range(10):
                await asyncio.sleep(0)
            ready = [call for call in self._held if call[0] == running]
            if not ready or chance.random() < 0.15:
                ready = self._held
            if ready:
                running, permission, completion = call = chance.choice(ready)
                self._held.remove(call)
                permission.set()
                await completion.wait()
        await asyncio.gather(*tasks)


async def replicate_with_overlap(store, stalls, *, seed, topic):
    """Replicate a random log with three replicators that lose the partition and one that finishes; check the store."""
    chance = random.Random(seed)
    actions = random_log(chance, topic)
    encoded = [encode_action(action.key, action.action, timestamp_ms=action.timestamp_ms) for action in actions]
    records = [Record(at, one.timestamp_ms, one.key, one.value, tuple(one.headers)) for at, one in enumerate(encoded)]

    async def replicate(number, poll_sizes):
        _replicator.set(number)
        metrics = ReplicationMetrics(count_quarantined=lambda: 0, count_failures=lambda: 0)
        applier = ActionApplier(TopicPartition(topic, 0), store.topic(topic).partition(0), SystemClock(), metrics)
        pointer = await applier.read_pointer()
        applier.seek(0 if pointer is None else pointer + 1)
        for size in poll_sizes:
            if poll := records[applier.position : applier.position + size]:
                await applier.apply(poll)
                await applier.move_to(poll[-1].offset + 1)
        assert not applier.quarantine.records

    polls = [[chance.randint(1, 6) for _ in range(count)] for count in (1, 2, 4, len(records))]
    await stalls.run([asyncio.create_task(replicate(*one)) for one in enumerate(polls)], chance)

    assert (await store.pointer(TopicPartition(topic, 0))).offset == len(records) - 1
    for key in (JournalKey(topic, key_id) for key_id in IDS):
        wanted, head = journal_after([action for action in actions if action.key == key]), await store.head(key)
        found = head and (head.seq_nr, head.delete_to, head.is_reset, head.record_id, head.offset, head.expiry)
        assert found == wanted.seen, f"seed {seed}"
        rows = [(row.seq_nr, row.place.offset) for row in await rows_of(store, key)]
        assert rows == sorted(wanted.events.items()), f"seed {seed}"
