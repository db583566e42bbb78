"""Count the Python bytecodes that one transaction executes on the broker's event loop, by function.

Unlike timings, the counts are stable on a busy machine. They vary by a few percent with the size of group commits.

    python -m bench.bytecodes --producers 50 --partitions 4 -- --flush-mode none

With `--serve FILE ...` this module is the traced broker, which is about 60 times slower than usual. It starts counting
at SIGUSR1 and writes the counts to FILE when it stops.
"""

import argparse
import dis
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

from bench.transactions import TransactionCase
from demo.served_broker import ServedBroker
from exactlog.cli.main import main as run_exactlog
from tests.peers import PROJECT
from tests.peers.go_programs import build_go_program

WARM_UP: Final = 400
"""Transactions to run before counting, because the first ones open partitions and fill caches."""
SIGNAL_SECONDS: Final = 0.5
_IGNORED_OPCODES: Final = frozenset(
    dis.opmap[name] for name in ("CACHE", "NOP", "RESUME", "PRECALL") if name in dis.opmap
)
"""These opcodes only prepare others and cost almost nothing."""


class BytecodeCounts:
    """Counts a thread's bytecodes by function, after `begin` is called.

    Attributes:
        by_code: the count for each code object.
    """

    def __init__(self) -> None:
        self.by_code: Counter[CodeType] = Counter()
        self._is_counting = False

    def begin(self) -> None:
        """Reset the counts and trace all calls that start from now on."""
        self.by_code.clear()
        self._is_counting = True

    def trace(self, frame: FrameType, _event: str, _argument: Any) -> Any:
        """Serve as the `sys.settrace` hook."""
        if not self._is_counting:
            return None
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        return self._trace_frame

    def _trace_frame(self, frame: FrameType, event: str, _argument: Any) -> Any:
        if event == "opcode" and frame.f_code.co_code[frame.f_lasti] not in _IGNORED_OPCODES:
            self.by_code[frame.f_code] += 1
        return self._trace_frame

    def by_function(self) -> dict[str, int]:
        """Return the counts keyed by module, line and function name."""
        found: Counter[str] = Counter()
        for code, count in self.by_code.items():
            module = code.co_filename.rpartition("/exactlog/")[2]
            found[f"{module}:{code.co_firstlineno} {code.co_qualname}"] += count
        return dict(found.most_common())


def serve(counts_file: Path, arguments: list[str]) -> None:
    """Run `exactlog` with these arguments under the tracer."""
    counts = BytecodeCounts()
    signal.signal(signal.SIGUSR1, lambda *_: counts.begin())
    sys.argv = ["exactlog", *arguments]
    sys.settrace(counts.trace)
    try:
        run_exactlog()
    finally:
        sys.settrace(None)
        counts_file.write_text(json.dumps(counts.by_function()))


def count(case: TransactionCase, options: list[str], *, transactions: int) -> dict[str, float]:
    """Return the bytecodes per transaction for each function, largest first."""
    loadgen = build_go_program(PROJECT / "bench" / "loadgen")
    with tempfile.TemporaryDirectory(prefix="exactlog-bytecodes-") as name:
        folder = Path(name)
        command = (sys.executable, "-m", "bench.bytecodes", "--serve", str(folder / "counts"))
        environment = {"PYTHONPATH": str(PROJECT)}
        with ServedBroker(
            folder / "data", log=folder / "log", options=options, command=command, environment=environment
        ) as broker:
            load = [str(loadgen), "txn", "-broker", broker.address, "-topic", "counted", *case.options]
            subprocess.run([*load, "-n", str(WARM_UP)], check=True, stdout=subprocess.DEVNULL)
            os.kill(int(broker.ready["pid"]), signal.SIGUSR1)
            time.sleep(SIGNAL_SECONDS)
            subprocess.run([*load, "-n", str(transactions)], check=True, stdout=subprocess.DEVNULL)
        counts: dict[str, int] = json.loads((folder / "counts").read_text())
    return {function: found / transactions for function, found in counts.items()}


def main() -> int:
    if sys.argv[1:2] == ["--serve"]:
        serve(Path(sys.argv[2]), sys.argv[3:])
        return 0
    parser = argparse.ArgumentParser(description="Count the Python bytecodes of one transaction, by function.")
    parser.add_argument("--producers", type=int, default=50)
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--protocol", choices=("1", "2"), default="2", help="the transaction protocol")
    parser.add_argument("--transactions", type=int, default=2_000)
    parser.add_argument("--rows", type=int, default=40, help="number of functions to show")
    parser.add_argument("options", nargs="*", help="options for exactlog serve, after --")
    arguments = parser.parse_args()
    case = TransactionCase("raw", f"TV{arguments.protocol}", arguments.producers, arguments.partitions)
    found = count(case, arguments.options, transactions=arguments.transactions)
    print(f"{sum(found.values()):8,.0f} {case.name}")
    for function, bytecodes in list(found.items())[: arguments.rows]:
        print(f"{bytecodes:8,.1f} {function}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
