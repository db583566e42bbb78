"""A coordinator's decision is acknowledged only after it is committed."""

import asyncio

import pytest

from exactlog.broker.coordinator import log_rewrite, shard_runner
from exactlog.broker.coordinator.loading import load_shard
from exactlog.broker.coordinator.pending_records import KeepAllBuffer, KeepLatestBuffer
from exactlog.core.model.decisions import Decision, PendingResponse
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import EncodeError
from exactlog.core.model.limits import COORDINATOR_LOG_BYTES_MAX
from exactlog.core.record.batch_format import iter_headers
from exactlog.storage.engines.port import WriteFailed
from tests.support.partitions import DataDirectory
from tests.support.shard_runtime import Numbers, Outcome, Put, Shard, Waiter


@pytest.fixture
def directory():
    with DataDirectory() as directory:
        yield directory


@pytest.fixture(params=[KeepAllBuffer, KeepLatestBuffer])
async def shard(request, directory):
    return await Shard(directory, directory.make(), buffer=request.param()).load()


async def test_response_is_sent_when_its_records_are_committed(shard):
    waiter = shard.put("a", 1)
    taken = shard.rounds.take()
    assert waiter.told == []
    assert shard.machine.committed == {}

    shard.rounds.finish(taken)
    assert waiter.told == [1]
    assert shard.machine.committed == {"a": 1}


async def test_response_without_records_waits_for_earlier_decisions(shard):
    put, get = shard.put("a", 1), shard.get("a")
    assert get.told == []
    shard.rounds.run()
    assert (put.told, get.told) == ([1], [1])
    assert shard.get("a").told == [1], "with nothing pending, the response is immediate"


@pytest.mark.parametrize(("forming", "written"), [(KeepAllBuffer, 50), (KeepLatestBuffer, 1)])
async def test_decisions_during_a_round_form_one_batch_of_the_next(directory, forming, written):
    shard = await Shard(directory, directory.make(), buffer=forming()).load()
    first = shard.put("a", 1)
    taken = shard.rounds.take()
    later = [shard.put("b", number) for number in range(50)]
    shard.rounds.finish(taken)
    assert first.told == [1]
    assert [waiter.told for waiter in later] == [[]] * 50

    assert shard.rounds.run() == 1
    assert [waiter.told for waiter in later] == [[number] for number in range(50)]
    end_offset = shard.partition.high_watermark
    batches = shard.partition.committed.read(0, end_offset=end_offset, bytes_max=1 << 20, at_least_one_batch=True)
    assert [header.record_count for _, header in iter_headers(batches)] == [1, written]
    assert shard.machine.committed == {"a": 1, "b": 49}


async def test_write_error_rolls_back_and_fails_all_waiters(shard):
    shard.put("a", 1)
    shard.rounds.run()
    lost, asked, parked = shard.put("a", 2), shard.get("a"), shard.park("p")
    taken = shard.rounds.take()
    later = shard.put("a", 3)

    shard.rounds.finish(taken, [WriteFailed("no space left", 0)])
    assert lost.told == asked.told == later.told == [ErrorCode.NOT_COORDINATOR]
    assert parked.told == [-1]
    assert shard.machine.head == shard.machine.committed == {"a": 1}

    again = shard.put("a", 4)
    shard.rounds.run()
    assert again.told == [4]
    assert shard.machine.committed == {"a": 4}


async def test_offline_partition_makes_the_shard_unusable(shard):
    waiter = shard.put("a", 1)
    shard.partition.fail("on purpose")
    shard.rounds.take()
    assert waiter.told == [ErrorCode.NOT_COORDINATOR]
    assert not shard.runner.is_usable


async def test_timer_triggers_a_decision(shard):
    waiter = shard.park("p", delay_ms=100)
    shard.clock.time_ms += 100
    shard.timers.fire_due()
    assert waiter.told == []
    shard.rounds.run()
    assert waiter.told == [0]
    assert shard.machine.committed == {"p": 0}


async def test_cancelled_timer_does_not_fire(shard):
    shard.park("p", delay_ms=100)
    shard.runner.decide(lambda machine, _: machine.unpark("p"))
    shard.clock.time_ms += 100
    shard.timers.fire_due()
    assert shard.machine.head == {}


