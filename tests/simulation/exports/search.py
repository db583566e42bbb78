"""Runs one seed of exports after another, and reports the failures."""

import gc
import logging
import time
import traceback
from collections import Counter
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from exactlog.testing import Broker, Security
from tests.contract.positions.logs import ChangingLog
from tests.security.support import QUICK, USERS
from tests.simulation.exports.backlogs import Backlogs
from tests.simulation.exports.steps import install_steps
from tests.simulation.exports.workload import Scenario
from tests.simulation.search import MEMORY_FOLDER, chosen_seeds
from tests.simulation.sizes import PIPELINE, drawn_sizes

_QUICK = QUICK | {"in.memory": False, "flush.mode": "none"}
_SECURITY = Security(USERS, protocol="SASL_PLAINTEXT", acls=True)


class _LogEvents(logging.Handler):
    """Records warnings as events, because a following export only logs the failures that it outlasts."""

    def __init__(self, events):
        super().__init__()
        self._events = events

    def emit(self, record):
        self._events.append(("warning", record.getMessage()))


def run_seed(seed, note=print):
    """Run one seed, and raise an error if it fails."""
    run_backlogs(seed, note)
    run_faults(seed, note)


def run_backlogs(seed, note=print):
    with (
        drawn_sizes(seed, PIPELINE),
        TemporaryDirectory(dir=MEMORY_FOLDER) as folder,
        Broker(config=_QUICK, security=_SECURITY) as broker,
    ):
        Backlogs(seed, broker, Path(folder), note).run()


def run_faults(seed, note=print):
    with (
        drawn_sizes(seed, PIPELINE),
        TemporaryDirectory(dir=MEMORY_FOLDER) as folder,
        closing(ChangingLog(Path(folder))) as log,
        pytest.MonkeyPatch.context() as patch,
    ):
        install_steps(patch)
        Scenario(seed, log, note).run()


def search(options):
    """Run the seeds that the command line asks for, and return whether all have passed."""
    gc.freeze()  # Scanning the imported libraries again and again would slow each seed.
    counts, events, failed = Counter(), [], []
    logging.root.handlers = [_LogEvents(events)]
    for seed in chosen_seeds(options):
        events.clear()
        try:
            run_seed(seed, lambda *event: events.append(event))
        except Exception:  # noqa: BLE001  it fails the seed
            failed.append(seed)
            events.append(("failure", traceback.format_exc(limit=-3)))
        counts.update((kind for kind, *_ in events), seeds=1)
        for event in events if options.steps or seed in failed else ():
            print(f"seed {seed}:", *event, flush=True)
        if failed and not options.keep_going:
            break
    print(", ".join(f"{count} {name}" for name, count in counts.most_common()))
    print(f"{counts['seeds']} seeds from {options.seed}, in {time.process_time():.0f} processor-seconds")
    for seed in failed:
        print(f"FAILED: make simulate ARGS='exports --seed {seed}'")
    return not failed
