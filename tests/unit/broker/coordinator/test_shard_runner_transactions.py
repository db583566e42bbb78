"""Transactional records in a shard stay pending until their marker, across failed writes, loads and rewrites."""

import pytest

from exactlog.broker.coordinator import shard_runner
from exactlog.core.model.decisions import Decision, PendingResponse, ProducerIdentity
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import EncodeError
from exactlog.core.record.batch_format import iter_headers
from exactlog.storage.engines.port import WriteFailed
from tests.support.partitions import DataDirectory
from tests.support.shard_runtime import Outcome, Put, Shard, Waiter


@pytest.fixture
def directory():
    with DataDirectory() as directory:
        yield directory


@pytest.fixture
async def shard(directory):
    return await Shard(directory, directory.make()).load()


async def reloaded(directory):
    """Crash, and load the same shard again."""
    directory.restart()
    return await Shard(directory, directory.open()).load()


def batches_of(partition):
    """Return the producer id, control flag and record count of each batch in the log."""
    end_offset = partition.high_watermark
    content = partition.committed.read(
        partition.log_start_offset, end_offset=end_offset, bytes_max=1 << 20, at_least_one_batch=True
    )
    return [
        (header.producer_id if header.is_transactional else None, header.is_control, header.record_count)
        for _, header in iter_headers(content)
    ]


# --- pending records and markers --------------------------------------------------------------------------------


async def test_pending_record_takes_effect_when_its_transaction_commits(shard):
    waiter = shard.put_pending("a", 1)
    assert waiter.told == []
    shard.rounds.run()
    assert waiter.told == [1]
    assert shard.machine.committed == {}
    assert shard.machine.pending_committed == {1: {"a": 1}}

    told = shard.end()
    assert shard.machine.head == {"a": 1}, "the next decision sees the commit"
    assert (told, shard.machine.committed) == ([], {})
    shard.rounds.run()
    assert told == [ErrorCode.NONE]
    assert shard.machine.committed == {"a": 1}
    assert shard.machine.pending_committed == {}


async def test_aborted_record_never_takes_effect(shard):
    shard.put_pending("a", 1)
    told = shard.end(is_commit=False)
    shard.rounds.run()
    assert told == [ErrorCode.NONE]
    assert shard.machine.head == shard.machine.committed == {}
    assert shard.machine.pending == shard.machine.pending_committed == {}


async def test_log_keeps_the_order_of_decisions(shard):
    shard.put("a", 1)
    shard.put("b", 1)
    shard.put_pending("a", 2, producer=7)
    shard.put("c", 3)
    shard.put_pending("a", 4, producer=8)
    shard.put("a", 5)
    shard.end(producer=7)
    shard.put("d", 5)
    assert shard.rounds.run() == 1, "one group commit writes everything"
    assert batches_of(shard.partition) == [
        (None, False, 2),
        (7, False, 1),
        (None, False, 1),
        (8, False, 1),
        (None, False, 1),
        (7, True, 1),
        (None, False, 1),
    ]


async def test_response_waits_for_earlier_pending_records_and_markers(shard):
    shard.put_pending("a", 1)
    behind_record = shard.get("a")
    shard.rounds.run()
    shard.end()
    behind_marker = shard.get("a")
    assert (behind_record.told, behind_marker.told) == ([None], [])
    shard.rounds.run()
    assert behind_marker.told == [1]


# --- rejections -------------------------------------------------------------------------------------------------


async def test_fenced_producer_is_rejected_without_affecting_others(shard):
    shard.put_pending("a", 1, epoch=3)
    shard.rounds.run()
    shard.end(epoch=4, is_commit=False)
    bystander = shard.put("b", 1)
    zombie = shard.put_pending("a", 2, epoch=3)
    behind = shard.put("c", 1)
    assert zombie.told == [], "the fencing marker is not committed yet"
    assert shard.machine.pending == {}
    shard.rounds.run()
    assert (bystander.told, zombie.told, behind.told) == ([1], [ErrorCode.INVALID_PRODUCER_EPOCH], [1])
    assert shard.machine.committed == {"b": 1, "c": 1}


async def test_marker_of_a_fenced_coordinator_changes_nothing(shard):
    shard.put_pending("a", 1)
    shard.end(coordinator_epoch=5, is_commit=False)
    shard.put_pending("a", 2)
    rejected = shard.end(coordinator_epoch=4)
    assert rejected == [], "the newer coordinator's marker is not committed yet"
    shard.rounds.run()
    assert rejected == [ErrorCode.TRANSACTION_COORDINATOR_FENCED]
    assert shard.machine.head == {}
    assert shard.machine.pending_committed == {1: {"a": 2}}


async def test_rejection_based_on_a_failed_write_becomes_a_retriable_error(shard):
    shard.put_pending("a", 1, epoch=3)
    shard.rounds.run()
    shard.end(epoch=4, coordinator_epoch=5, is_commit=False)
    zombie, marker = shard.put_pending("a", 2, epoch=3), shard.end(epoch=4, coordinator_epoch=4)
    shard.rounds.finish(shard.rounds.take(), [WriteFailed("no space left", 0)])
    assert zombie.told == marker == [ErrorCode.NOT_COORDINATOR]
    assert shard.machine.pending == {1: {"a": 1}}


