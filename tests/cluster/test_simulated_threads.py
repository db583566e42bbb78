"""Simulated threads share one real thread, but not its asyncio state."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from tests.cluster.simulation.event_loop import Loop
from tests.cluster.simulation.scheduler import Process, Scheduler


def test_tasks_of_two_loops_can_block_at_the_same_time():
    kept_their_task = []

    def simulate():
        async def block():
            before = asyncio.current_task()
            scheduler.sleep(1)
            kept_their_task.append(asyncio.current_task() is before)
            scheduler.wait()  # until the simulation ends

        with closing(Scheduler(random.Random(0))) as scheduler:
            for node_id in (1, 2):
                scheduler.spawn(Process(node_id), lambda: Loop(scheduler).call(block))
            scheduler.run_for(2)

        with closing(asyncio.new_event_loop()) as loop:
            loop.call_later(30, loop.stop)  # A task that was left as the current one would block this one forever.
            return loop.run_until_complete(asyncio.sleep(0, "ran"))

    with ThreadPoolExecutor(1) as own_thread:  # so that a failure cannot affect later tests
        assert own_thread.submit(simulate).result() == "ran"
    assert kept_their_task == [True, True]
