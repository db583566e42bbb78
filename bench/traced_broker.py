"""Run `exactlog` and count its bytecodes for `bench.bytecodes`: python -m bench.traced_broker FILE ARGUMENT...

The traced broker is about 60 times slower than usual. After SIGUSR1 it counts from the first Produce or
AddPartitionsToTxn request on, and it writes the counts to FILE when it stops. This module imports no other benchmark,
so that it can trace another checkout.
"""

import dis
import inspect
import json
import math
import signal
import sys
from collections import Counter
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

from exactlog.broker import dispatch
from exactlog.cli.main import main as run_exactlog

_IGNORED_OPCODES: Final = frozenset(
    dis.opmap[name] for name in ("CACHE", "NOP", "RESUME", "PRECALL") if name in dis.opmap
)
"""These opcodes only prepare others and cost almost nothing."""
_FIRST_FILES: Final = ("/apis/produce.py", "/apis/add_partitions_to_txn.py")
"""Counting starts in one of these handlers, which leaves out connecting and InitProducerId."""
_PERIODIC_FILES: Final = ("/broker/timers.py", "/group_commit/publisher.py")
"""Calls from the event loop into these files are the work that follows the clock instead of the requests."""


class BytecodeCounts:
    """Counts a thread's bytecodes by function, after `begin` is called.

    Attributes:
        by_code: the count for each code object.
    """

    def __init__(self) -> None:
        self.by_code: Counter[CodeType] = Counter()
        self._is_counting = False
        self._is_periodic = False
        # Python 3.12 reports opcodes only if some frame has requested them before `sys.settrace` is called.
        if (frame := inspect.currentframe()) is not None:
            frame.f_trace_opcodes = True

    def begin(self) -> None:
        """Reset the counts and trace all calls that start from now on."""
        self.by_code.clear()
        self._is_counting = True

    def trace(self, frame: FrameType, _event: str, _argument: Any) -> Any:
        """Serve as the `sys.settrace` hook."""
        if not self._is_counting or self._is_periodic:
            return None
        frame.f_trace_lines = False
        if frame.f_code.co_filename.endswith(_PERIODIC_FILES) and _is_callback(frame):
            self._is_periodic = True
            return self._await_return
        frame.f_trace = self._trace_frame  # Python 3.13 enables opcode events only for a frame that has its tracer.
        frame.f_trace_opcodes = True
        return self._trace_frame

    def _await_return(self, _frame: FrameType, event: str, _argument: Any) -> Any:
        self._is_periodic = event != "return"
        return self._await_return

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


def _is_callback(frame: FrameType) -> bool:
    """Return whether the event loop made the call."""
    return frame.f_back is None or "/asyncio/" in frame.f_back.f_code.co_filename


def serve(counts_file: Path, arguments: list[str]) -> None:
    """Run `exactlog` with these arguments under the tracer."""
    dispatch.TURN_S = math.inf  # Otherwise the slow broker would interrupt most socket reads.
    counts = BytecodeCounts()

    def await_transaction(frame: FrameType, _event: str, _argument: Any) -> None:
        if frame.f_code.co_filename.endswith(_FIRST_FILES):
            counts.begin()
            sys.settrace(counts.trace)

    signal.signal(signal.SIGUSR1, lambda *_: sys.settrace(await_transaction))
    sys.argv = ["exactlog", *arguments]
    try:
        run_exactlog()
    finally:
        sys.settrace(None)
        counts_file.write_text(json.dumps(counts.by_function()))


if __name__ == "__main__":
    serve(Path(sys.argv[1]), sys.argv[2:])
