"""A group coordinator shard on a real log, crashed at every filesystem operation, including during a log rewrite.

After the next load, every acknowledged change exists in its original order. An unacknowledged change may exist too, but
only together with all earlier changes. A shard that resumes from there reaches the same final state. Transactional
offsets take effect once their marker is stored. The tests run with both commit engines.
"""

import asyncio
from functools import partial
from random import Random

import pytest

from exactlog.broker.coordinator import log_rewrite, shard_runner
from exactlog.broker.coordinator.loading import load_shard
from exactlog.broker.coordinator.shard_runner import ShardRunner
from exactlog.broker.timers import Timers
from exactlog.compiled import is_broker_compiled
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.group.requests import CommitRequest, ErrorOutcome, NewOffset, TransactionalCommitRequest
from exactlog.core.group.shard import GroupLimits, GroupShard
from exactlog.core.model.decisions import ProducerIdentity
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.storage.settings import FlushMode
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from exactlog.testing.fs.ordered_failures import Crashed
from tests.support.fake_scheduler import RoundsByHand
from tests.support.group_runtime import Marker, Topics, Waiting
from tests.support.partitions import DataDirectory

pytestmark = pytest.mark.skipif(is_broker_compiled(), reason="a compiled shard runner accepts no fake scheduler")

CONFIG = TopicConfig(segment_bytes=900, file_delete_delay_ms=0)
SETTINGS = {"checkpoint_interval": 3, "versions_keep": 2, "pack_versions": 3}
GROUPS = tuple(f"group-{number}" for number in range(3))
PARTITION = TopicPartition("cal", 0)
FILES = {"flush_mode": FlushMode.COMMIT}
JOURNAL = {"flush_mode": FlushMode.COMMIT, "is_journaled": True}
UNSYNCED = {"flush_mode": FlushMode.NONE}
NAMES = ["files", "journal", "none"]
ROUNDS = 9
DECISIONS_A_ROUND = 2


@pytest.fixture(autouse=True)
def log_is_rewritten_often(monkeypatch):
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 400)
    monkeypatch.setattr(log_rewrite, "STEP_RECORDS_MAX", 2)


def plain_script():
    """Yield a group and the offset that it commits. An offset of None deletes the group."""
    for number in range(ROUNDS * DECISIONS_A_ROUND):
        group_id = GROUPS[number % len(GROUPS)]
        yield group_id, None if number % 11 == 9 else number


def transactions_script():
    """Return the plain script, interleaved with overlapping transactions of two producers and their markers."""
    decisions = list(plain_script())[:10]
    decisions.insert(1, (GROUPS[0], 100, 1))
    decisions.insert(4, (GROUPS[0], 101, 2))
    decisions.insert(5, (GROUPS[1], 102, 1))
    decisions.insert(8, Marker(1, is_commit=True))
    decisions.insert(10, (GROUPS[2], 103, 1))
    decisions.insert(12, Marker(2, is_commit=True))
    decisions.insert(14, Marker(1, is_commit=False))
    decisions += [(GROUPS[1], 104, 2), Marker(2, is_commit=True), (GROUPS[0], 105, 1)]
    return decisions


SCRIPTS = {"plain": list(plain_script()), "transactions": transactions_script()}


def states(script):
    """Return the expected state before the first change and after each one.

    A state holds the committed offsets by group and the pending offsets by group and producer. If two changes set the
    same offset, the one that is later in the script wins.
    """
    offsets, pending = {}, {}
    found = [({}, {})]
    for number, decision in enumerate(script):
        match decision:
            case Marker(producer_id, is_commit):
                for key in [key for key in pending if key[1] == producer_id]:
                    ended = pending.pop(key)
                    if is_commit and ended > offsets.get(key[0], (-1,)):
                        offsets[key[0]] = ended
            case group_id, offset, producer_id:
                pending[group_id, producer_id] = number, offset
            case group_id, None:
                offsets.pop(group_id, None)
                pending = {key: each for key, each in pending.items() if key[0] != group_id}
            case group_id, offset:
                offsets[group_id] = number, offset
        found.append(({key: each[1] for key, each in offsets.items()}, {key: each[1] for key, each in pending.items()}))
    return found


