"""Each format's readers, and what the manual allows the owner of a table to do. `chores` may run during an export."""

import os
from uuid import uuid4

import pyarrow as pa
import pyarrow.dataset as ds
from pyiceberg.table import StaticTable

from tests.support.export_targets import Delta, Iceberg, Parquet

_EIGHT_DAYS_S = 8 * 86_400


def age_files(folder):
    """Make the files old enough for an export to delete those that it takes for unused."""
    for file in folder.rglob("*"):
        modified = file.stat().st_mtime - _EIGHT_DAYS_S
        os.utime(file, (modified, modified))


class OwnedDelta(Delta):
    chores = ("shorten_history", "compact", "vacuum")

    def exists(self):
        return any(self.address.glob("_delta_log/*.json"))

    def read(self):
        return {"Delta log": self.rows().to_pylist() if self.exists() else []}

    def shorten_history(self):
        settings = {"delta.logRetentionDuration": "interval 1 seconds", "delta.checkpointInterval": "1"}
        self.table().alter.set_table_properties(settings)

    def compact(self):
        self.table().optimize.compact()

    def vacuum(self):
        self.table().vacuum(0, dry_run=False, enforce_retention_duration=False)


class OwnedIceberg(Iceberg):
    chores = ("shorten_history", "comment", "expire_snapshots")

    def exists(self):
        return (self.address / "metadata/version-hint.text").exists()

    def read(self):
        if not self.exists():
            return {"catalog": [], "directory": []}
        version = (self.address / "metadata/version-hint.text").read_text()
        published = StaticTable.from_metadata(f"{self.address}/metadata/v{version}.metadata.json")
        current = self.table()
        rows = current.scan().to_arrow().to_pylist()
        is_same = (published.current_snapshot(), published.schema()) == (current.current_snapshot(), current.schema())
        return {"catalog": rows, "directory": rows if is_same else published.scan().to_arrow().to_pylist()}

    def shorten_history(self):
        self._set({"exactlog.history.max-snapshots": "2"})

    def comment(self):
        self._set({"comment": uuid4().hex})

    def expire_snapshots(self):
        with self.editing() as table:
            older = [each.snapshot_id for each in table.snapshots() if each != table.current_snapshot()]
            table.maintenance.expire_snapshots().by_ids(older).commit()

    def _set(self, properties):
        with self.editing() as table:
            table.transaction().set_properties(properties).commit_transaction()


class OwnedParquet(Parquet):
    chores = ()

    def exists(self):
        return self.address.exists()

    def read(self):
        if not self.exists():
            return {"directory": []}
        numbers = [(name, pa.int64()) for name in ("id", "total", "_log_partition")]
        schema = pa.schema([*numbers, ("shop", pa.string()), ("note", pa.string())])
        shops = ds.partitioning(pa.schema([("shop", pa.string())]), flavor="hive")
        return {"directory": ds.dataset(self.address, schema, partitioning=shops).to_table().to_pylist()}