async def test_buffered_records_can_be_appended_before_resigning(shard, directory):
    waiter = shard.put("a", 1)
    shard.runner.append_decided()
    shard.runner.resign()
    assert waiter.told == [ErrorCode.NOT_COORDINATOR]

    shard.rounds.run()
    again = await Shard(directory, shard.partition).load()

    assert again.machine.committed == {"a": 1}


async def test_resign_fails_all_waiters_and_stops_deciding(shard):
    put, parked = shard.put("a", 1), shard.park("p")
    taken = shard.rounds.take()
    shard.runner.resign()
    assert put.told == parked.told == [ErrorCode.NOT_COORDINATOR]
    assert not shard.runner.is_usable

    shard.rounds.finish(taken)
    shard.clock.time_ms += 1_000
    shard.timers.fire_due()
    assert put.told == parked.told == [ErrorCode.NOT_COORDINATOR], "each waiter is notified once"


async def test_state_machine_error_stops_the_shard_and_fails_all_waiters(shard):
    parked = shard.park("p")

    def break_down(machine, now_ms):
        raise AssertionError("on purpose")

    shard.runner.decide(break_down)
    assert parked.told == [ErrorCode.NOT_COORDINATOR]
    assert not shard.runner.is_usable


@pytest.mark.parametrize("is_parked", [False, True])
async def test_state_machine_error_fails_the_requester_once(shard, is_parked):
    def break_down(machine, waiter):
        if is_parked:
            machine.park("p", waiter, 100)
        raise AssertionError("on purpose")

    assert shard.ask(break_down).told == [ErrorCode.NOT_COORDINATOR]


async def test_replay_error_stops_the_shard_and_leaves_no_waiter(shard):
    bystander = Waiter()

    def put(machine, waiter):
        responses = (PendingResponse(waiter, Outcome(1)), PendingResponse(bystander, Outcome(1)))
        return Decision(records=(Put("a", 1),), responses=responses)

    def reject(record, producer_id=None):
        raise AssertionError("on purpose")

    shard.machine.replay = reject
    assert shard.ask(put).told == bystander.told == [ErrorCode.NOT_COORDINATOR]
    assert not shard.runner.is_usable


async def test_request_to_a_resigned_shard_fails(shard):
    shard.put("a", 1)
    shard.runner.resign()
    put, parked, read = shard.put("b", 1), shard.park("p"), []
    shard.runner.when_committed(read.append)
    assert put.told == parked.told == read == [ErrorCode.NOT_COORDINATOR]
    shard.clock.time_ms += 1_000
    shard.timers.fire_due()
    assert parked.told == [ErrorCode.NOT_COORDINATOR], "no timer was set"


async def test_reset_error_stops_only_the_shard_and_fails_its_waiters(shard):
    def reject(*, now_ms):
        raise AssertionError("on purpose")

    shard.machine.reset = reject
    lost, parked = shard.put("a", 1), shard.park("p")
    told = []
    taken = shard.rounds.take()
    shard.partition.when_committed(told.append)
    shard.rounds.finish(taken, [WriteFailed("no space left", 0)])
    assert lost.told == parked.told == [ErrorCode.NOT_COORDINATOR]
    assert told == [ErrorCode.KAFKA_STORAGE_ERROR]
    assert shard.partition.failure is None


async def test_load_includes_in_flight_writes_of_a_resigned_runner(shard):
    put = shard.put("a", 1)
    taken = shard.rounds.take()
    shard.runner.resign()
    assert put.told == [ErrorCode.NOT_COORDINATOR], "the outcome was still unknown"

    machine = Numbers()
    loading = asyncio.ensure_future(load_shard(shard.partition, machine, is_wanted=lambda: True))
    for _ in range(10):
        await asyncio.sleep(0)
    assert not loading.done()
    shard.rounds.finish(taken)
    await loading
    assert machine.head == machine.committed == {"a": 1}


async def test_load_restores_committed_records(directory, shard):
    for name, number in (("a", 1), ("b", 2), ("a", 3), ("b", None)):
        shard.put(name, number)
        shard.rounds.run()
    shard.put("c", 4)  # lost in the crash, and never acknowledged

    directory.restart()
    again = await Shard(directory, directory.open()).load()
    assert again.machine.head == again.machine.committed == {"a": 3}


