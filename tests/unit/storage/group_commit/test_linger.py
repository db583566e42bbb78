"""A round is started when a burst of requests is over: after turns of the loop in which nothing more has come."""

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from exactlog.storage.group_commit.linger import BURST_S_MAX, QUIET_TURNS, Linger


class StepLoop:
    """A loop whose turns and whose time a test makes."""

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
    """A quiet turn that is waited for, and the turn in which it came."""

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


def test_what_one_read_has_brought_waits_for_the_next_turn_alone():
    waiting = Waiting()
    waiting.quiet_turn.begin_read()
    waiting.quiet_turn.has_appended = True
    waiting.quiet_turn.wait()
    waiting.quiet_turn.has_appended = True  # the same read brings more
    waiting.quiet_turn.end_read()

    waiting.turn()

    assert waiting.came == [1]


def test_what_nobody_has_read_waits_for_the_next_turn_alone():
    waiting = Waiting()
    waiting.quiet_turn.wait()

    waiting.turn()

    assert waiting.came == [1]


def test_after_answers_some_turns_go_by_for_what_they_bring_about():
    waiting = Waiting()
    waiting.quiet_turn.wait_after_burst()

    for _ in range(QUIET_TURNS + 1):
        waiting.turn()

    assert waiting.came == [QUIET_TURNS]


def test_somebody_alone_is_not_alone_once_another_one_comes():
    waiting = Waiting()
    waiting.quiet_turn.wait()
    waiting.read(appends=True)

    for _ in range(QUIET_TURNS + 2):
        waiting.turn()

    assert waiting.came == [1 + QUIET_TURNS]


@given(st.lists(st.lists(st.booleans(), max_size=4), max_size=20))
def test_it_comes_when_for_some_turns_no_read_has_brought_anything(turns):
    waiting = Waiting()
    waiting.quiet_turn.wait_after_burst()
    busy = [any(reads) for reads in turns] + [False] * QUIET_TURNS

    for reads in [*turns, *[[]] * QUIET_TURNS]:
        for appends in reads:
            waiting.read(appends=appends)
        waiting.turn()

    expected = next(end for end in range(QUIET_TURNS, len(busy) + 1) if not any(busy[end - QUIET_TURNS : end]))
    assert waiting.came == [expected]


def test_a_burst_without_end_is_waited_for_no_longer_than_so_long():
    waiting = Waiting()
    waiting.quiet_turn.wait()
    for _ in range(10):
        waiting.read(appends=True)
        waiting.loop.now += BURST_S_MAX / 4
        waiting.turn()

    assert waiting.came == [4]


def test_on_a_real_loop_it_comes_though_nothing_is_ever_read():
    async def come():
        came = asyncio.Event()
        Linger(asyncio.get_running_loop(), came.set).wait_after_burst()
        async with asyncio.timeout(20):
            await came.wait()

    asyncio.run(come())
