"""Reads micro-batch statistics from Spark's event log."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

PROGRESS: Final = "org.apache.spark.sql.streaming.StreamingQueryListener$QueryProgressEvent"


class MicroBatch(Struct, frozen=True):
    """A non-empty micro-batch.

    Attributes:
        seconds: its duration, including Spark's planning and checkpointing.
    """

    rows: int
    seconds: float


class _OfSource(Struct, frozen=True, rename="camel"):
    num_input_rows: int


class _Progress(Struct, frozen=True, rename="camel"):
    duration_ms: dict[str, int]
    sources: tuple[_OfSource, ...]


class _Event(Struct, frozen=True):
    progress: _Progress


def settings_of_progress(folder: Path) -> list[str]:
    """Create `folder` and return the job arguments that make Spark write its event log there."""
    folder.mkdir(parents=True, exist_ok=True)
    settings = {"enabled": "true", "dir": folder.as_uri(), "compress": "false"}
    return [word for name, value in settings.items() for word in ("--conf", f"spark.eventLog.{name}={value}")]


def micro_batches(folder: Path) -> list[MicroBatch]:
    """Return the non-empty micro-batches, in order, from the event log of a finished session."""
    found = (batch for path in sorted(folder.rglob("events_*")) for batch in _of_file(path))
    return [batch for batch in found if batch.rows]


def _of_file(path: Path) -> Iterator[MicroBatch]:
    marked = f'"{PROGRESS}"'.encode()
    for line in path.read_bytes().splitlines():
        if marked in line:
            progress = msgspec.json.decode(line, type=_Event).progress
            rows = sum(source.num_input_rows for source in progress.sources)
            yield MicroBatch(rows, progress.duration_ms["triggerExecution"] / 1000)
