"""The watchdog ends each wait exactly as `asyncio.timeout` would. The tests use a loop with a manual clock."""

import asyncio
from contextlib import asynccontextmanager, closing

from hypothesis import example, given
from hypothesis import strategies as st

from exactlog.journal.log.watchdog import Watchdog

LIMIT_S = 10
SECONDS = st.integers(0, 2 * LIMIT_S)


class MovedLoop(asyncio.SelectorEventLoop):
    def __init__(self):
        super().__init__()
        self.now_s = 0
        self.timers = []

    def time(self):
        return self.now_s

    def call_at(self, *arguments, **options):
        self.timers.append(super().call_at(*arguments, **options))
        return self.timers[-1]

    async def advance(self, seconds):
        self.now_s += seconds
        for _ in range(5):  # lets a timer fire, cancel its task, and the task finish
            await asyncio.sleep(0)


def run(work):
    with asyncio.Runner(loop_factory=MovedLoop) as runner:
        return runner.run(work(runner.get_loop()))


async def ending_of(loop, limit, *, pause_s, wait_s, is_cancelled):
    """Run one wait in a task and return how it ended. With `is_cancelled`, the task is cancelled after `wait_s`."""
    arrived = asyncio.Event()

    async def wait():
        async with limit():
            await arrived.wait()

    await loop.advance(pause_s)
    task = asyncio.create_task(wait())
    await loop.advance(0)
    if is_cancelled:
        loop.call_later(wait_s, task.cancel)
    for seconds in [wait_s] if is_cancelled else [1] * wait_s:
        await loop.advance(seconds)
    arrived.set()
    (ending,) = await asyncio.gather(task, return_exceptions=True)
    return type(ending), task.cancelling()


@given(st.lists(st.tuples(SECONDS, SECONDS, st.booleans()), max_size=8))
@example([(0, 9, False), (0, 9, False), (20, 9, False), (0, 10, False), (0, 10, True), (0, 0, False)])
def test_watchdog_ends_waits_like_asyncio_timeout(waits):
    async def endings(loop, limit):
        return [await ending_of(loop, limit, pause_s=a, wait_s=b, is_cancelled=c) for a, b, c in waits]

    async def watched(loop):
        watchdog = Watchdog(1000 * LIMIT_S)

        @asynccontextmanager
        async def limit():
            with watchdog:
                yield

        return await endings(loop, limit)

    assert run(watched) == run(lambda loop: endings(loop, lambda: asyncio.timeout(LIMIT_S)))


def test_watchdog_uses_one_timer_for_many_waits_and_cancels_it():
    async def wait_often(loop):
        with closing(Watchdog(1000 * LIMIT_S)) as watchdog:
            for _ in range(1_000):
                with watchdog:
                    await asyncio.sleep(0)
        return [timer.cancelled() for timer in loop.timers]

    assert run(wait_often) == [True]


def test_watchdog_does_not_cancel_task_between_waits():
    async def dwell(loop):
        with Watchdog(1000 * LIMIT_S):
            pass
        await loop.advance(2 * LIMIT_S)
        return asyncio.current_task().cancelling()

    assert run(dwell) == 0
