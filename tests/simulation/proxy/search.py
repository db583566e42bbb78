"""Runs several seeds at a time, each in a thread, with one served broker behind one proxy."""

import asyncio
import logging
import os
import queue
import tempfile
import threading
import time
import traceback
from collections import Counter
from pathlib import Path

from aiokafka.errors import KafkaError
from confluent_kafka import KafkaException

from demo.environment import isolate
from demo.ports import reserve_ports
from demo.served_broker import ServedBroker
from exactlog.eos import TransactionError
from tests.simulation.proxy import aiokafka_programs, confluent_programs
from tests.simulation.proxy.link import Disturbance, proxy
from tests.simulation.proxy.run import Run
from tests.simulation.search import MEMORY_FOLDER, chosen_seeds

PROGRAMS = {
    "confluent-kafka loops": confluent_programs.own_loop,
    "confluent-kafka blocks": confluent_programs.block,
    "processors": confluent_programs.processor,
    "aiokafka loops": lambda run: asyncio.run(aiokafka_programs.own_loop(run)),
    "aiokafka blocks": lambda run: asyncio.run(aiokafka_programs.block(run)),
}
_STARTS_MAX = 40
_SILENCE_S_MAX = 240


def search(options):
    """Run the seeds that the command line asks for, and return whether all have passed."""
    isolate(os.environ)
    logging.disable()
    port, broker_port = reserve_ports(2)
    address = f"127.0.0.1:{port}"
    settings = ["--advertised", address, "--set", "group.initial.rebalance.delay.ms=0"]
    with (
        tempfile.TemporaryDirectory(dir=MEMORY_FOLDER) as folder,
        ServedBroker(Path(folder, "data"), log=Path(folder, "log"), port=broker_port, options=settings) as broker,
        proxy(port, broker_port) as disturbances,
    ):
        counts, failed = _run_seeds(options, address, disturbances)
        log = broker.log.read_text()
    form = "interpreted" if "runs interpreted" in log else "compiled"
    print(", ".join(f"{count} {name}" for name, count in counts.most_common()))
    processor_s = sum(os.times()[:4])
    print(f"{counts['seeds']} seeds from {options.seed} on the {form} broker, in {processor_s:.0f} processor-seconds")
    for seed in failed:
        print(f"FAILED: make simulate ARGS='proxy --seed {seed} --steps'")
    if has_raised := "Traceback" in log:  # The broker closes that connection, so the client's retry would hide it.
        print(f"FAILED: the broker has logged an exception:\n{log}")
    return not failed and not has_raised


def _run_seeds(options, address, disturbances):
    seeds, results = iter(chosen_seeds(options)), queue.SimpleQueue()
    counts, failed, running = Counter(), [], set()
    while True:
        while len(running) < options.jobs and (options.keep_going or not failed) and (seed := next(seeds, -1)) >= 0:
            run = Run(seed, address)
            disturbances[run.name] = Disturbance(run)
            running.add(run)
            # A daemon, because nothing can stop a client that hangs.
            threading.Thread(target=lambda run=run: results.put((run, _failures_of(run))), daemon=True).start()
        if not running:
            return counts, failed
        try:
            ended = [results.get(timeout=1)]
        except queue.Empty:
            ended = [(run, ["it hangs"]) for run in running if time.monotonic() - run.progress_s > _SILENCE_S_MAX]
        for run, failures in [each for each in ended if each[0] in running]:
            running.remove(run)
            counts.update([*run.counts.elements(), "seeds", _program_name(run)])
            if options.steps or failures:
                print(*run.steps, sep="\n")
            if failures:
                failed.append(run.seed)
                print(f"seed {run.seed} ({_program_name(run)}) FAILED: {'; '.join(failures)}", flush=True)


def _program_name(run):
    return list(PROGRAMS)[run.seed % len(PROGRAMS)]


def _failures_of(run):
    """Run the seed's program to its end, and start it again after a client's error, as a supervisor would."""
    try:
        run.create_topics()
        for _ in range(_STARTS_MAX):
            try:
                PROGRAMS[_program_name(run)](run)
            # aiokafka's consumer raises `CancelledError` if it is stopped while it waits to retry a fetch.
            except (KafkaException, KafkaError, TransactionError, asyncio.CancelledError) as error:
                run.count("restarts", repr(error))
            else:
                return run.failures()
    except Exception:  # noqa: BLE001  it fails the seed
        return [traceback.format_exc()]
    return [f"it has not finished in {_STARTS_MAX} starts"]
