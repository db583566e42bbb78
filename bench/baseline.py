"""Transactions, compared with another checkout of exactlog.

git worktree add ../baseline REVISION && make -C ../baseline compile
make bench ARGS='--only baseline --baseline ../baseline'
"""

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Final

from bench import bytecodes
from bench.broker import MANY_PRODUCERS
from bench.loads import on
from bench.rows import VALUE, MeasurementError, Row, Run, Session, Side
from bench.systems import exactlog, new_broker
from tests.peers import PROJECT

PEER: Final = "The baseline"


def _checkout(session: Session) -> Path:
    checkout = session.options.baseline
    if checkout is None or not (checkout / "src" / "exactlog").is_dir():
        raise MeasurementError("--baseline must name a checkout of exactlog. Create one with `git worktree add`.")
    return checkout.resolve()


@cache
def _baseline(session: Session) -> str:
    return session.enter_context(new_broker(session, checkout=_checkout(session))).address


def _counted(find_checkout: Callable[[Session], Path]) -> Side:
    def prepare(session: Session) -> Run:
        checkout, count = find_checkout(session), session.size(2_000, quick=200)
        return lambda _: {
            VALUE: sum(bytecodes.count(MANY_PRODUCERS[2], [], transactions=count, checkout=checkout).values())
        }

    return prepare


ROWS: Final = (
    *(
        Row(
            f"baseline-txn-{protocol}",
            f"Transactions, 200 producers, protocol {protocol}",
            "txn/s",
            on(exactlog(), load),
            on(_baseline, load),
            PEER,
            is_default=False,
        )
        for protocol, load in MANY_PRODUCERS.items()
    ),
    Row(
        "baseline-bytecodes",
        "One protocol 2 transaction",
        "bytecodes",
        _counted(lambda _: PROJECT),
        _counted(_checkout),
        PEER,
        is_default=False,
        rounds_max=1,
    ),
)