async def test_callback_after_a_failed_write_sees_the_rolled_back_state(shard):
    shard.put("a", 1)
    shard.rounds.run()
    shard.put("a", 2)
    found = []
    shard.runner.when_committed(lambda error: found.append(shard.get("a").told))
    shard.rounds.finish(shard.rounds.take(), [WriteFailed("no space left", 0)])
    assert found == [[1]]


async def test_offline_partition_fails_all_waiters(shard):
    waiting = shard.put("a", 1)
    shard.partition.fail("on purpose")
    pending, told = shard.put_pending("b", 1), shard.end()
    assert waiting.told == pending.told == told == [ErrorCode.NOT_COORDINATOR]
    assert shard.machine.head == {}
    assert shard.machine.pending == {}


async def test_failed_write_discards_its_pending_records_and_markers(shard):
    shard.put_pending("a", 1)
    shard.rounds.run()
    ended, later = shard.end(), shard.put_pending("b", 2, producer=2)
    read = shard.get("a")
    shard.rounds.finish(shard.rounds.take(), [WriteFailed("no space left", 0)])
    assert ended == later.told == read.told == [ErrorCode.NOT_COORDINATOR]
    assert shard.machine.head == {}
    assert shard.machine.pending == shard.machine.pending_committed == {1: {"a": 1}}

    again = shard.end()
    shard.rounds.run()
    assert again == [ErrorCode.NONE]
    assert shard.machine.committed == {"a": 1}


async def test_resigned_shard_writes_no_marker(shard):
    shard.put_pending("a", 1)
    shard.rounds.run()
    shard.runner.resign()
    assert shard.end() == [ErrorCode.NOT_COORDINATOR]
    assert shard.put_pending("b", 1).told == [ErrorCode.NOT_COORDINATOR]
    assert shard.rounds.run() == 0


async def test_state_machine_error_at_a_marker_stops_the_shard_and_fails_waiters_once(shard):
    parked = shard.park("p")

    def reject(producer_id, *, is_commit):
        raise AssertionError("on purpose")

    shard.machine.replay_marker = reject
    assert shard.end() == parked.told == [ErrorCode.NOT_COORDINATOR]
    assert not shard.runner.is_usable


# --- immediate responses and effects ----------------------------------------------------------------------------


async def test_only_immediate_responses_are_sent_before_the_commit(shard):
    told, waiting = Waiter(), Waiter()
    decision = Decision(
        records=(Put("a", 1),),
        responses=(PendingResponse(waiting, Outcome(1)),),
        immediate_responses=(PendingResponse(told, Outcome(2)),),
    )
    seen = []
    told.respond = lambda outcome: seen.append((outcome.number, dict(shard.machine.head)))
    shard.runner.decide(lambda machine, now_ms: decision)
    assert seen == [(2, {"a": 1})], "the record is applied before the response"
    assert waiting.told == []
    shard.rounds.run()
    assert (len(seen), waiting.told) == (1, [1])


async def test_immediate_response_callback_can_make_another_decision(shard):
    told = Waiter()
    told.respond = lambda outcome: shard.put("b", 2)
    shard.runner.decide(
        lambda machine, now_ms: Decision(records=(Put("a", 1),), immediate_responses=(PendingResponse(told, None),))
    )
    assert shard.machine.head == {"a": 1, "b": 2}
    assert shard.rounds.run() == 1
    assert batches_of(shard.partition) == [(None, False, 2)]


async def test_error_in_an_immediate_response_does_not_stop_the_shard(shard):
    told = Waiter()

    def break_down(outcome):
        raise ZeroDivisionError

    told.respond = break_down
    with pytest.raises(ZeroDivisionError):
        shard.runner.decide(
            lambda machine, now_ms: Decision(immediate_responses=(PendingResponse(told, None),)), request_waiter=told
        )
    assert shard.runner.is_usable
    assert told.told == []


async def test_effect_runs_after_its_decision_is_committed(shard):
    waiter = Waiter()
    decision = Decision(records=(Put("a", 1),), responses=(PendingResponse(waiter, Outcome(1)),), effects=(Outcome(7),))
    shard.runner.decide(lambda machine, now_ms: decision)
    assert shard.effects == []
    shard.rounds.run()
    assert (waiter.told, shard.effects) == ([1], [Outcome(7)])


async def test_effect_of_a_failed_decision_never_runs(shard):
    for end in (
        lambda: shard.rounds.finish(shard.rounds.take(), [WriteFailed("no space left", 0)]),
        shard.runner.resign,
    ):
        shard.runner.decide(lambda machine, now_ms: Decision(records=(Put("a", 1),), effects=(Outcome(7),)))
        end()
    shard.rounds.run()
    assert shard.effects == []


async def test_failing_effect_stops_the_shard(shard):
    def break_down(effect):
        raise AssertionError("on purpose")

    shard.runner._on_effect = break_down
    parked = shard.park("p")
    shard.runner.decide(lambda machine, now_ms: Decision(records=(Put("a", 1),), effects=(Outcome(7),)))
    shard.rounds.run()
    assert parked.told == [ErrorCode.NOT_COORDINATOR]
    assert not shard.runner.is_usable
    assert shard.partition.failure is None


