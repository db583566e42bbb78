"""Direct commits stay exact among other writers, cancellations, rejected disk writes and a running replicator."""

import asyncio
import errno
import itertools
from contextlib import AsyncExitStack, suppress
from copy import copy
from functools import partial
from random import Random

import pytest

from exactlog.concurrency.tasks import stop_task
from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import Append, Purge
from exactlog.core.journal.append_outcome import Appended, append_outcome
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import ANY, NO_STREAM, Conflict, Journals, JournalSettings, ReadBarrier
from exactlog.journal.replication.replicator import Replicator, ReplicatorSettings
from exactlog.node import node
from exactlog.testing import Broker, FailingFilesystem

PARTITION = TopicPartition("direct", 0)
IDS = "abcde"
SETTINGS = JournalSettings(barrier=ReadBarrier.END_OFFSET, journals_remembered_max=4, pointer_ms=20)


class Writers:
    """Runs random operations, and records their results."""

    def __init__(self, journals, disk, chance):
        self.journals, self.disk, self.chance = journals, disk, chance
        self.acknowledged, self.rejected, self.commits = {}, set(), []
        self.names = map(str, itertools.count())

    def journal(self, key_id=None):
        return self.journals[PARTITION.topic, key_id or self.chance.choice(IDS)]

    async def run(self, name):
        operations = [partial(self.commit, name), partial(self.cancel, name), self.append, self.remove, self.fail_write]
        for operation in self.chance.choices(operations, weights=[30, 3, 1, 1, 1], k=60):
            await operation()
        # A cancelled commit can still take effect. These writes follow it, so the log is complete when they return.
        await self.commit(name)
        await self.append()

    async def commit(self, name):
        events = {key_id: next(self.names) for key_id in self.chance.sample(IDS, 2)}
        self.commits.append(set(events.values()))
        first = self.journal(next(iter(events)))
        expected = [ANY if self.chance.random() < 0.7 else await first.pointer() or NO_STREAM, ANY]
        try:
            async with self.journals.transaction(name) as transaction:
                pending = {
                    event: transaction.append(self.journal(key_id), [event], expect)
                    for (key_id, event), expect in zip(events.items(), expected, strict=True)
                }
        except Conflict:
            self.rejected.update(events.values())
        else:
            self.acknowledged.update({event: one.appended for event, one in pending.items()})

    async def cancel(self, name):
        task = asyncio.create_task(self.commit(name))
        for _ in range(self.chance.randrange(6)):
            await asyncio.sleep(0)
        await stop_task(task)

    async def append(self):
        event = next(self.names)
        self.acknowledged[event] = await self.journal().append([event])

    async def remove(self):
        with suppress(Conflict):
            await self.chance.choice([self.journal().purge, partial(self.journal().delete, 2)])()

    async def fail_write(self):
        self.disk.fail("write_at", path_pattern="*topic=direct-*.log", error=errno.ENOSPC, times=1)


async def fold_log(journals):
    """Return the result of every append that took effect, and each journal's remaining events."""
    log, states, effective, kept = journals.parts.log, {}, {}, {key_id: [] for key_id in IDS}
    async for record in log.records(PARTITION, OffsetRange(0, await log.end(PARTITION))):
        action = decode_action(PARTITION, record)
        before = states.get(action.key.id)
        states[action.key.id] = apply_action(before, action)
        if isinstance(action.action, Purge):
            kept[action.key.id] = []
        elif isinstance(action.action, Append) and isinstance(outcome := append_outcome(action, before), Appended):
            event = rows_of(action)[0].event.payload.content
            assert event not in effective
            effective[event] = outcome
            kept[action.key.id].append(event)
    return effective, kept, states


async def assert_results_match_the_log(journals, writers):
    effective, kept, states = await fold_log(journals)
    assert writers.acknowledged.items() <= effective.items()
    assert writers.rejected.isdisjoint(effective)
    assert all(events <= effective.keys() or events.isdisjoint(effective) for events in writers.commits)
    for key_id, events in kept.items():
        undeleted = [event for event in events if effective[event].seq_nr > states[key_id].delete_to]
        assert [record.event async for record in writers.journal(key_id).read()] == undeleted
    delivered = [event async for event in journals.subscribe(PARTITION.topic, follow=False)]
    assert [one.record.event for one in delivered] == sorted(itertools.chain(*kept.values()), key=list(effective).index)
    for at in range(0, len(delivered), 25):
        resumed = journals.subscribe(PARTITION.topic, after=delivered[at].cursor, follow=False)
        assert [event async for event in resumed] == delivered[at + 1 :]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_results_of_direct_commits_match_the_log(seed, tmp_path, monkeypatch):
    disk = FailingFilesystem()
    monkeypatch.setattr(node, "Node", partial(node.Node, filesystem=disk))
    async with Journals.open(f"embedded:{tmp_path}", settings=SETTINGS) as journals:
        parts, writers = journals.parts, Writers(journals, disk, Random(seed))
        await parts.client.create_topic(PARTITION.topic, partitions=1, config={"retention.ms": "-1"})
        replicator = Replicator(parts.brokers, parts.store, parts.clock, settings=ReplicatorSettings(linger_ms=20))
        replicating = asyncio.create_task(replicator.run())
        await asyncio.gather(*map(writers.run, ["one", "two", "three"]))

        await assert_results_match_the_log(journals, writers)
        await stop_task(replicating)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_results_of_several_processes_match_the_log_despite_lost_responses(seed):
    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic(PARTITION.topic, config={"retention.ms": -1})
        url, chance = f"kafka://{broker.bootstrap_servers}", Random(seed)
        async with AsyncExitStack() as stack:
            first = await stack.enter_async_context(Journals.open(url, settings=SETTINGS, replicate=("",)))
            writers = Writers(first, None, chance)
            writers.fail_write = partial(lose_produce, broker, chance)
            processes = [copy(writers) for _ in range(3)]  # they share the results
            for process in processes:
                opening = Journals.open(url, store=first.parts.store, settings=SETTINGS)
                process.journals = await stack.enter_async_context(opening)
            await asyncio.gather(*(process.run(f"process-{number}") for number, process in enumerate(processes)))
            await assert_results_match_the_log(first, writers)


async def lose_produce(broker, chance):
    chance.choice([broker.faults.drop, broker.faults.drop_response])("Produce", times=1)
