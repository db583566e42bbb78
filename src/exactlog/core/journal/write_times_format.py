"""The write timestamps that replicators use in Cassandra. See `docs/formats/write_times_format.md`.

Of two writes to a cell, Cassandra keeps the one with the higher timestamp, whichever arrives last. Each offset of a
partition is therefore assigned one timestamp, higher than those of all earlier offsets, and every replicator writes the
effects of that offset with it. A write then takes effect only if the row does not hold a later offset. That includes
deleted rows, whose tombstones keep their timestamp.

Timestamps follow the wall clock, because kafka-journal writes the same tables with wall-clock timestamps. So the
assignment is a list of runs, and a new run starts at the current time.
"""

from bisect import bisect_right
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct

from exactlog.core.model.errors import DecodeError
from exactlog.type_preparation import prepared

VERSION: Final = 1
RUNS_MAX: Final = 32
"""Runs accumulate only while a quarantined record holds the pointer back. At this limit the last one is extended."""


class Run(NamedTuple):
    """Consecutive offsets with consecutive timestamps. A run ends where the next one starts."""

    offset: int
    at_us: int


class WriteTimes(Struct, frozen=True, kw_only=True):
    """The timestamps of a partition's offsets, from its pointer to `end`. An assigned timestamp never changes.

    Attributes:
        end: the first offset that has no timestamp yet.
        runs: the runs in ascending order.
    """

    version: int = VERSION
    end: int = 0
    runs: tuple[Run, ...] = ()

    def at_us(self, offset: int) -> int:
        """Return the timestamp of an offset below `end`, in epoch microseconds."""
        run = self.runs[max(0, bisect_right(self.runs, offset, key=lambda run: run.offset) - 1)]
        return run.at_us + offset - run.offset

    def extended(self, end: int, *, pointer: int, now_us: int) -> WriteTimes:
        """Assign timestamps from `now_us` on to the offsets before `end`, and drop the runs up to the pointer."""
        if end <= self.end:
            return self
        start = max(self.end, pointer + 1)
        at_us = max(now_us, self.at_us(start)) if self.runs else now_us
        ends = (*(run.offset for run in self.runs[1:]), self.end)
        runs = tuple(run for run, run_end in zip(self.runs, ends, strict=False) if run_end > pointer + 1)
        return WriteTimes(end=end, runs=runs if len(runs) >= RUNS_MAX else (*runs, Run(start, at_us)))


def encode_write_times(times: WriteTimes) -> str:
    """Return the value of the setting."""
    return msgspec.json.encode(times).decode()


def decode_write_times(text: str | None) -> WriteTimes:
    """Parse the setting, which is None at first. Raises `DecodeError` if it is malformed or has a newer version."""
    try:
        times = WriteTimes() if text is None else msgspec.json.decode(text, type=prepared(WriteTimes))
    except msgspec.DecodeError as error:
        raise DecodeError(f"the write times of a partition are malformed: {error}") from None
    if times.version != VERSION:
        raise DecodeError(
            f"the write times of a partition have format version {times.version}, and this release reads {VERSION}",
            hint="upgrade exactlog",
        )
    return times
