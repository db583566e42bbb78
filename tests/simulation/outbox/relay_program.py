"""A relay process that kills or freezes itself at chosen steps."""

import logging
import os
import sys
from contextlib import contextmanager
from itertools import count

from exactlog.eos import LogChangedError, Outbox
from exactlog.eos.outbox import rejections, run  # noqa: F401  the fork server imports it only once
from exactlog.eos.outbox.lease import Lease
from exactlog.eos.outbox.marked_log import MarkedLog
from exactlog.eos.runtime.producer import OutputProducer

LOG_CHANGED = 4
_CONFIG = {"log_level": 0, "reconnect.backoff.ms": 10, "reconnect.backoff.max.ms": 100, "retry.backoff.ms": 10}


def relay_of(url, address):
    return Outbox(url, name="shop").relay({"bootstrap.servers": address, **_CONFIG}, takeover_s=0.6, poll_s=0.02)


def main(url, address, batch_rows, signals, log_file):
    """`signals` maps the number of a step to the signal that the process sends itself there."""
    steps, transaction = count(), Lease.transaction

    def step(name):
        if (number := signals.get(next(steps))) is not None:
            logging.getLogger("search").warning("%s %s", number.name, name)
            os.kill(os.getpid(), number)

    def add_step_after(owner, name):
        method = getattr(owner, name)
        setattr(owner, name, lambda *arguments: (method(*arguments), step(f"after {name}"))[0])

    @contextmanager
    def transaction_with_steps(lease, **changes):
        with transaction(lease, **changes):
            yield
            step("in a SQL transaction")
        step("after a SQL transaction")

    logging.basicConfig(filename=log_file, level=logging.INFO, format="%(asctime)s relay %(process)d: %(message)s")
    Lease.transaction = transaction_with_steps
    for owner, name in [(MarkedLog, "open"), (OutputProducer, "flush"), (MarkedLog, "commit")]:
        add_step_after(owner, name)
    rejections.BATCH_ROWS_MAX, rejections.RETRY_S = batch_rows, 0.5
    try:
        relay_of(url, address).run()
    except LogChangedError:
        sys.exit(LOG_CHANGED)
