"""Selects rows and measures them in alternating rounds."""

import os
import signal
import sys
import time
import traceback
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from statistics import median
from types import FrameType
from typing import Final

from bench.harness.results import Result, Series
from bench.harness.rows import (
    BEST,
    LAG,
    LONGEST_WAIT,
    P99,
    VALUE,
    Figures,
    MeasurementError,
    Options,
    Row,
    Run,
    Section,
    Session,
    Side,
)

STALL_MS: Final = 2_000
OVERLOAD_MS: Final = 250


def select(rows: Sequence[Row], texts: Sequence[str]) -> list[Row]:
    """Return the rows whose name contains one of the texts. A whole name selects only its own row.

    A text selects optional rows if it matches no default row.

    Raises:
        ValueError: a text matches no row.
    """
    names = set()
    for text in texts:
        named = [row for row in rows if text == row.name]
        matching = named or [row for row in rows if text in row.name]
        if not matching:
            raise ValueError(f"{text!r} is not part of any of these names: {', '.join(row.name for row in rows)}")
        names |= {row.name for row in matching if row.is_default} or {row.name for row in matching}
    return [row for row in rows if row.name in names]


def measure(sections: Sequence[Section], selected: Sequence[Row], options: Options) -> Generator[tuple[Row, Result]]:
    """Yield each selected row with its result as soon as it is known. A failure becomes the result of its rows."""
    for section in sections:
        session = Session(options)
        try:
            for batch in _batches([row for row in section.rows if row in selected]):
                began = time.monotonic()
                results = _measure_batch(batch, session)
                print(f"{', '.join(row.name for row in batch)}: {time.monotonic() - began:.0f} s", file=sys.stderr)
                yield from zip(batch, results, strict=True)
                if any(result.error for result in results):  # a shared server may be broken
                    _close(session)
                    session = Session(options)
        finally:
            _close(session)


def _batches(rows: Sequence[Row]) -> list[list[Row]]:
    """Group consecutive rows that have a side in common."""
    batches: list[list[Row]] = []
    for row in rows:
        if batches and set(_sides([row])) & set(_sides(batches[-1])):
            batches[-1].append(row)
        else:
            batches.append([row])
    return batches


def _sides(rows: Sequence[Row], *, has_peers: bool = True) -> list[Side]:
    pairs = ((row.ours, row.peer if has_peers else None) for row in rows)
    return list(dict.fromkeys(side for pair in pairs for side in pair if side is not None))


def _measure_batch(rows: Sequence[Row], session: Session) -> list[Result]:
    options, limit_s = session.options, max(row.timeout_s for row in rows)
    round_s = max(row.round_s(options) for row in rows)
    timeout_s = limit_s and limit_s + round(3 * options.warm_up_s + 3 * round_s)
    sides = _sides(rows, has_peers=options.has_peers)
    runs: dict[Side, Run] = {}
    rounds: dict[Side, list[Figures]] = {side: [] for side in sides}
    errors: dict[Side, str] = {}
    has_rate = any(row.is_rate for row in rows)
    session.remarks.clear()
    for side in sides:
        with _guarded(side, errors, timeout_s):
            runs[side] = side(session)
    for number in range(min(options.rounds, *(row.rounds_max for row in rows))):
        for side in reversed(sides) if number % 2 else sides:
            if side not in errors:
                os.sync()  # one side's dirty pages must not slow the next
                with _guarded(side, errors, timeout_s):
                    rounds[side].append(_round(runs[side], round_s, is_repeated=has_rate))

    def result(row: Row) -> Result:
        if error := next((errors[side] for side in _sides([row]) if side in errors), None):
            return Result(error=error)
        ours = _series(rounds[row.ours], row.figures[0])
        peer = _series(rounds[row.peer], row.figures[1]) if row.peer in rounds and row.peer is not None else None
        if peer is not None and min(peer.values) <= 0:
            return Result(error="the peer's figure is zero")
        troubles = [
            f"In `{row.name}`, {name} {trouble}, so the row has no ratio."
            for name, side in (("exactlog", row.ours), ("the peer", row.peer))
            if side is not None and (trouble := _trouble(rounds.get(side, ())))
        ]
        remarks = (*session.remarks, *troubles)
        return Result(ours, None if troubles else peer, options.seconds, remarks, warm_up_s=options.warm_up_s)

    return [result(row) for row in rows]


def _trouble(rounds: Sequence[Figures]) -> str | None:
    """Describe a stall or an overload in any round. A figure then depends on a timeout, or on the round's length."""
    for key, limit_ms, verb in ((LAG, OVERLOAD_MS, "fell behind by"), (LONGEST_WAIT, STALL_MS, "stalled for")):
        worst_ms = max((figures.get(key, 0) for figures in rounds), default=0)
        if worst_ms >= limit_ms:
            return f"{verb} {worst_ms / 1000:.1f} s"
    return None


def _round(run: Run, seconds: float, *, is_repeated: bool) -> Figures:
    """Measure one round. Work of a fixed size can be repeated until the time is over, which gives its medians."""
    end = time.monotonic() + seconds
    passes = [run(seconds)]
    while is_repeated and time.monotonic() < end:
        passes.append(run(seconds))
    return {key: median(figures[key] for figures in passes) for key in passes[0]}


def _series(rounds: Sequence[Figures], key: str) -> Series:
    latencies = [figures[P99] for figures in rounds if key == VALUE and P99 in figures]
    best = max((figures[BEST] for figures in rounds if key == VALUE and BEST in figures), default=None)
    return Series([figures[key] for figures in rounds], latencies, best)


@contextmanager
def _guarded(side: Side, errors: dict[Side, str], timeout_s: int) -> Iterator[None]:
    """Print and record an exception or a timeout of the block, instead of raising it."""

    def time_out(_number: int, _frame: FrameType | None) -> None:
        raise MeasurementError(f"no result after {timeout_s} s")

    handler = signal.signal(signal.SIGALRM, time_out)
    signal.alarm(timeout_s)
    try:
        yield
    except Exception as error:  # noqa: BLE001  it becomes the row's result, and the other rows still run
        traceback.print_exc()
        errors[side] = f"{type(error).__name__}: {error}".splitlines()[0]
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, handler)


def _close(session: Session) -> None:
    try:
        session.close()
    except Exception:  # noqa: BLE001  the section's figures are complete, and the next section has its own servers
        traceback.print_exc()
