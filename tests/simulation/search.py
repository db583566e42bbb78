"""Runs a workload for one seed after another, and reports the failures."""

import asyncio
import gc
import itertools
import logging
import random
import time
import traceback
import zlib
from collections import Counter, defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.simulation.broker import SimulatedBroker
from tests.simulation.sizes import JOURNAL, use_sizes
from tests.simulation.virtual_time import VirtualLoop, real_monotonic
from tests.simulation.world import HANG_S, World

MEMORY_FOLDER = "/dev/shm" if Path("/dev/shm").is_dir() else None
_REPORTS_PER_KIND = 3


def search(workload, options):
    """Run the seeds that the command line asks for, and return whether all have passed."""
    # This imports the modules of the sizes. Inside the first seed, an import could use up some of its random numbers.
    use_sizes(None, JOURNAL)
    if not options.real_time:
        # A collection closes abandoned generators, at a moment that would depend on the earlier seeds.
        gc.freeze()
        gc.disable()
    failed = defaultdict(list)
    counts = Counter()
    for seed in chosen_seeds(options):
        world = run_seed(workload, seed, is_real_time=options.real_time, store_url=options.store)
        counts.update(world.counts, seeds=1)
        if options.steps or (world.failures and options.seeds == 1):
            _print_steps(world)
        if options.digests:
            print(f"digest of seed {seed}: {zlib.crc32(repr([step[:2] for step in world.steps]).encode()):08x}")
        for kind, detail in world.failures.items():
            failed[kind].append(seed)
            if len(failed[kind]) <= _REPORTS_PER_KIND:
                print(f"seed {seed}: {kind}: {detail}", flush=True)
        if failed and not options.keep_going:
            break
        gc.collect()
    print(", ".join(f"{count} {name}" for name, count in counts.most_common()))
    print(f"{counts['seeds']} seeds from {options.seed}, in {time.process_time():.0f} processor-seconds")
    mode = " --real-time" if options.real_time else ""
    for kind, seeds in failed.items():
        print(f"FAILED in {len(seeds)} seeds: {kind}: make simulate ARGS='{options.workload}{mode} --seed {seeds[0]}'")
    return not failed


def chosen_seeds(options, is_wanted=lambda _: True):
    seeds = filter(is_wanted, itertools.count(options.seed))
    if options.seeds is not None:
        return itertools.islice(seeds, options.seeds)
    end = real_monotonic() + 60 * options.minutes
    return itertools.takewhile(lambda _: real_monotonic() < end, seeds)


def _print_steps(world):
    for at, name, details in world.steps:
        print(f"{at:9.4f} [{name}]", *details)


def run_seed(workload, seed, *, is_real_time, store_url):
    """Run one seed, and return its `World`."""
    random.seed(seed)  # for the libraries' own jitter and ids
    with (
        TemporaryDirectory(dir=MEMORY_FOLDER) as folder,
        asyncio.Runner(loop_factory=None if is_real_time else VirtualLoop) as runner,
    ):
        world = World(seed, folder, is_real_time=is_real_time, store_url=store_url)
        logging.root.handlers = [_LogSteps(world)]
        runner.run(_beside_broker(workload, world))
        logging.root.handlers = [logging.NullHandler()]  # the killed broker's tasks end after this
    return world


async def _beside_broker(workload, world):
    world.broker = SimulatedBroker(world)
    await world.broker.start()
    try:
        async with asyncio.timeout(10 * HANG_S):
            await workload.run(world)
    except Exception as error:  # noqa: BLE001  it fails the seed
        world.check(False, f"the workload raised {type(error).__name__}", traceback.format_exc())
    finally:
        world.broker.kill()


class _LogSteps(logging.Handler):
    """Records warnings as steps. A logged error fails the seed, because no disturbance calls for an operator."""

    def __init__(self, world):
        super().__init__()
        self._world = world

    def emit(self, record):
        text = self.format(record)
        self._world.step(record.levelname, text)
        is_expected = any(expected in text for expected in self._world.expected_errors)
        self._world.check(record.levelno < logging.ERROR or is_expected, f"{record.name} logged an error", text)
