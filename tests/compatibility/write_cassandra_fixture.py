"""Writes a sample Cassandra store as CQL: `python write_cassandra_fixture.py PORT format_1.tar.gz format_1.cql`.

The store is filled from the event journal log in the archive. `format_1.cql` was written by commit 8c57efa and must
never be regenerated.
"""

import sys
import tempfile
from pathlib import Path

from cassandra.cluster import Cluster

from exactlog.journal import Journals, JournalSettings, ReadBarrier
from tests.support.archives import unpack

KEYSPACE = "released"


def fill(port, log):
    """Replicate the log, and add a snapshot. No mark is written, so the store still matches the archived log."""
    store, settings = f"cassandra://127.0.0.1:{port}/{KEYSPACE}", JournalSettings(barrier=ReadBarrier.END_OFFSET)
    with Journals.open_sync(f"embedded:{log}", store=store, settings=settings, replicate=("orders",)) as journals:
        while not list(journals["orders", "order-7"].read_replicated(2)):
            pass
        journals["orders", "trimmed"].snapshot({"sum": 3})


def statements(session):
    """Yield the schema and the rows, without default table options and write timestamps."""
    for row in session.execute(f"DESCRIBE KEYSPACE {KEYSPACE}"):
        statement = " ".join(row.create_statement.split())
        yield statement.partition(" AND additional_write_policy")[0].partition(" WITH additional_write_policy")[0]
    for table in ("setting", "metajournal", "journal", "pointer2", "snapshot"):
        for (row,) in session.execute(f"SELECT JSON * FROM {KEYSPACE}.{table}"):
            yield f"INSERT INTO {KEYSPACE}.{table} JSON $${row}$$"


if __name__ == "__main__":
    port, archive, target = sys.argv[1:]
    with tempfile.TemporaryDirectory() as folder:
        unpack(archive, folder)
        fill(port, Path(folder, "events", "log"))
    with Cluster(port=int(port)) as cluster:
        Path(target).write_text("".join(f"{text.removesuffix(';')};\n" for text in statements(cluster.connect())))
