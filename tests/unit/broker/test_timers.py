"""Timers fire once and in order, by the broker's clock."""

import asyncio
import weakref

import pytest

from exactlog.broker.timers import Timers
from tests.support.partitions import ManualClock


@pytest.fixture
def clock():
    return ManualClock()


class Gone(list):
    def note(self, key):
        return lambda: self.append(key)


async def test_timers_fire_in_deadline_order(clock):
    timers, gone = Timers(asyncio.get_running_loop(), clock), Gone()
    for key, delay_ms in (("late", 30), ("early", 10), ("middle", 20)):
        timers.set(key, delay_ms, gone.note(key))

    clock.time_ms += 20
    timers.fire_due()
    assert gone == ["early", "middle"]

    clock.time_ms += 10
    timers.fire_due()
    assert gone == ["early", "middle", "late"]


async def test_setting_a_key_again_replaces_its_timer(clock):
    timers, gone = Timers(asyncio.get_running_loop(), clock), Gone()
    timers.set("key", 10, gone.note("first"))
    timers.set("key", 50, gone.note("second"))

    clock.time_ms += 10
    timers.fire_due()
    assert gone == []

    clock.time_ms += 40
    timers.fire_due()
    timers.fire_due()
    assert gone == ["second"]


async def test_cancelled_timer_does_not_fire(clock):
    timers, gone = Timers(asyncio.get_running_loop(), clock), Gone()
    timers.set("key", 10, gone.note("key"))
    timers.cancel("key")
    timers.cancel("one that never was")

    clock.time_ms += 10
    timers.fire_due()
    assert gone == []


async def test_timer_can_reschedule_itself(clock):
    timers, gone = Timers(asyncio.get_running_loop(), clock), Gone()

    def again():
        gone.append(clock.time_ms)
        timers.set("key", 10, again)

    timers.set("key", 10, again)
    for _ in range(3):
        clock.time_ms += 10
        timers.fire_due()
    assert len(gone) == 3


async def test_repeatedly_reset_key_does_not_grow_the_heap(clock):
    timers = Timers(asyncio.get_running_loop(), clock)
    for _ in range(10_000):
        timers.set("key", 1_000, lambda: None)
    assert len(timers._heap) < 200


async def test_event_loop_fires_timers_when_they_are_due():
    class LoopClock:
        def now_ms(self):
            raise AssertionError("timers run on monotonic time")

        def monotonic_ms(self):
            return int(asyncio.get_running_loop().time() * 1000)

    timers = Timers(asyncio.get_running_loop(), LoopClock())
    gone = asyncio.Event()
    timers.set("far", 60_000, lambda: None)
    timers.set("near", 5, gone.set)
    await asyncio.wait_for(gone.wait(), 10)
    timers.stop()


async def test_no_timer_fires_after_stop(clock):
    timers, gone = Timers(asyncio.get_running_loop(), clock), Gone()
    timers.set("key", 10, gone.note("key"))
    timers.stop()
    clock.time_ms += 10
    timers.fire_due()
    timers.set("key", 0, gone.note("later"))
    timers.fire_due()
    assert gone == []


async def test_failing_timer_does_not_stop_the_others(clock, caplog):
    timers, gone = Timers(asyncio.get_running_loop(), clock), Gone()

    def fail():
        raise AssertionError("on purpose")

    timers.set("bad", 10, fail)
    timers.set("good", 20, gone.note("good"))
    clock.time_ms += 20
    timers.fire_due()
    assert gone == ["good"]
    assert "bad" in caplog.text


async def test_cancelled_timer_releases_its_key_immediately():
    timers, key = Timers(asyncio.get_running_loop(), ManualClock()), asyncio.Event()
    reference = weakref.ref(key)
    timers.set(key, 60_000, key.set)

    timers.cancel(key)
    del key

    assert reference() is None
    timers.stop()
