"""A synced round starts when a burst of requests is over, that is, after several idle loop iterations."""

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from exactlog.storage.group_commit.linger import BURST_S_MAX, QUIET_TURNS, Linger


class StepLoop:
    """A fake event loop whose iterations and clock the test controls."""

    def __init__(self):
        self.now = 0.0
        self._soon = []

    def time(self):
        return self.now

    def call_soon(self, callback):
        self._soon.append(callback)

    def turn(self):
        due, self._soon = self._soon, []
        for callback in due:
            callback()


class Waiting:
    """A `Linger`, and the loop iteration in which it ended."""

    def __init__(self):
        self.loop = StepLoop()
        self.turns = 0
        self.came = []
        self.quiet_turn = Linger(self.loop, lambda: self.came.append(self.turns))

    def read(self, *, appends):
        self.quiet_turn.begin_read()
        self.quiet_turn.has_appended = self.quiet_turn.has_appended or appends
        self.quiet_turn.end_read()

    def turn(self):
        self.turns += 1
        self.loop.turn()


def test_single_read_waits_one_loop_iteration():
    waiting = Waiting()
    waiting.quiet_turn.begin_read()
    waiting.quiet_turn.has_appended = True
    waiting.quiet_turn.wait()
    waiting.quiet_turn.has_appended = True  # the same read appends again
    waiting.quiet_turn.end_read()

    waiting.turn()

    assert waiting.came == [1]


def test_append_without_a_read_waits_one_loop_iteration():
    waiting = Waiting()
    waiting.quiet_turn.wait()

    waiting.turn()

    assert waiting.came == [1]


def test_wait_after_a_round_lasts_several_loop_iterations():
    waiting = Waiting()
    waiting.quiet_turn.wait_after_burst()

    for _ in range(QUIET_TURNS + 1):
        waiting.turn()

    assert waiting.came == [QUIET_TURNS]


def test_second_client_extends_the_wait():
    waiting = Waiting()
    waiting.quiet_turn.wait()
    waiting.read(appends=True)

    for _ in range(QUIET_TURNS + 2):
        waiting.turn()

    assert waiting.came == [1 + QUIET_TURNS]


@given(st.lists(st.lists(st.booleans(), max_size=4), max_size=20))
def test_wait_ends_after_several_idle_iterations(turns):
    waiting = Waiting()
    waiting.quiet_turn.wait_after_burst()
    busy = [any(reads) for reads in turns] + [False] * QUIET_TURNS

    for reads in [*turns, *[[]] * QUIET_TURNS]:
        for appends in reads:
            waiting.read(appends=appends)
        waiting.turn()

    expected = next(end for end in range(QUIET_TURNS, len(busy) + 1) if not any(busy[end - QUIET_TURNS : end]))
    assert waiting.came == [expected]


def test_endless_burst_is_cut_off_at_the_deadline():
    waiting = Waiting()
    waiting.quiet_turn.wait()
    for _ in range(10):
        waiting.read(appends=True)
        waiting.loop.now += BURST_S_MAX / 4
        waiting.turn()

    assert waiting.came == [4]


def test_wait_ends_on_a_real_loop_without_any_read():
    async def come():
        came = asyncio.Event()
        Linger(asyncio.get_running_loop(), came.set).wait_after_burst()
        async with asyncio.timeout(20):
            await came.wait()

    asyncio.run(come())
