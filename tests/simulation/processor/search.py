"""Runs several seeds at a time, each in a process group of its own, and reports the failures."""

import itertools
import json
import logging
import os
import re
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path

from demo.environment import isolate
from tests.peers.postgresql import PostgreSQL
from tests.peers.toolchain import CACHE
from tests.simulation.processor import workload
from tests.simulation.processor.launcher import fork
from tests.simulation.processor.plan import plan_of
from tests.simulation.processor.warm_up import warm_up

_FAILED_LOGS = CACHE / "processor-search"
_MEMORY_FOLDER = "/dev/shm" if Path("/dev/shm").is_dir() else None
_SILENCE_S_MAX = 600
_LOG_FORMAT = "%(asctime)s %(process)d %(levelname)s %(name)s: %(message)s"


def search(options):
    """Run the seeds that the command line asks for, and return whether all have passed."""
    isolate(os.environ)
    warm_up()
    for number in (signal.SIGINT, signal.SIGTERM):  # only now, because the warm-up's command replaces the handlers
        signal.signal(number, signal.default_int_handler)
    plans = _plans(options)
    counts = Counter()
    failed = []
    running = []
    with ExitStack() as stack:
        postgresql = cache(lambda: stack.enter_context(PostgreSQL()))
        while True:
            may_start = len(running) < options.jobs and (options.keep_going or not failed)
            if may_start and (plan := next(plans, None)):
                running.append(_Seed(plan, postgresql() if plan.database.startswith("postgresql") else None))
                stack.callback(running[-1].close)
            elif not running:
                break
            time.sleep(0.2)
            for seed in [each for each in running if each.has_ended()]:
                running.remove(seed)
                if not seed.report(counts, prints_log=options.steps):
                    failed.append(seed.plan.seed)
                seed.close()
    print(", ".join(f"{count} {name}" for name, count in counts.most_common()))
    print(f"{counts['seeds']} seeds from {options.seed}, in {sum(os.times()[:4]):.0f} processor-seconds")
    for seed in failed:
        print(f"FAILED: see {_FAILED_LOGS}/{seed}.log, or run make simulate ARGS='processor --seed {seed}'")
    return not failed


def _plans(options):
    plans = (plan for plan in map(plan_of, itertools.count(options.seed)) if plan.kind in (options.only or [plan.kind]))
    plans = (plan for plan in plans if plan.is_mixed or not options.mixed)
    plans = (plan for plan in plans if plan.takes_lists or not options.lists)
    if options.seeds is not None:
        return itertools.islice(plans, options.seeds)
    end = time.monotonic() + 60 * options.minutes
    return itertools.takewhile(lambda _: time.monotonic() < end, plans)


class _Seed:
    """A running seed. All of its processes write to one log."""

    def __init__(self, plan, postgresql):
        self.plan = plan
        self._began = time.monotonic()
        self._folder = Path(tempfile.mkdtemp(prefix="exactlog-search-", dir=_MEMORY_FOLDER))
        self._log = self._folder / "log"
        self._log.write_text(f"{plan}\n")
        self._counts = self._folder / "counts.json"
        self._pid = fork(self._run, postgresql)

    def has_ended(self):
        """Return whether the seed has ended. It detects a hang of its workers itself, but not one of its broker."""
        is_silent = time.time() - self._log.stat().st_mtime > _SILENCE_S_MAX
        return is_silent or os.waitpid(self._pid, os.WNOHANG)[0] != 0

    def report(self, counts, *, prints_log):
        """Print the result, add to the counts, and return whether the seed has passed."""
        plan = self.plan
        log = self._log.read_text(errors="replace")
        counts.update(["seeds", f"{plan.kind} seeds"], refills=log.count("has refilled"))
        counts["seeds with lists"] += plan.takes_lists
        if has_passed := self._counts.exists():
            counts.update(json.loads(self._counts.read_text()))
            result = "passed"
        else:
            _FAILED_LOGS.mkdir(parents=True, exist_ok=True)
            (_FAILED_LOGS / f"{plan.seed}.log").write_text(log)
            cause = re.search(r"CRITICAL worker: (.*)", log)
            result = f"FAILED: {cause[1] if cause else 'the process of the broker has crashed or hangs'}"
        if prints_log:
            print(log)
        seconds = time.monotonic() - self._began
        protocols = " and ".join(plan.protocols)
        print(f"seed {plan.seed} ({plan.database or plan.kind}, {protocols}, {seconds:.0f} s) {result}", flush=True)
        return has_passed

    def close(self):
        if self._folder.exists():
            with suppress(ProcessLookupError):
                os.killpg(self._pid, signal.SIGKILL)
            with suppress(ChildProcessError):
                os.waitpid(self._pid, 0)
            shutil.rmtree(self._folder)

    def _run(self, postgresql):
        os.setpgid(0, 0)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        tempfile.tempdir = str(self._folder)
        with self._log.open("a") as log:
            for stream in (sys.stdout, sys.stderr):
                os.dup2(log.fileno(), stream.fileno())
        logging.basicConfig(level=logging.INFO, format=_LOG_FORMAT, force=True)
        counts = Counter()
        workload.run(self.plan, counts, folder=self._folder, postgresql=postgresql)
        self._counts.write_text(json.dumps(counts))