@pytest.mark.parametrize("producer", [None, ProducerIdentity(1, 0)])
async def test_unencodable_decision_fails_each_waiter_once(shard, producer):
    class Unwritable(Put, frozen=True):
        def encode_value(self):
            raise EncodeError("on purpose")

    first, second = Waiter(), Waiter()
    decision = Decision(
        records=(Unwritable("a", 1),),
        responses=(PendingResponse(first, Outcome(1)), PendingResponse(second, Outcome(1))),
        immediate_responses=(PendingResponse(second, Outcome(1)),),
        effects=(Outcome(7),),
        producer=producer,
    )
    shard.runner.decide(lambda machine, now_ms: decision, request_waiter=first)
    shard.rounds.run()
    assert first.told == second.told == [ErrorCode.UNKNOWN_SERVER_ERROR]
    assert shard.effects == []
    assert shard.runner.is_usable


# --- loads and rewrites -----------------------------------------------------------------------------------------


async def test_load_restores_open_committed_and_aborted_transactions(directory, shard):
    shard.put("a", 1)
    shard.put_pending("b", 2, producer=1)
    shard.put_pending("c", 3, producer=2)
    shard.put_pending("d", 4, producer=3)
    shard.end(producer=1)
    shard.end(producer=2, is_commit=False)
    shard.rounds.run()
    shard.end(producer=3)  # lost in the crash

    again = await reloaded(directory)
    assert again.machine.head == again.machine.committed == {"a": 1, "b": 2}
    assert again.machine.pending == again.machine.pending_committed == {3: {"d": 4}}
    again.end(producer=3)
    again.rounds.run()
    assert again.machine.committed == {"a": 1, "b": 2, "d": 4}


async def test_rewrite_keeps_an_open_transaction_and_trims_the_log_after_it_ends(directory, shard, monkeypatch):
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 1_000)
    shard.put("p", 0)
    shard.put_pending("p", 1, producer=1)
    for number in range(100):
        shard.put(f"name-{number % 3}", number)
        shard.rounds.run()
        shard.rounds.run()
    partition = shard.partition
    assert partition.log_start_offset == partition.last_stable_offset == 1
    written = [number for number, batch in enumerate(batches_of(partition)) if batch == (1, False, 1)]
    assert len(written) > 1, "the pending record is rewritten after the live records"

    again = await reloaded(directory)
    partition = again.partition
    assert again.machine.head == {"p": 0, "name-0": 99, "name-1": 97, "name-2": 98}
    assert again.machine.pending == {1: {"p": 1}}
    for number in range(100):  # causes a rewrite while the transaction is still open
        again.put("name-0", number)
        again.rounds.run()
    assert partition.log_start_offset == 1
    again.end(producer=1)
    for _ in range(20):  # causes the next rewrite
        again.put("name-0", 99)
        again.rounds.run()
    assert partition.log_start_offset > 200
    last = await reloaded(directory)
    assert last.machine.head == last.machine.committed == {"name-0": 99, "name-1": 97, "name-2": 98, "p": 1}
    assert last.machine.pending == {}


@pytest.mark.parametrize("ended", [(), (1,), (2,), (1, 2), (1, 3), (1, 2, 3)])
async def test_log_keeps_the_transactions_that_were_open_during_the_rewrite(shard, monkeypatch, ended):
    """Otherwise a load would see their records in another order, and the order decides which offset commit wins."""
    shard.put("before", 0)
    shard.put_pending("p", 1, producer=1)
    shard.put_pending("p", 2, producer=2)
    with monkeypatch.context() as patch:
        patch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 10)
        shard.put_pending("p", 3, producer=3)
    for producer in ended:
        shard.end(producer=producer)
    shard.rounds.run()
    shard.rounds.run()

    assert shard.partition.log_start_offset == 1


async def test_log_with_only_transactional_records_is_bounded(directory, shard, monkeypatch):
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 2_000)
    for number in range(300):
        shard.put_pending("a", number, producer=number % 5)
        shard.end(producer=number % 5, is_commit=number % 2 == 0)
        shard.rounds.run()
        shard.rounds.run()
    partition = shard.partition
    assert partition.high_watermark - partition.log_start_offset < 60
    again = await reloaded(directory)
    assert again.machine.head == shard.machine.head == {"a": 298}


async def test_rewrite_keeps_the_epoch_of_an_open_transaction(shard, monkeypatch):
    shard.put_pending("p", 1, epoch=6)
    shard.rounds.run()
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 10)
    shard.put("p", 0)
    shard.rounds.run()
    assert shard.machine.pending_committed == {1: {"p": 1}}
    (open_transaction,) = shard.partition.open_transactions()
    assert (open_transaction.producer_epoch, open_transaction.txn_start_offset) == (6, 0)
    assert batches_of(shard.partition) == [(1, False, 1), (None, False, 1), (None, False, 1), (1, False, 1)]
