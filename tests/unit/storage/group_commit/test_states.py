"""The commit scheduler and the publisher move through their states as the transition tables say."""

import pytest

from exactlog.core.model.errors import InvariantError
from exactlog.storage.group_commit.states import PublisherState, SchedulerState
from exactlog.storage.settings import FlushMode
from tests.support.partitions import DataDirectory, batch_of
from tests.support.stepped_scheduler import SteppedScheduler


def test_synced_round_is_scheduled_gathered_written_and_then_idle():
    with DataDirectory(flush_mode=FlushMode.COMMIT) as disk:
        rounds = SteppedScheduler(disk)
        scheduler, seen = rounds.scheduler, []
        ask = disk.append(disk.make(), batch_of(b"a"))
        scheduler.before_next_round(lambda: seen.append(scheduler._state))
        seen.append(scheduler._state)
        rounds.run(rounds.turns)
        seen.append(scheduler._state)
        rounds.run_rounds()
        seen.append(scheduler._state)

        assert seen == [SchedulerState.SCHEDULED, SchedulerState.GATHERING, SchedulerState.WRITING, SchedulerState.IDLE]
        assert ask.offset == 0


def test_publication_after_an_unsynced_round_is_scheduled_written_and_then_idle():
    with DataDirectory(flush_mode=FlushMode.NONE) as disk:
        rounds = SteppedScheduler(disk)
        partition, seen = disk.make(), []
        disk.append(partition, batch_of(b"a"))
        for queues in ([rounds.turns], [rounds.timers], [rounds.thread, rounds.turns]):
            rounds.run(*queues)
            seen.append(rounds.scheduler._publisher.state)

        assert seen == [PublisherState.SCHEDULED, PublisherState.WRITING, PublisherState.IDLE]
        assert partition.table.next_offset == 1


def test_second_round_cannot_be_gathered_while_one_is_written():
    with DataDirectory(flush_mode=FlushMode.COMMIT) as disk:
        rounds = SteppedScheduler(disk)
        disk.append(disk.make(), batch_of(b"a"))
        rounds.run(rounds.turns)

        with pytest.raises(InvariantError, match=r"WRITING.*GATHERING"):
            rounds.scheduler._gather()
