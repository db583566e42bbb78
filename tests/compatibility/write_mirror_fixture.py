"""Writes a Delta and an Iceberg mirror of change events, partitioned by month, without Spark.

Usage: `python -m tests.compatibility.write_mirror_fixture mirror_1.tar.gz`. An archive must never be regenerated.
"""

import sys
import tarfile
import tempfile
from contextlib import chdir, closing

from tests.compatibility.write_export_fixture import HERE
from tests.support.export_targets import KINDS, Exporter, Record
from tests.unit.pipeline.export.test_mirror import change, columns_of, key_of

if __name__ == "__main__":
    with tarfile.open(sys.argv[1], "w:gz") as archive, tempfile.TemporaryDirectory() as folder, chdir(folder):
        for name in ("delta", "iceberg"):
            kind = KINDS[name](f"{HERE}/{name}")
            with closing(kind.target(upsert=True, partition_by=["month(_timestamp)"])) as target:
                Exporter(target, columns_of()).commit(change(key_of(1), n=1, text="long"), Record(key_of(2), None, 20))
            archive.add(name)