async def test_log_is_bounded_by_rewriting_live_records(directory, shard, monkeypatch):
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 2_000)
    for number in range(500):
        waiter = shard.put(f"name-{number % 7}", number)
        shard.rounds.run()
        shard.rounds.run()  # the log start moves in a round of its own
        assert waiter.told == [number]

    partition = shard.partition
    assert partition.high_watermark - partition.log_start_offset < 60
    directory.restart()
    again = await Shard(directory, directory.open()).load()
    assert again.machine.head == shard.machine.head
    assert len(again.machine.head) == 7


@pytest.mark.parametrize("fails", [False, True])
async def test_rewrite_takes_one_step_in_each_round_and_keeps_concurrent_changes(directory, shard, monkeypatch, fails):
    expected = {f"name-{number}": number for number in range(40)}
    for name, number in expected.items():
        shard.put(name, number)
    shard.rounds.run()
    partition = shard.partition
    monkeypatch.setattr(log_rewrite, "STEP_RECORDS_MAX", 5)
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 100)

    for number in range(7):
        before = partition.high_watermark
        shard.put(f"name-{39 - number}", None)
        shard.put(f"name-{5 * number}", -1)
        shard.rounds.run()
        assert partition.high_watermark - before <= 2 + 5
        assert partition.log_start_offset == 0
        expected[f"name-{5 * number}"] = -1
        del expected[f"name-{39 - number}"]
        if fails and number == 3:
            shard.rounds.finish(shard.rounds.take(), [WriteFailed("no space left", 0)])
            break
    shard.rounds.run()
    shard.rounds.run()

    assert partition.log_start_offset == (0 if fails else 42)
    directory.restart()
    assert (await Shard(directory, directory.open()).load()).machine.committed == expected


async def test_log_start_moves_only_after_the_trim_delay(directory, monkeypatch):
    shard = await Shard(directory, directory.make(), trim_delay_ms=10_000).load()
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 1)
    shard.put("a", 1)
    shard.rounds.run()

    starts = []
    for elapsed_ms in (9_999, 1):
        shard.clock.time_ms += elapsed_ms
        shard.timers.fire_due()
        shard.rounds.run()
        starts.append(shard.partition.log_start_offset)

    assert starts == [0, 1]


def put_large(shard, numbers, *, names):
    """Write records of about 1 KB, ten in each round, and return the last value of each name."""
    values = {}
    for number in numbers:
        name = f"exactlog.rewrite-{number % names}".ljust(1_000)
        values[name] = number
        shard.put(name, number)
        if number % 10 == 9:
            shard.rounds.run()
    return values


@pytest.mark.parametrize(("step_records", "search_offsets"), [(1_000, 4_000), (5, 3)])
async def test_load_begins_at_the_newest_rewrite_while_the_log_start_has_not_moved(
    directory, monkeypatch, step_records, search_offsets
):
    monkeypatch.setattr(log_rewrite, "STEP_RECORDS_MAX", step_records)
    monkeypatch.setattr("exactlog.broker.coordinator.loading._SEARCH_OFFSETS", search_offsets)
    shard = await Shard(directory, directory.make(), trim_delay_ms=10_000).load()
    shard.put("written once", 1)
    expected = {"written once": 1} | put_large(shard, range(900), names=9)
    machine = type(shard.machine)()

    loaded = await load_shard(shard.partition, machine, is_wanted=lambda: True)

    assert shard.partition.log_start_offset == 0
    assert loaded.size_bytes < COORDINATOR_LOG_BYTES_MAX
    assert machine.committed == expected


async def test_large_live_state_is_rewritten_neither_after_a_restart_nor_at_the_usual_size(directory, shard):
    put_large(shard, range(300), names=300)
    directory.restart()
    again = await Shard(directory, directory.open()).load()
    before = again.partition.high_watermark

    put_large(again, range(600), names=300)
    assert again.partition.high_watermark - before == 600

    put_large(again, range(200), names=300)
    assert again.partition.high_watermark - before == 800 + 300


async def test_busy_shard_pauses_between_rewrites_unless_its_log_is_long(shard):
    def rewritten_during(count):
        before = shard.partition.high_watermark
        put_large(shard, range(count), names=40)
        return shard.partition.high_watermark - before - count

    assert rewritten_during(1_000) == 40
    shard.clock.time_ms += 2_000
    assert rewritten_during(1_000) == 40
    assert rewritten_during(8_000) == 40


