"""Writes a log of declared change events with a renamed column, and its Delta mirror, without Spark.

Usage: `python -m tests.compatibility.write_migrated_mirror_fixture migrated_mirror_1.tar.gz`. An archive must never be
regenerated.
"""

import sys
import tarfile
import tempfile
from contextlib import chdir
from types import SimpleNamespace

from exactlog.pipeline import export_delta
from exactlog.testing import Broker
from tests.support.change_events import INT, TEXT, TOPIC, SourceTable, decimal

COLUMNS = {"code": INT, "wide": decimal(65, 1)}

if __name__ == "__main__":
    with tarfile.open(sys.argv[1], "w:gz") as archive, tempfile.TemporaryDirectory() as folder, chdir(folder):
        with Broker(data_dir="data") as broker:
            broker.create_topic(TOPIC, config={"retention.ms": -1})
            source = SourceTable(broker, SimpleNamespace(run=export_delta, address="table"))
            for number, name in enumerate(["old", "new"]):
                source.columns = COLUMNS | {name: TEXT}
                source.write(number, code=7, wide="AQ==")
            source.mirror()
        for name in ("data", "table"):
            archive.add(name)
