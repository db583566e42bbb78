"""The poll limit of a share group, against simulated workers with a lock of 30 seconds and polls of up to 500 jobs."""

import heapq
import random
from collections import deque
from uuid import UUID

import pytest

from exactlog.core.group.share.held_polls import HeldPolls
from exactlog.core.group.share.poll_limit import PollLimit
from exactlog.core.group.share.runs import RecordLock, SharePartition

LOCK_MS = 30_000
PARTITION = SharePartition("workers", UUID(int=1), 0)


class Worker:
    """Holds `depth` polls, and works on the oldest. franz-go holds two."""

    def __init__(self, limit, depth):
        self.limit, self.depth, self.polls, self.queue = limit, depth, HeldPolls(), deque()

    def fetch(self, now_ms):
        while len(self.queue) < self.depth:
            count, lock = self.limit.clip(500), RecordLock(PARTITION, "member", 5)
            poll = self.limit.begin(count, is_full=True)
            lock_ms = self.polls.add(poll, self.limit, [lock], lock_ms=LOCK_MS, now_ms=now_ms)
            self.queue.append((count, lock, now_ms + lock_ms))
        return self.queue[0][0]

    def finish(self, now_ms):
        count, _, expiry_ms = self.queue.popleft()
        if now_ms >= expiry_ms:
            self.limit.on_expired(count)
        else:
            remaining, renewal = [lock for _, lock, _ in self.queue], RecordLock(PARTITION, "member", 5)
            self.polls.on_acknowledged(renewal, remaining, released=0, lock_ms=LOCK_MS, now_ms=now_ms)
        return count, now_ms < expiry_ms


def simulate(duration_ms, *, workers, depth, polls):
    """Return the size of each poll after one of eight jobs has expired, and whether its lock has held."""
    limit = PollLimit()
    limit.on_expired(8)
    group = [Worker(limit, depth) for _ in range(workers)]
    ends = sorted((duration_ms(worker.fetch(0)), index) for index, worker in enumerate(group))
    finished = []
    while len(finished) < polls * workers:
        now_ms, index = heapq.heappop(ends)
        finished.append(group[index].finish(now_ms))
        heapq.heappush(ends, (now_ms + duration_ms(group[index].fetch(now_ms)), index))
    return finished


@pytest.mark.parametrize("workers", [1, 8])
@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize("held_s", [(1, 1), (9, 9), (10, 14), (15, 15), (18, 24), (28, 28)], ids=str)
def test_polls_with_a_fixed_cost_return_to_their_size(workers, depth, held_s):
    draw = random.Random(1)

    polls = simulate(lambda _: round(draw.uniform(*held_s) * 1000 / depth), workers=workers, depth=depth, polls=40)

    assert polls[-workers:] == [(500, True)] * workers
    assert all(has_held for _, has_held in polls)


@pytest.mark.parametrize("workers", [1, 8, 40])
@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize("held_s", [(0.1, 0.3), (1, 1), (4, 8), (11, 19), (16, 16), (20, 29)], ids=str)
def test_trials_make_no_slow_job_run_again(workers, depth, held_s):
    draw = random.Random(1)

    def duration_ms(count):
        return round(sum(draw.uniform(*held_s) for _ in range(count)) * 1000 / depth)

    assert all(has_held for _, has_held in simulate(duration_ms, workers=workers, depth=depth, polls=100))
