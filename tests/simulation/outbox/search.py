"""Runs the outbox's seeds, one after another."""

import logging
import os
import tempfile
import traceback
from collections import Counter
from contextlib import nullcontext
from pathlib import Path

from demo.environment import isolate
from tests.peers.postgresql import PostgreSQL
from tests.simulation.outbox.workload import Seed
from tests.simulation.search import MEMORY_FOLDER, chosen_seeds


def search(options):
    """Run the seeds that the command line asks for, and return whether all have passed."""
    isolate(os.environ)
    logging.disable()
    counts, has_passed = Counter(), True
    with PostgreSQL() if options.postgresql else nullcontext() as server:
        for number in chosen_seeds(options):
            with tempfile.TemporaryDirectory(dir=MEMORY_FOLDER) as folder:
                seed, failure = Seed(number, Path(folder), server), ""
                try:
                    seed.run()
                except Exception:  # noqa: BLE001  it fails the seed
                    failure, has_passed = traceback.format_exc(), False
                if failure or options.steps:
                    print(seed.log_file.read_text())
            counts += seed.counts + Counter(seeds=1)
            if failure:
                print(f"{failure}FAILED: make simulate ARGS='outbox --seed {number}{' --postgresql' * bool(server)}'")
                if not options.keep_going:
                    break
    print(", ".join(f"{count} {name}" for name, count in counts.most_common()))
    return has_passed
