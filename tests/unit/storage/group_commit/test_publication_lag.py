"""The amount of committed but unpublished data is bounded, whether or not commit files can be written."""

import pytest

from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.storage.partition import publication
from exactlog.storage.settings import FlushMode
from exactlog.testing import FailingFilesystem
from tests.support.audits import commit_name
from tests.support.partitions import DELTA_LOG, DataDirectory, batch_of, replace_file, sequenced
from tests.support.stepped_scheduler import SteppedScheduler

BATCH_BYTES = len(batch_of(b"v"))


@pytest.fixture(params=[{"is_journaled": True}, {"flush_mode": FlushMode.NONE}], ids=["journal", "none"])
def disk(request, monkeypatch):
    monkeypatch.setattr(publication, "UNPUBLISHED_BYTES_MAX", 10 * BATCH_BYTES)
    monkeypatch.setattr(publication, "UNPUBLISHABLE_BYTES_MAX", 3 * BATCH_BYTES)
    with DataDirectory(FailingFilesystem(), **request.param) as disk:
        yield disk


def produce(disk, rounds, partition, sequence):
    ask = disk.append(partition, sequenced(7, sequence, b"v"))
    rounds.run_rounds()
    return ask


def test_publication_keeps_up_with_a_writer_without_timers(disk):
    rounds, partition = SteppedScheduler(disk), disk.make()

    for sequence in range(40):
        assert produce(disk, rounds, partition, sequence).offset == sequence
        assert partition.high_watermark - partition.table.next_offset <= 10

    assert partition.table.version == 3


@pytest.mark.parametrize("operation", ["write_at", "link"])
def test_appends_are_rejected_while_too_much_data_cannot_be_published(disk, operation):
    rounds, partition = SteppedScheduler(disk), disk.make()
    with disk.filesystem.fail(operation, path_pattern=f"{DELTA_LOG}/*", times=None):
        produce(disk, rounds, partition, 0)
        rounds.timers.popleft()()
        rounds.run_rounds()

        errors = [produce(disk, rounds, partition, sequence).error for sequence in range(1, 5)]

        assert errors == [None, None, None, ErrorCode.KAFKA_STORAGE_ERROR]
        assert produce(disk, rounds, partition, 3).offset == 3  # a resend
        marker = disk.append_marker(partition, 8)
        rounds.run_rounds()
        assert (marker.told, marker.offset) == (NO_ERROR, 4)
    rounds.run_all()

    assert [produce(disk, rounds, partition, sequence).offset for sequence in range(4, 10)] == [*range(5, 11)]


def test_publication_error_is_cleared_with_the_failed_change(disk):
    rounds, partition = SteppedScheduler(disk), disk.make()
    produce(disk, rounds, partition, 0)
    rounds.run_all()
    with disk.filesystem.fail("write_at", times=None):
        partition.move_log_start(1)
        rounds.run_rounds()
        rounds.timers.popleft()()
        rounds.run_rounds()
        assert produce(disk, rounds, partition, 1).error is ErrorCode.KAFKA_STORAGE_ERROR
    rounds.run_all()

    assert [produce(disk, rounds, partition, sequence).offset for sequence in range(1, 9)] == [*range(1, 9)]


async def test_deleted_topic_is_never_published(disk):
    rounds, partition = SteppedScheduler(disk), disk.make()
    produce(disk, rounds, partition, 0)
    await partition.retire()
    steps, told = disk.filesystem.steps, []

    partition.when_published(told.append)
    rounds.run_all()

    assert (told, disk.filesystem.steps) == ([ErrorCode.KAFKA_STORAGE_ERROR], steps)


def test_waiting_round_fails_if_the_publication_takes_one_of_its_partitions_offline():
    with DataDirectory(flush_mode=FlushMode.NONE) as disk:
        rounds = SteppedScheduler(disk)
        orders, state = disk.make(), disk.make(TopicPartition(TRANSACTION_STATE, 0))
        state.is_leading = state.is_always_tied = True  # As its coordinator would set them.
        for partition in (orders, state):
            produce(disk, rounds, partition, 0)
        replace_file(disk.filesystem, f"{state.directory}/{commit_name(1)}", b"of a stranger")
        rounds.timers.popleft()()
        orders.when_published(lambda _: None)

        outcome, marker = disk.append(state, batch_of(b"prepared")), disk.append_marker(orders, 8)
        rounds.run(rounds.turns)
        rounds.run_rounds()

        assert outcome.error is marker.error is ErrorCode.KAFKA_STORAGE_ERROR
