"""Group commits and publication under random interleavings of the loop, timers and I/O thread, with write errors.

A coordinator relies on a group commit including everything that was appended for it. A client relies on getting a
response without other traffic. Recovery relies on a checkpoint containing nothing newer than its version.
"""

from random import Random

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.append_conditions import Committed
from exactlog.core.model.error_code import NO_ERROR
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.storage.engines.port import RoundGuarantee
from exactlog.storage.settings import FlushMode
from exactlog.storage.verify.partition import verify_table
from exactlog.testing import FailingFilesystem
from tests.support.partitions import ORDERS, Ask, DataDirectory, batch_of, sequenced, state_of
from tests.support.stepped_scheduler import SteppedScheduler

pytestmark = pytest.mark.same_on_either

WAYS = {
    "journal": {"is_journaled": True},
    "files": {},
    "interval": {"flush_mode": FlushMode.INTERVAL},
    "none": {"flush_mode": FlushMode.NONE},
}
PLACES = (TopicPartition(TRANSACTION_STATE, 0), ORDERS)
REJECTIONS = (("link", "*.json*"), ("write_at", "*.json*"), ("write_at", "*.log"), ("write_at", "*index"))
STEPS = 150
SEEDS, SEEDS_LONG = 30, 600


class Schedule:
    """One run. Each append has its own producer id, which shows whether a partition has stored it."""

    def __init__(self, disk, seed, *, rejects):
        self.disk, self.chance, self.rejects = disk, Random(seed), rejects
        self.rounds = SteppedScheduler(disk)
        self.partitions = [disk.make(place) for place in PLACES]
        self.partitions[0].is_leading = self.partitions[0].is_always_tied = True  # As its coordinator would set them.
        self.asks, self.conditionally, self.ended, self.failures = [], [], [], []

    def step(self):
        queues = [self.rounds.turns] * 6 + [self.rounds.thread, self.rounds.timers]
        if any(queues) and self.chance.random() < 0.6:
            self.chance.choice([queue for queue in queues if queue]).popleft()()
            return
        deeds = [self.append, self.abort_transaction, self.move_log_start, self.sweep] * 2
        deeds += [self.append_conditional, self.wait_for_version, *([self.reject] if self.rejects else [])]
        self.chance.choice(deeds)(self.chance.choice(self.partitions))

    def append(self, partition):
        self.asks.append(self.disk.append(partition, sequenced(len(self.asks), 0, b"plain")))

    def append_conditional(self, partition):
        txn_id, expected = f"id-{self.chance.randrange(8)}", self.chance.choice([None, partition.table.version])
        ask = self.disk.append_conditional(partition, batch_of(b"v"), txn_id=txn_id, expected_version=expected)
        self.asks.append(ask)
        self.conditionally.append((partition.topic_partition, txn_id, ask))

    def wait_for_version(self, partition):
        self.asks.append(Ask(None))
        partition.when_published(self.asks[-1].tell)

    def move_log_start(self, partition):
        """Move the log start without waiting, as a coordinator does."""
        partition.move_log_start(partition.log_start_offset + self.chance.randint(1, 3))

    def sweep(self, partition):
        self.disk.clock.time_ms += partition.settings.file_delete_delay_ms
        partition.sweep_removed(now_ms=self.disk.clock.now_ms())

    def abort_transaction(self, partition):
        def gather():
            producer_id = len(self.asks)
            batch = sequenced(producer_id, 0, b"aborted", is_transactional=True)
            self.asks.append(self.disk.append(partition, batch, is_verified=True))
            self.asks += [self.disk.append_marker(each, producer_id, is_commit=False) for each in self.partitions]
            self.ended.append(producer_id)

        self.rounds.scheduler.before_next_round(gather)

    def reject(self, partition):
        operation, pattern = self.chance.choice(REJECTIONS)
        path_pattern, times = f"{partition.directory}/{pattern}", self.chance.randint(1, 3)
        self.failures.append(self.disk.filesystem.fail(operation, path_pattern=path_pattern, times=times))

    def check_rounds_are_whole(self, partitions):
        if self.rounds.scheduler.guarantee is RoundGuarantee.ATOMIC or not self.rejects:
            for producer_id in self.ended:
                assert len({partition.committed.producers.get(producer_id) is None for partition in partitions}) == 1

    def check_after_a_power_cut(self):
        with self.start_on(self.disk.filesystem.after_power_cut(self.chance)) as again:
            found = {place: again.open(place) for place in PLACES}
            self.check_rounds_are_whole(found.values())
            for partition in self.partitions:
                assert found[partition.topic_partition].high_watermark >= partition.high_watermark
            for place, txn_id, ask in self.conditionally:
                if ask.told is NO_ERROR and isinstance(ask.outcome, Committed):
                    assert found[place].table.txn_ids[txn_id].version == ask.outcome.version

    def check_at_rest(self):
        for failure in self.failures:
            failure.lift()
        self.rounds.scheduler.sync()
        self.rounds.run_all()
        assert all(ask.told is not None if self.rejects else ask.told is NO_ERROR for ask in self.asks)
        with self.start_on(self.disk.filesystem.after_kill()) as again:
            for partition in self.partitions:
                assert (partition.failure, partition.has_unpublished) == (None, False)
                assert state_of(again.open(partition.topic_partition)) == state_of(partition)
                findings = verify_table(again.filesystem, partition.directory).findings
                assert [finding for finding in findings if finding.is_damage] == []

    def start_on(self, filesystem):
        return DataDirectory(filesystem, config=self.disk.config, **self.disk.settings)


@pytest.mark.sample(2)
@pytest.mark.parametrize("rejects", [False, True], ids=["sound", "rejecting"])
@pytest.mark.parametrize("way", WAYS)
def test_any_schedule_commits_atomically_responds_to_every_write_and_recovers(way, rejects, request):
    config = TopicConfig(segment_bytes=300, index_interval_bytes=100)
    for seed in range(SEEDS_LONG if request.config.getoption("--long") else SEEDS):
        print("seed", seed)
        with DataDirectory(FailingFilesystem(), config=config, checkpoint_interval=2 + seed % 5, **WAYS[way]) as disk:
            schedule = Schedule(disk, seed, rejects=rejects)
            for _ in range(schedule.chance.randint(1, STEPS)):
                schedule.step()
                schedule.check_rounds_are_whole(schedule.partitions)
            if disk.settings["flush_mode"] is FlushMode.COMMIT:
                schedule.check_after_a_power_cut()
            schedule.check_at_rest()
