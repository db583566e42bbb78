"""The kinds of export targets with an independent reader for each, and exports into them that need no JVM."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.dataset as ds
import pytest
from deltalake import DeltaTable

from exactlog.pipeline import export_delta, export_iceberg, export_parquet
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.delta.log import commit_file, storage_options
from exactlog.pipeline.export.iceberg.catalog import open_catalog, table_address
from exactlog.pipeline.export.options import TableOptions
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.run.tasks import write_rows
from exactlog.pipeline.export.state import ExportState, Key
from exactlog.pipeline.export.table.files import WrittenFile
from exactlog.pipeline.export.table.target import ExportTarget, new_target
from exactlog.pipeline.locations import parse_location
from tests.support.local_tasks import LocalTasks

DAY_MS = 24 * 3600 * 1000


class Kind:
    """A target's address, with the functions that write and read it."""

    in_steps_of = "bytes_per_commit"

    def __init__(self, address: str | Path) -> None:
        self.address = address
        self.location = parse_location(address)

    def target(self, attempts: int = 1, **options: Any) -> ExportTarget:
        tasks = LocalTasks(attempts=attempts)
        return new_target(type(self).__name__.lower(), self.address, TableOptions(**options), tasks)

    def rows(self) -> pa.Table:
        raise NotImplementedError

    def data_files(self) -> list[str]:
        """List the Parquet files under the address, committed or not."""
        paths = [each.path for each in self.location.list_files() if each.extension == "parquet"]
        return [path for path in paths if "/_delta_log/" not in path]


class Delta(Kind):
    run = staticmethod(export_delta)

    def table(self) -> DeltaTable:
        return DeltaTable(self.location.url, storage_options=storage_options(self.location))

    def rows(self) -> pa.Table:
        return self.table().to_pyarrow_dataset().to_table()

    def expire_commits(self) -> None:
        """Commit a property, and delete all earlier commits as Delta does after 30 days."""
        self.table().alter.set_table_properties({"delta.logRetentionDuration": "interval 30 days"})
        table = self.table()
        table.create_checkpoint()
        for version in range(table.version()):
            commit_file(self.location, version).delete()


class Iceberg(Kind):
    run = staticmethod(export_iceberg)

    def table(self) -> Any:
        with self.editing() as table:
            return table

    @contextmanager
    def catalog(self) -> Iterator[Any]:
        with closing(open_catalog(table_address(self.address, None))) as catalog:
            yield catalog

    @contextmanager
    def editing(self) -> Iterator[Any]:
        """Open the table as another program would."""
        with self.catalog() as catalog:
            yield catalog.load_table(table_address(self.address, None).identifier)

    def rows(self) -> pa.Table:
        return self.table().scan().to_arrow()


class Parquet(Kind):
    run = staticmethod(export_parquet)
    in_steps_of = "bytes_per_batch"

    def rows(self) -> pa.Table:
        return ds.dataset(self.address, format="parquet", partitioning="hive").to_table()


KINDS = {"delta": Delta, "iceberg": Iceberg, "parquet": Parquet}
TABLES = ["delta", "iceberg", *(pytest.param(f"{name}-s3", marks=pytest.mark.slow) for name in ("delta", "iceberg"))]
TARGETS = [*TABLES, "parquet"]


def new_kind(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Kind:
    """Return a target that does not exist yet, for a fixture whose parameter is one of `TARGETS`."""
    name, _, where = request.param.partition("-")
    if not where:
        return KINDS[name](tmp_path / "target")
    server = request.getfixturevalue("s3")
    server.export(monkeypatch)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
    return KINDS[name](f"s3://{server.create_bucket()}/lake/target")


def exported(target: ExportTarget, topic_id: str, partition: int) -> ExportedUpTo | None:
    return target.state([(topic_id, partition)]).positions.get((topic_id, partition))


def commit(
    target: ExportTarget,
    files: Sequence[WrittenFile],
    reached: dict[Key, ExportedUpTo],
    *,
    before: Mapping[Key, int] | None = None,
) -> None:
    """Commit the files. `before` has offsets, and defaults to those that the target currently reports."""
    planned = target.state(reached)
    if before is not None:
        planned = ExportState({key: ExportedUpTo(offset) for key, offset in before.items()})
    target.commit(files, ExportState(reached), before=planned)


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    time_ms: int = 0
    time_type: str = "CreateTime"
    header: tuple[str, bytes] = ("h", b"v")


class Exporter:
    """Writes and commits records of the topic `t`, as the driver and its tasks do."""

    def __init__(self, target: ExportTarget, columns: ExportColumns) -> None:
        self.target, self.columns = target, columns
        try:
            target.open(columns)
        except BaseException:
            target.close()
            raise

    def offset(self, partition: int = 0) -> int:
        done = exported(self.target, "id", partition)
        return 0 if done is None else done.offset

    def commit(self, *records: Record, partition: int = 0) -> None:
        self.commit_parts({partition: records})

    def commit_parts(self, parts: Mapping[int, Sequence[Record]]) -> None:
        reached = {("id", number): ExportedUpTo(self.offset(number) + len(each)) for number, each in parts.items()}
        files = [file for number, records in parts.items() for file in self.write(records, number)]
        commit(self.target, files, reached)

    def write(self, records: Sequence[Record], partition: int = 0) -> list[WrittenFile]:
        rows = [
            {"key": key, "value": value, "topic": "t", "partition": partition, "offset": offset}
            | {"timestamp": time_ms * 1000, "timestamp_type": time_type, "headers": [header]}
            for offset, (key, value, time_ms, time_type, header) in enumerate(records, self.offset(partition))
        ]
        batch = pa.RecordBatch.from_pylist(rows, schema=self.columns.read_schema)
        return write_rows([batch], layout=self.target.layout(), columns=self.columns)
