"""After a crash at any write of an idempotent batch, the checkpointed producer state agrees with the log.

A client that is killed between writing its data and saving its sequence no longer knows what it sent (franz-go
c7cc61e2). The broker avoids this, because it can rebuild the producer state from the log alone.
"""

from random import Random

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.storage.settings import FlushMode
from exactlog.testing import Crashed, FailingFilesystem
from tests.support.partitions import DataDirectory, copy_of, remove_checkpoints, sequenced, state_of, values_of

CONFIG = TopicConfig(segment_bytes=300, index_interval_bytes=100)
BATCH = b"the batch"


class Attempt:
    """One attempt to append the batch after `before` others, which may crash at a filesystem operation."""

    def __init__(self, flush_mode, *, before):
        self.settings = {"config": CONFIG, "flush_mode": flush_mode, "checkpoint_interval": 4}
        self.filesystem = FailingFilesystem(sector_bytes=16)
        self.filesystem.make_directories("/data")
        self.filesystem.sync_directory("/")
        self.disk = DataDirectory(self.filesystem, **self.settings)
        self.partition = self.disk.make()
        self.sequence = before
        self.values = [b"%06d" % number for number in range(before)]
        for number, value in enumerate(self.values):
            self.disk.commit(self.partition, sequenced(7, number, value))
            self.disk.publish(self.partition)
        self.before = state_of(self.partition)

    def run(self):
        """Send the batch. Return its offset if it was acknowledged."""
        ask = self.disk.append(self.partition, self.batch())
        try:
            self.disk.run_round()
            self.disk.publish(self.partition)
        except Crashed:
            pass
        return ask.offset

    def batch(self):
        return sequenced(7, self.sequence, BATCH)

    def check(self, left, *, told):
        """Check that recovery with and without checkpoints agrees, and that the batch exists once after a retry."""
        rebuilt = copy_of(left)
        remove_checkpoints(rebuilt)
        with DataDirectory(left, **self.settings) as disk, DataDirectory(rebuilt, **self.settings) as other:
            partition, from_log_alone = disk.open(), other.open()
            assert state_of(from_log_alone) == state_of(partition)
            found = values_of(partition)
            assert found in (self.values, [*self.values, BATCH])
            assert told is None or found[-1] == BATCH
            if found == self.values:
                assert state_of(partition) == self.before
            assert disk.commit(partition, self.batch()) == self.sequence
            assert values_of(partition) == [*self.values, BATCH]
            assert disk.commit(partition, sequenced(7, self.sequence + 1, b"next")) == self.sequence + 1


def steps(flush_mode, *, before):
    attempt = Attempt(flush_mode, before=before)
    attempt.filesystem.clear()
    assert attempt.run() == before
    attempt.disk.close()
    return attempt.filesystem.steps


@pytest.mark.sample(12)
@pytest.mark.parametrize("before", [0, 2, 3, 4, 6, 7])
@pytest.mark.parametrize("flush_mode", FlushMode)
def test_producer_state_is_the_same_from_a_checkpoint_and_from_the_log(flush_mode, before):
    """The batch comes at or after a checkpoint, and at the start or in the middle of a segment."""
    crashes = 0
    for step in range(steps(flush_mode, before=before)):
        attempt = Attempt(flush_mode, before=before)
        attempt.filesystem.clear()
        attempt.filesystem.crash_at(step)
        told = attempt.run()
        attempt.disk.close()
        attempt.check(attempt.filesystem.after_kill(), told=told)
        if flush_mode is FlushMode.COMMIT:
            for random in (None, Random(step)):
                attempt.check(attempt.filesystem.after_power_cut(random), told=told)
        crashes += 1
    assert crashes >= 2
