"""Transactions, consume, share groups, small requests and WAL scans, compared with another checkout of exactlog.

git worktree add ../baseline REVISION && make -C ../baseline setup
make bench ARGS='--only baseline --baseline ../baseline'
"""

import os
import subprocess
import sys
from functools import cache, partial
from pathlib import Path
from typing import Final

from bench.harness.librdkafka import produce_singly
from bench.harness.loads import consume, on
from bench.harness.rows import VALUE, MeasurementError, Row, Run, Session
from bench.harness.share_consumers import consume_shared
from bench.harness.systems import exactlog, new_broker, new_folder
from bench.rows.broker import MANY_PRODUCERS

PEER: Final = "The baseline"


def baseline_checkout(session: Session) -> Path:
    checkout = session.options.baseline
    if checkout is None or not (checkout / "src" / "exactlog").is_dir():
        raise MeasurementError("--baseline must name a checkout of exactlog. Create one with `git worktree add`.")
    return checkout.resolve()


@cache
def _baseline(session: Session) -> str:
    return session.enter_context(new_broker(session, checkout=baseline_checkout(session))).address


def _wal_scans(session: Session, *, is_baseline: bool) -> Run:
    program = Path(__file__).parents[1] / "programs" / "wal_scan.py"
    checkout = baseline_checkout(session) if is_baseline else program.parents[2]
    command = [sys.executable, "-P", str(program), f"{new_folder()}/log", str(session.size(400, quick=10))]
    environment = os.environ | {"PYTHONPATH": str(checkout / "src")}
    return lambda _seconds: {VALUE: float(subprocess.check_output(command, env=environment))}


ROWS: Final = (
    Row(
        "baseline-wal-scan",
        "WAL scan, entry by entry, embedded",
        "entries/s",
        partial(_wal_scans, is_baseline=False),
        partial(_wal_scans, is_baseline=True),
        PEER,
        is_default=False,
    ),
    *(
        Row(
            f"baseline-txn-{protocol}",
            f"Transactions, 200 franz-go clients with quick retries, protocol {protocol}",
            "txn/s",
            on(exactlog(), load),
            on(_baseline, load),
            PEER,
            is_default=False,
        )
        for protocol, load in MANY_PRODUCERS.items()
    ),
    Row(
        "baseline-consume",
        "Consume 1 KiB records, franz-go",
        "records/s",
        on(exactlog(), consume),
        on(_baseline, consume),
        PEER,
        is_default=False,
    ),
    Row(
        "baseline-share",
        "Consume and accept, 4 share consumers, batches of 100",
        "records/s",
        on(exactlog(), consume_shared),
        on(_baseline, consume_shared),
        PEER,
        is_default=False,
    ),
    Row(
        "baseline-share-failures",
        "The same, while one job in 1,000 fails in every attempt",
        "records/s",
        on(exactlog(), partial(consume_shared, fails_one_in=1_000)),
        on(_baseline, partial(consume_shared, fails_one_in=1_000)),
        PEER,
        is_default=False,
    ),
    Row(
        "baseline-librdkafka",
        "One-record Produce requests from librdkafka",
        "requests/s",
        on(exactlog(), produce_singly),
        on(_baseline, produce_singly),
        PEER,
        is_default=False,
    ),
)