async def test_failed_rewrite_changes_nothing(directory, shard, monkeypatch):
    for number in range(20):
        shard.put(f"name-{number}", number)
        shard.rounds.run()
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 100)
    waiter = shard.put("one", 1)
    shard.rounds.finish(shard.rounds.take(), [WriteFailed("no space left", 0)])
    assert waiter.told == [ErrorCode.NOT_COORDINATOR]
    assert shard.partition.log_start_offset == 0

    waiter = shard.put("one", 2)
    shard.rounds.run()
    shard.rounds.run()
    assert waiter.told == [2]
    directory.restart()
    again = await Shard(directory, directory.open()).load()
    assert again.machine.head == {f"name-{number}": number for number in range(20)} | {"one": 2}


async def test_failed_log_start_move_does_not_fail_later_waiters(directory, shard, monkeypatch):
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 1)
    shard.put("a", 1)
    shard.rounds.run()
    moving = shard.rounds.take()
    waiter = shard.put("a", 2)

    shard.rounds.finish(moving, [WriteFailed("no space left", 0)])
    assert (waiter.told, shard.partition.log_start_offset) == ([], 0)

    shard.rounds.run()
    assert waiter.told == [2]
    directory.restart()
    assert (await Shard(directory, directory.open()).load()).machine.committed == {"a": 2}


async def test_unencodable_decision_fails_alone(directory):
    shard = await Shard(directory, directory.make()).load()

    class Unwritable(Put, frozen=True):
        def encode_value(self):
            raise EncodeError("on purpose")

    def put(machine, waiter):
        return Decision(records=(Put("a", 9), Unwritable("b", 1)), responses=(PendingResponse(waiter, Outcome(1)),))

    shard.put("a", 1)
    rejected, later = shard.ask(put), shard.put("c", 2)
    assert rejected.told == [ErrorCode.UNKNOWN_SERVER_ERROR]
    shard.rounds.run()
    assert later.told == [2]
    assert shard.machine.head == shard.machine.committed == {"a": 1, "c": 2}


class Deaf(Waiter):
    """A waiter that raises when it is notified."""

    def respond(self, outcome):
        super().respond(outcome)
        raise AssertionError("on purpose")

    def fail(self, error_code):
        super().fail(error_code)
        raise AssertionError("on purpose")


def tell_all(waiters, *, at_once):
    """Build a decision that answers each waiter."""
    responses = tuple(PendingResponse(waiter, Outcome(number)) for number, waiter in enumerate(waiters))
    return Decision(immediate_responses=responses) if at_once else Decision(responses=responses)


@pytest.mark.parametrize("at_once", [True, False], ids=["at once", "once it is committed"])
@pytest.mark.parametrize("place_of_deaf", range(3))
async def test_all_waiters_are_answered_even_if_one_raises(shard, at_once, place_of_deaf):
    waiters = [Deaf() if place == place_of_deaf else Waiter() for place in range(3)]
    before = shard.put("a", 1)

    shard.runner.decide(lambda machine, _: tell_all(waiters, at_once=at_once))
    shard.rounds.run()

    assert [waiter.told for waiter in waiters] == [[0], [1], [2]]
    assert before.told == [1]
    assert shard.runner.is_usable


async def test_error_of_the_requester_is_raised_after_the_others_are_answered(shard):
    waiters = [Waiter(), Deaf(), Waiter()]

    with pytest.raises(AssertionError, match="on purpose"):
        shard.runner.decide(lambda machine, _: tell_all(waiters, at_once=True), request_waiter=waiters[1])

    assert [waiter.told for waiter in waiters] == [[0], [1], [2]]
    assert shard.runner.is_usable


@pytest.mark.parametrize("end", ["a round fails", "it resigns"])
async def test_all_waiters_are_failed_even_if_one_raises(shard, end):
    waiters = [Waiter(), Deaf(), Waiter()]
    shard.put("a", 1)
    shard.runner.decide(lambda machine, _: tell_all(waiters, at_once=False))
    shard.runner.when_committed(waiters[1].fail)
    last = []
    shard.runner.when_committed(last.append)

    if end == "it resigns":
        shard.runner.resign()
    else:
        shard.rounds.finish(shard.rounds.take(), [WriteFailed("no space left", 0)])

    assert [waiter.told[0] for waiter in waiters] == [ErrorCode.NOT_COORDINATOR] * 3
    assert last == [ErrorCode.NOT_COORDINATOR]
