"""Measures a commit of a following export, with its share of the maintenance, in an old table against a new one.

The tasks run in this process, because Spark's fixed cost for each job would hide a growing cost of the commit.
"""

import os
import time
from collections.abc import Callable
from contextlib import closing
from functools import cache, partial
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session

if TYPE_CHECKING:
    from tests.peers.s3_server import S3Server

COMMITS: Final = 1_000
WINDOW: Final = 10
"""The commits of a round. About as many lie between two compactions, checkpoints or expiries."""


@cache
def _server(session: Session) -> "S3Server":
    from tests.peers.s3_server import running_s3_server  # noqa: PLC0415  needs pytest

    server = session.enter_context(running_s3_server())
    kept = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    home = {"XDG_DATA_HOME": session.enter_context(TemporaryDirectory())}
    session.enter_context(patch.dict(os.environ, kept | server.environment | home, clear=True))
    return server


def _table(session: Session, kind: str, unit: str, age: int) -> Run:
    """Create a table with `age` commits. Requests are counted in a bucket, and time is measured on a disk."""
    from exactlog.pipeline.export.columns.export_columns import export_columns  # noqa: PLC0415  these need the lake libraries
    from tests.support.export_targets import KINDS, Exporter, Record  # noqa: PLC0415

    meter: Callable[[], float] = _now_ms
    address = session.enter_context(TemporaryDirectory())
    if unit == "requests":
        meter = _server(session).request_count
        address = f"s3://{_server(session).create_bucket()}"
    table = KINDS[kind](f"{address}/table")
    export = Exporter(session.enter_context(closing(table.target())), export_columns(None, is_by_date=True))

    def commit(count: int) -> None:
        for _ in range(count):
            export.commit(*(Record(None, os.urandom(100)) for _ in range(100)))
            export.target.maintain()

    def measure(_seconds: float) -> Figures:
        before = meter()
        commit(WINDOW)
        cost = (meter() - before) / WINDOW
        if table.rows().num_rows != export.offset():
            raise MeasurementError("the table does not have each record once")
        return {VALUE: cost}

    commit(age)
    return measure


def _now_ms() -> float:
    return time.monotonic() * 1000


def _old(session: Session, *, kind: str, unit: str) -> Run:
    return _table(session, kind, unit, session.records(COMMITS, quick=WINDOW))


def _new(session: Session, *, kind: str, unit: str) -> Run:
    def measure(seconds: float) -> Figures:
        fresh = _table(session, kind, unit, WINDOW // 2)
        return fresh(seconds)

    return measure


ROWS: Final = tuple(
    Row(
        f"aged-{name}-{kind}",
        f"{name.title()} of a commit to {kind.title()} after {COMMITS:,} commits",
        unit,
        partial(_old, kind=kind, unit=unit),
        partial(_new, kind=kind, unit=unit),
        "Commits 6 to 15",
        is_default=False,
        timeout_s=1800,
    )
    for name, unit in (("time", "ms"), ("requests", "requests"))
    for kind in ("delta", "iceberg")
)