class Life:
    """One run of a shard, starting from the current contents of its log."""

    def __init__(self, content, mode):
        self.filesystem = FailingFilesystem(content, sector_bytes=64)
        self.mode = mode
        self.rounds_done = 0
        self.waiting = []
        self.was_rewritten = False

    def start(self, *, is_first):
        """Open the log. The first run creates it, before any crash is armed."""
        self.disk = DataDirectory(self.filesystem, config=CONFIG, **self.mode, **SETTINGS)
        self.partition = self.disk.make() if is_first else self.disk.open()

    async def load(self):
        self.rounds = RoundsByHand(self.disk)
        self.shard = GroupShard(GroupLimits(), Topics(), new_id=lambda: "id")
        timers = Timers(asyncio.get_running_loop(), self.disk.clock)
        self.runner = ShardRunner(
            self.partition, self.shard, scheduler=self.rounds, timers=timers, clock=self.disk.clock
        )
        loaded = await load_shard(self.partition, self.shard, is_wanted=lambda: True)
        self.runner.start(loaded)

    @property
    def responded(self):
        """The number of changes that were acknowledged."""
        return sum(waiter.is_done for waiter in self.waiting)

    def state(self):
        """Return the committed offsets by group, as a reader sees them, and the pending offsets."""
        found = {group_id: self.shard.offsets(group_id).get(PARTITION) for group_id in GROUPS}
        offsets = {group_id: committed.offset for group_id, committed in found.items() if committed is not None}
        pending = {
            (group_id, producer_id): each.committed.offset
            for group_id in GROUPS
            for producer_id, each in self.shard._committed.pending.of_group(group_id).get(PARTITION, {}).items()
        }
        return offsets, pending

    def decide(self, decision):
        self.disk.clock.time_ms += 1
        waiter = Waiting(str(decision))
        match decision:
            case Marker(producer_id, is_commit):
                marker = TransactionMarker(is_commit=is_commit, coordinator_epoch=0)
                identity = ProducerIdentity(producer_id, 0)
                told = partial(_tell, waiter)
                if self.runner.write_marker(
                    marker, identity, transaction_version=1, time_ms=self.disk.clock.now_ms(), rejected=told
                ):
                    self.runner.when_committed(told)
            case group_id, None:
                self.runner.decide(
                    lambda shard, now_ms: shard.delete_group(group_id, waiter, now_ms=now_ms), request_waiter=waiter
                )
            case group_id, offset, *producer:
                fields = {
                    "group_id": group_id,
                    "generation_id": -1,
                    "member_id": "",
                    "group_instance_id": None,
                    "offsets": (NewOffset(PARTITION, offset, -1, ""),),
                }
                self.runner.decide(partial(_commit, fields, producer, waiter), request_waiter=waiter)
        return waiter

    async def run(self, script, *, since=0):
        """Run the script from index `since`. Each change is submitted while a group commit is in flight."""
        left = script[since:]
        while left or self.rounds.gathering or self.disk.dirty:
            taken = self.rounds.take()
            self.waiting += [self.decide(decision) for decision in left[:DECISIONS_A_ROUND]]
            del left[:DECISIONS_A_ROUND]
            self.rounds.finish(taken)
            self.rounds_done += 1
            if self.mode is UNSYNCED or (self.mode is JOURNAL and self.rounds_done % 2 == 0):
                self.disk.publish(self.partition)
            if self.rounds_done % 5 == 3:
                self.disk.settle()
            self.partition.sweep_removed(now_ms=self.disk.clock.now_ms())
            self.was_rewritten |= self.partition.log_start_offset > 0
        assert all(waiter.outcome is not None for waiter in self.waiting)


def _tell(waiter, error):
    if error is ErrorCode.NONE:
        waiter.respond(ErrorOutcome())
    else:
        waiter.fail(error)


def _commit(fields, producer, waiter, shard, now_ms):
    if not producer:
        return shard.commit_offsets(CommitRequest(**fields), waiter, now_ms=now_ms)
    request = TransactionalCommitRequest(producer=ProducerIdentity(producer[0], 0), **fields)
    return shard.commit_transactional_offsets(request, waiter, now_ms=now_ms)


async def finished(content, mode, script, *, crash_at=None):
    """Run the script on a new log. Return the run, and whether it ended without a crash."""
    life = Life(content, mode)
    life.start(is_first=True)
    await life.load()
    if crash_at is not None:
        life.filesystem.crash_at(crash_at)
    try:
        await life.run(script)
    except Crashed:
        assert crash_at is not None
        return life, False
    return life, True


async def check_what_is_left(content, mode, script, *, responded):
    """Check that the next run loads at least the acknowledged changes and reaches the same final state."""
    life = Life(content, mode)
    life.start(is_first=False)
    await life.load()
    found, expected = life.state(), states(script)
    possible = [count for count, state in enumerate(expected) if state == found and count >= responded]
    assert possible, f"after {responded} answers: {found}"
    await life.run(script, since=possible[0])
    assert life.state() == expected[-1]
    life.disk.restart()
    life.partition = life.disk.open()
    await life.load()
    assert life.state() == expected[-1]


@pytest.mark.slow
@pytest.mark.sample(1)
@pytest.mark.parametrize("mode", [FILES, JOURNAL, UNSYNCED], ids=NAMES)
@pytest.mark.parametrize("script", SCRIPTS.values(), ids=SCRIPTS)
async def test_acknowledged_offsets_survive_a_kill_at_any_operation(mode, script):
    step = 0
    while True:
        life, is_done = await finished(None, mode, script, crash_at=step)
        if is_done:
            break
        await check_what_is_left(life.filesystem.after_kill(), mode, script, responded=life.responded)
        step += 1
    assert life.was_rewritten
    assert step > 100


@pytest.mark.sample(1)
@pytest.mark.parametrize("mode", [FILES, JOURNAL], ids=NAMES[:2])
@pytest.mark.parametrize("chance", [None, 1])
@pytest.mark.parametrize("script", SCRIPTS.values(), ids=SCRIPTS)
async def test_acknowledged_offsets_survive_a_power_cut_at_any_operation(chance, mode, script):
    step = 0
    while True:
        life, is_done = await finished(None, mode, script, crash_at=step)
        if is_done:
            break
        content = life.filesystem.after_power_cut(None if chance is None else Random(chance * 1_000 + step))
        await check_what_is_left(content, mode, script, responded=life.responded)
        step += 1
    assert step > 100
