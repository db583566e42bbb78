"""Count the Python bytecodes that one transaction executes on the broker's event loop, by function.

Unlike timings, the counts are stable on a busy machine. They vary by a few percent with the size of group commits.
Work that a timer starts, such as publishing versions, is left out, because tracing stretches the time.

    python -m bench.bytecodes --producers 50 --partitions 4 -- --flush-mode none
"""

import argparse
import json
import os
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from bench.loads import Transactions, loadgen
from demo.served_broker import ServedBroker
from tests.peers import PROJECT

WARM_UP: Final = 400
"""Transactions to run before counting, because the first ones open partitions and fill caches."""
SIGNAL_SECONDS: Final = 0.5


def count(case: Transactions, options: list[str], *, transactions: int, checkout: Path = PROJECT) -> dict[str, float]:
    """Return the bytecodes per transaction for each function of the broker in `checkout`, largest first."""
    with tempfile.TemporaryDirectory(prefix="exactlog-bytecodes-") as name:
        folder = Path(name)
        command = (sys.executable, "-m", "bench.traced_broker", str(folder / "counts"))
        environment = {"PYTHONPATH": os.pathsep.join([str(checkout / "src"), str(PROJECT)])}
        with ServedBroker(
            folder / "data", log=folder / "log", options=options, command=command, environment=environment
        ) as broker:
            loadgen("txn", broker.address, **case.flags, n=WARM_UP)
            os.kill(int(broker.ready["pid"]), signal.SIGUSR1)
            time.sleep(SIGNAL_SECONDS)
            done = loadgen("txn", broker.address, **case.flags, n=transactions, max="600s")["ops"]
        counts: dict[str, int] = json.loads((folder / "counts").read_text())
    return {function: found / done for function, found in counts.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description="Count the Python bytecodes of one transaction, by function.")
    parser.add_argument("--producers", type=int, default=50)
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--protocol", choices=("1", "2"), default="2", help="the transaction protocol")
    parser.add_argument("--transactions", type=int, default=2_000)
    parser.add_argument("--checkout", type=Path, default=PROJECT, help="count another checkout of exactlog")
    parser.add_argument("--rows", type=int, default=40, help="number of functions to show")
    parser.add_argument("options", nargs="*", help="options for exactlog serve, after --")
    arguments = parser.parse_args()
    case = Transactions(arguments.producers, arguments.partitions, int(arguments.protocol))
    found = count(case, arguments.options, transactions=arguments.transactions, checkout=arguments.checkout)
    print(f"{sum(found.values()):8,.0f} in each transaction")
    for function, bytecodes in list(found.items())[: arguments.rows]:
        print(f"{bytecodes:8,.1f} {function}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
