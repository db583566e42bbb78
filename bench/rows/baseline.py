"""The broker, the WAL, HTTP and the replication into a store, compared with another checkout of exactlog.

git worktree add ../baseline REVISION && make -C ../baseline setup
make bench ARGS='--only baseline --baseline ../baseline'
"""

import json
import os
import subprocess
import sys
from dataclasses import asdict, replace
from functools import cache, partial
from pathlib import Path
from typing import Final

from bench.harness.librdkafka import produce_singly
from bench.harness.loads import consume, on, produce
from bench.harness.rows import Figures, MeasurementError, Row, Run, Session
from bench.harness.share_consumers import consume_shared
from bench.harness.systems import exactlog, new_broker
from bench.rows import http, replication, wal
from bench.rows.broker import MANY_PRODUCERS
from tests.peers import PROJECT

PEER: Final = "The baseline"


def baseline_checkout(session: Session) -> Path:
    checkout = session.options.baseline
    if checkout is None or not (checkout / "src" / "exactlog").is_dir():
        raise MeasurementError("--baseline must name a checkout of exactlog. Create one with `git worktree add`.")
    return checkout.resolve()


@cache
def _baseline(session: Session) -> str:
    return session.enter_context(new_broker(session, checkout=baseline_checkout(session))).address


def _in_child(module: str, name: str, session: Session, *, is_baseline: bool) -> Run:
    """Prepare our side of a row in a process that imports one checkout's exactlog, and this checkout's benchmarks."""
    checkout = baseline_checkout(session) if is_baseline else PROJECT
    options = json.dumps(asdict(session.options), default=str)
    child = session.enter_context(
        subprocess.Popen(
            [sys.executable, "-m", "bench.programs.row_side", module, name, options],
            cwd=PROJECT,
            env=os.environ | {"PYTHONPATH": str(checkout / "src")},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
    )
    session.callback(child.terminate)

    def receive() -> Figures:
        assert child.stdout is not None
        if not (line := child.stdout.readline()):
            raise MeasurementError(f"`{name}` failed with the source in {checkout}")
        figures: Figures = json.loads(line)
        return figures

    def run(seconds: float) -> Figures:
        print(seconds, file=child.stdin, flush=True)
        return receive()

    receive()  # the side is prepared
    return run


ROWS: Final = (
    *(
        replace(
            row,
            name=f"baseline-{row.name}",
            ours=partial(_in_child, module.__name__, row.name, is_baseline=False),
            peer=partial(_in_child, module.__name__, row.name, is_baseline=True),
            peer_name=PEER,
            is_default=False,
        )
        for module in (wal, http, replication)
        for row in module.ROWS
        if row.is_default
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
        "baseline-produce",
        "Produce uncompressed 1 KiB records, franz-go",
        "records/s",
        on(exactlog(), produce),
        on(_baseline, produce),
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
