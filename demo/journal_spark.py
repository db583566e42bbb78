"""Replicates the log to a second store with Spark, and checks that both stores have the same rows."""

import sqlite3
import time
from contextlib import closing
from pathlib import Path
from typing import Final

from demo.story import DemoFailedError, Story
from demo.waiting import wait_until
from exactlog.demo.child_program import ChildProgram

ROWS: Final = {
    "journal": "topic, id, seq_nr, timestamp, segment, partition, offset, event_id, tags, metadata, payload_type, "
    "payload_txt, payload_bin",
    "metajournal": "topic, id, partition, offset, segment_size, seq_nr, delete_to, expire_after, expire_on, record_id",
}
"""The columns that must match, by table: all except when and by which replicator a row was written."""


def replicate_by_spark(story: Story, *, address: str, topic: str, embedded: Path, folder: Path) -> float:
    """Fill a store from the start of the log with the Spark job. Return the elapsed seconds.

    Raises:
        DemoFailedError: the job failed, or its rows differ from those of the embedded replicator.
    """
    store = folder / "by-spark.sqlite"
    job = ["replicate-journal", "-b", address, "--topic", topic]
    locations = ["--store", f"sqlite:///{store}", "--checkpoint", str(folder / "checkpoint")]
    began = time.monotonic()
    spark = ChildProgram("exactlog", ["pipeline", *job, *locations, "--json"], log=folder / "spark.log")
    try:
        wait_until(lambda: spark.has_ended, "the Spark replication job")
    finally:
        spark.stop()
    seconds = time.monotonic() - began
    if spark.exit_code != 0:
        raise DemoFailedError(f"the Spark replication job exited with {spark.exit_code}")
    report = spark.reported
    rows = {table: compare_rows(table, columns, embedded, store) for table, columns in ROWS.items()}
    story.detail(
        f"{report['actions']:,} actions in {report['batches']} micro-batches, {seconds:.1f} s including Spark's "
        f"startup; {rows['journal']:,} events of {rows['metajournal']:,} journals are equal in both stores"
    )
    return seconds


def compare_rows(table: str, columns: str, one: Path, other: Path) -> int:
    """Check that a table has the same rows in both stores, and return the row count.

    Raises:
        DemoFailedError: the rows differ.
    """
    with closing(sqlite3.connect(f"file:{one}?mode=ro", uri=True)) as connection:
        connection.execute("ATTACH ? AS other", (f"file:{other}?mode=ro",))
        mine, theirs = (f"SELECT {columns} FROM {schema}.{table}" for schema in ("main", "other"))  # noqa: S608  constants
        for left, right in ((mine, theirs), (theirs, mine)):
            differing = connection.execute(f"SELECT count(*) FROM ({left} EXCEPT {right})").fetchone()[0]  # noqa: S608
            if differing:
                raise DemoFailedError(f"{differing} rows of {table} are not in the other store")
        count: int = connection.execute(f"SELECT count(*) FROM main.{table}").fetchone()[0]  # noqa: S608
    return count
