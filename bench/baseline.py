"""Transactions and small requests, compared with another checkout of exactlog.

git worktree add ../baseline REVISION && make -C ../baseline setup
make bench ARGS='--only baseline --baseline ../baseline'
"""

from functools import cache
from pathlib import Path
from typing import Final

from bench.broker import MANY_PRODUCERS
from bench.librdkafka import produce_singly
from bench.loads import on
from bench.rows import MeasurementError, Row, Session
from bench.systems import exactlog, new_broker

PEER: Final = "The baseline"


def _checkout(session: Session) -> Path:
    checkout = session.options.baseline
    if checkout is None or not (checkout / "src" / "exactlog").is_dir():
        raise MeasurementError("--baseline must name a checkout of exactlog. Create one with `git worktree add`.")
    return checkout.resolve()


@cache
def _baseline(session: Session) -> str:
    return session.enter_context(new_broker(session, checkout=_checkout(session))).address


ROWS: Final = (
    *(
        Row(
            f"baseline-txn-{protocol}",
            f"Transactions, 200 franz-go clients, protocol {protocol}",
            "txn/s",
            on(exactlog(), load),
            on(_baseline, load),
            PEER,
            is_default=False,
        )
        for protocol, load in MANY_PRODUCERS.items()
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
