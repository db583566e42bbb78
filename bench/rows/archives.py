"""A typed read of a topic with its archives, against the same records in the topic alone."""

import contextlib
import io
import subprocess
import sys
from functools import cache, partial
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from bench.harness.loads import create_topic
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, seconds_of
from bench.harness.systems import UNSYNCED, new_broker, new_folder
from exactlog.cli.main import main
from exactlog.pipeline import read_arrow
from exactlog.pipeline.write.task_writer import commit_task
from exactlog.pipeline.write.write_options import WriteOptions
from tests.peers import PROJECT

_PARTS: Final = 24
_MEASURED: Final = """
import sys
from exactlog.pipeline import read_arrow
from tests.support.memory_peak import peak_bytes
rows = read_arrow(bootstrap=sys.argv[1], topics=[sys.argv[2]], archives=True, flatten=True)
print(sum(map(len, rows)), peak_bytes())
"""


@cache
def _address(session: Session) -> str:
    return session.enter_context(new_broker(session, *UNSYNCED)).address


@cache
def _orders(session: Session, *, months: int, parts: int) -> tuple[str, int]:
    """Return a topic with orders of 200 bytes and their number. Each of its first months is a part of an archive."""
    address, monthly = _address(session), session.records(1_000_000, quick=25_000) // (_PARTS + 1)
    topic, location = create_topic(address, partitions=2), new_folder() / "archive"
    for month in range(months):
        customers = pa.array(np.arange(monthly) % 5_000).cast(pa.string())
        values = pc.binary_join_element_wise('{"customer":', customers, f',"note":"{"x" * 175}"}}', "")
        batches = pa.table({"key": customers, "value": values}).to_batches(5_000)
        commit_task(WriteOptions(bootstrap=address, topic=topic), f"bench-{topic}", batches, spread_from=0)
        if month < parts:
            with contextlib.redirect_stdout(io.StringIO()):
                if main(
                    ["topic", "trim", topic, "--to", "end", "--archive", str(location), "--yes", "-q", "-b", address]
                ):
                    raise MeasurementError("the archive failed")
    return topic, months * monthly


def _require_rows(found: int, count: int) -> None:
    if found != count:
        raise MeasurementError(f"the read returned {found:,} rows instead of {count:,}")


def _reading(session: Session, *, parts: int) -> Run:
    topic, count = _orders(session, months=_PARTS + 1, parts=parts)

    def read() -> None:
        rows = read_arrow(bootstrap=_address(session), topics=[topic], archives=True, flatten=True)
        _require_rows(sum(map(len, rows)), count)

    read()
    return lambda _: {VALUE: count / seconds_of(read)}


def _memory(session: Session, *, parts: int) -> Run:
    topic, count = _orders(session, months=parts + 1, parts=parts)

    def run(_seconds: float) -> Figures:
        printed = subprocess.check_output([sys.executable, "-c", _MEASURED, _address(session), topic], cwd=PROJECT)
        found, peak_bytes = map(int, printed.split())
        _require_rows(found, count)
        return {VALUE: peak_bytes / 1e6}

    return run


ROWS: Final = (
    Row(
        "archive-read",
        "Typed `read_arrow` of 24 parts and the topic, `flush.mode=none`",
        "records/s",
        partial(_reading, parts=_PARTS),
        partial(_reading, parts=0),
        "The topic alone",
        rounds_max=5,
    ),
    Row(
        "archive-read-memory",
        "Peak memory of a typed `read_arrow` of 48 parts",
        "MB",
        partial(_memory, parts=2 * _PARTS),
        partial(_memory, parts=_PARTS),
        "24 parts",
        rounds_max=1,
        is_default=False,
    ),
)
