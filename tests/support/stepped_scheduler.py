"""A real `CommitScheduler` whose loop, timers and I/O thread advance only when a test steps them."""

from collections import deque
from functools import partial

from exactlog.core.model.metrics import Registry
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.settings import FlushMode

STEPS_TO_REST_MAX = 1_000


class SteppedScheduler:
    """Runs the group commits of a `DataDirectory`. Create it before the partitions.

    `turns`, `timers` and `thread` are the queues of loop callbacks, timer callbacks and I/O thread tasks.
    """

    def __init__(self, disk):
        self.turns, self.timers, self.thread = deque(), deque(), deque()
        flush_mode = disk.settings["flush_mode"]
        self.scheduler = CommitScheduler(
            disk.engine,
            flush_mode=flush_mode,
            publishes_in_round=flush_mode is FlushMode.COMMIT and not disk.settings.get("is_journaled"),
            loop=self,
            clock=disk.clock,
            metrics=Registry(),
            on_sync_failed=_never,
        )
        self.scheduler._writer._thread = self
        disk.store._mark_dirty = self.scheduler.mark_dirty

    def run(self, *queues):
        """Run steps from the first non-empty queue until all are empty."""
        for _ in range(STEPS_TO_REST_MAX):
            if not any(queues):
                return
            next(filter(None, queues)).popleft()()
        raise AssertionError("the rounds do not come to rest")

    def run_rounds(self):
        """Run everything except timers."""
        self.run(self.turns, self.thread)

    def run_all(self):
        """Run everything, including timers."""
        self.run(self.turns, self.thread, self.timers)

    # --- the loop and thread interface that the scheduler uses ----------------------------------------------------

    def time(self):
        return 0.0

    def call_soon(self, callback, *arguments):
        self.turns.append(partial(callback, *arguments))

    call_soon_threadsafe = call_soon

    def call_later(self, _delay_s, callback, *arguments):
        self.timers.append(partial(callback, *arguments))

    def submit(self, work):
        self.thread.append(work)


def _never(reason):
    raise AssertionError(reason)
