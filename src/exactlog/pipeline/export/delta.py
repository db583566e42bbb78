"""Exports a log to a Delta Lake table exactly once.

Tasks write the Parquet files and delta-rs writes the commit, so no jar is needed. The commit contains both the files
and the export's progress (see `delta_progress`). A run reads the progress from the snapshot on which it commits. If
another run has committed the same transaction identifiers since, Delta rejects the commit.
"""

import json
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, Unpack
from urllib.parse import unquote

import msgspec

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.export.columns import ExportColumns, ValueSchemaError
from exactlog.pipeline.export.delta_progress import DeltaProgress, progress_transactions
from exactlog.pipeline.export.driver import (
    INTERVAL_S_DEFAULT,
    ExportReport,
    ExportSettings,
    ExportTarget,
    Progress,
    SchemaDiffersError,
    TargetError,
    conflict_at,
    local_target,
    make_directory,
    read_options_of,
    require_only_new_fields,
    run_export,
)
from exactlog.pipeline.export.plan import BYTES_PER_WAVE_DEFAULT, ExportedUpTo
from exactlog.pipeline.export.tasks import DATE, WrittenFile, sync_path
from exactlog.pipeline.read.kafka_connector import Connector
from exactlog.pipeline.spark.spark_requirements import require_lakehouse
from exactlog.pipeline.typed.value_format import ValueFormat, ValueFormatArguments

if TYPE_CHECKING:
    from deltalake import DeltaTable, Schema
    from deltalake.transaction import AddAction, RemoveAction
    from pyspark.sql import SparkSession
    from pyspark.sql.types import StructType

_LOG: Final = "_delta_log"
_CONFLICTS: Final = "concurrent transaction"
_UPSERT_ID: Final = "exactlog-export-upsert"
"""A transaction identifier in every commit of an upsert, so that the two kinds of export never share a table."""
UPSERT_BYTES_MAX: Final = 256 * 1024 * 1024
"""The amount of the log in one merge at most, because the driver holds its rows."""


class DeltaError(ExactlogError):
    """The Delta library reported an error. The message includes the library's own."""

    code = "delta-failed"


def export_delta(
    spark: "SparkSession",
    *,
    target: str | Path,
    path: str | Path | None = None,
    bootstrap: str | Connection | None = None,
    topics: Sequence[str] = (),
    connector: Connector = "exactlog",
    schema: str | None = None,
    partition_by_date: bool = True,
    version_as_of: int | None = None,
    timestamp_as_of: str | int | None = None,
    fail_on_data_loss: bool = True,
    bytes_per_task: int | None = None,
    bytes_per_commit: int = BYTES_PER_WAVE_DEFAULT,
    follow: bool = False,
    interval_s: float = INTERVAL_S_DEFAULT,
    upsert: bool = False,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
    **value_format: Unpack[ValueFormatArguments],
) -> ExportReport:
    """Append the committed records that a Delta table lacks. Create the table if it does not exist.

    Each record is exported once, even if runs are killed, repeated or concurrent. Several topics may share a table. A
    killed run leaves unreferenced files, which Delta's vacuum deletes.

    Args:
        spark: a session, such as that of `exactlog.pipeline.session()`.
        target: the table's directory, on a file system that all machines have mounted.
        path: the data directory or partition directory to read. Give this or `bootstrap`.
        bootstrap: the `host:port` of a Kafka-compatible broker to read.
        topics: the topics to export. The default is all except internal topics.
        connector: `kafka` reads the broker through Spark's Kafka source, which needs its jars.
        schema: the type of the JSON values, as DDL or `infer`. `value` becomes a struct, and `_corrupt_record` holds
            the bytes of values that do not parse. New fields are added to the table. None keeps values as bytes.
        partition_by_date: whether to partition the table by `date`, the UTC day of the timestamp.
        version_as_of: export up to this version of each partition. Requires `path`.
        timestamp_as_of: export up to this time, in ISO 8601 or epoch milliseconds. Requires `path`.
        fail_on_data_loss: whether to fail if records were deleted before they were exported. Otherwise they are
            skipped, and listed in the report.
        bytes_per_task: the amount of the log that one task reads. The default is 64 MiB.
        bytes_per_commit: the amount of the log in one commit. The default is 4 GiB.
        follow: whether to keep exporting new records until `is_stopping` returns True.
        interval_s: the pause between the passes of a following export.
        upsert: whether to keep only the latest row of each topic and key. A record without a value deletes its key.
        progress: called with one line for each commit.
        is_stopping: polled between commits. Earlier commits remain.
        value_format: `date_format`, `timestamp_format`, `time_zone`, `decimal_comma`, `nulls` and `unwrap`, which say
            how the values are written. With any of them, `schema` defaults to `infer`.

    Raises:
        SparkMissingError: the Delta library is not installed.
        InvalidOptionError, ValueSchemaError: the arguments are invalid.
        TargetError, SchemaDiffersError: the target is not a table with these columns.
        TargetRestoredError: the table was restored to a version that cannot be identified.
        LogReplacedError, RecordsLostError: the log was replaced, or unexported records were deleted.
        ExportConflictError: another run committed first, so this run's last commit was discarded.
        ExactlogError: any other failure, as `explain` reports it.
    """
    require_lakehouse()
    moment = {"version": version_as_of, "timestamp": timestamp_as_of}
    settings = ExportSettings(
        options=read_options_of(
            topics,
            path=path,
            bootstrap=bootstrap,
            task_bytes=bytes_per_task,
            value_format=ValueFormat(**value_format),
            **moment,
        ),
        connector=connector,
        schema=schema,
        is_by_date=partition_by_date,
        bytes_per_wave_max=min(bytes_per_commit, UPSERT_BYTES_MAX) if upsert else bytes_per_commit,
        fail_on_data_loss=fail_on_data_loss,
        follow=follow,
        interval_s=interval_s,
    )
    return run_export(spark, delta_target(target, upsert=upsert), settings, progress=progress, is_stopping=is_stopping)


def delta_target(target: str | Path, *, upsert: bool = False) -> ExportTarget:
    """Return a Delta table as an export target, without opening it.

    Raises:
        SparkMissingError: the Delta library is not installed.
        InvalidOptionError, TargetError: the directory cannot be a target.
    """
    require_lakehouse()
    return _Table(local_target(target), is_upsert=upsert)


class _Table:
    """An `ExportTarget` that is a Delta table."""

    can_widen = False

    def __init__(self, path: Path, *, is_upsert: bool = False) -> None:
        self._path = path
        self._is_upsert = is_upsert
        self._table: DeltaTable | None = None
        self._progress = DeltaProgress(path)
        self._schema: Schema | None = None
        self._partition_by: list[str] = []

    def stored_type(self) -> "StructType | None":
        if not self._exists():
            return None
        self._load()
        return self._columns()

    def open(self, columns: ExportColumns) -> None:
        self._schema = _delta_schema(columns)
        self._partition_by = columns.partition_by
        if not self._exists():
            if self._path.exists() and any(not each.name.startswith((".", "_")) for each in self._path.iterdir()):
                raise TargetError(
                    f"target {self._path} is not empty and is not a Delta table",
                    hint="Export into an empty or new directory.",
                )
            self._create()
        self._load()
        self._require_same_mode()
        self._add_fields(columns)

    def exported(self, topic_id: str, partition: int) -> ExportedUpTo | None:
        return self._progress.exported(self._opened, topic_id, partition)

    def root(self) -> Path:
        return self._path

    def commit(
        self,
        files: Sequence[WrittenFile],
        reached: Mapping[tuple[str, int], ExportedUpTo],
        *,
        before: Mapping[tuple[str, int], int | None],
    ) -> None:
        from deltalake.transaction import CommitProperties, Transaction  # noqa: PLC0415  optional dependency

        if any(_offset(self.exported(*key)) != offset for key, offset in before.items()):
            self._discard(files)
            raise conflict_at(self._path)
        assert self._schema is not None, "the target is open"
        version = self._opened.version()
        mode = [Transaction(_UPSERT_ID, version)] if self._is_upsert else []
        properties = CommitProperties(app_transactions=[*progress_transactions(reached, base=version), *mode])
        with self._committing(files):
            if self._is_upsert and files:
                from exactlog.pipeline.export.upsert import merge_files  # noqa: PLC0415  needs Arrow

                merge_files(self._opened, self._path, files, properties)
                self._discard(files)
                files = []
            if self._opened.version() == version:  # A merge that changes no row leaves the progress to this commit.
                self._opened.create_write_transaction(
                    self._adds(files),
                    "append",
                    self._schema,
                    partition_by=self._partition_by,
                    commit_properties=properties,
                )

    def version(self) -> int | None:
        return self._opened.version()

    def close(self) -> None:
        self._table = None

    @property
    def _opened(self) -> "DeltaTable":
        assert self._table is not None, "the target is open"
        return self._table

    def _exists(self) -> bool:
        return any((self._path / _LOG).glob("*"))  # It is empty while another run creates the table, or died doing so.

    def _columns(self) -> "StructType":
        from pyspark.sql.types import StructType  # noqa: PLC0415  optional dependency

        return StructType.fromJson(json.loads(self._opened.schema().to_json()))

    def _load(self) -> None:
        from deltalake import DeltaTable  # noqa: PLC0415  optional dependency
        from deltalake.exceptions import DeltaError as LibraryError  # noqa: PLC0415

        try:
            self._table = DeltaTable(self._path)
        except LibraryError as error:
            raise TargetError(f"target {self._path} is not a Delta table: {_first_line(error)}") from error

    def _create(self) -> None:
        """Write version 0 in a temporary directory and link it into the log, unless another run was first."""
        from deltalake.transaction import create_table_with_add_actions  # noqa: PLC0415  optional dependency

        assert self._schema is not None, "open sets the schema first"
        log = self._path / _LOG
        make_directory(log)
        with tempfile.TemporaryDirectory(prefix=".creating-", dir=self._path) as temporary:
            create_table_with_add_actions(temporary, self._schema, [], partition_by=self._partition_by)
            made = Path(temporary) / _LOG / _commit_name(0)
            sync_path(made)
            try:
                (log / made.name).hardlink_to(made)
            except FileExistsError:
                return
        for directory in (log, self._path, self._path.parent):
            sync_path(directory)

    def _make_durable(self, first: int, last: int) -> None:
        """Sync the commits, because delta-rs does not, and a reported commit must survive a power failure."""
        for version in range(first, last + 1):
            commit = self._path / _LOG / _commit_name(version)
            if commit.exists():  # Otherwise a checkpoint has replaced it.
                if self._is_upsert:
                    self._sync_added_files(commit)
                sync_path(commit)
        sync_path(self._path / _LOG)

    def _sync_added_files(self, commit: Path) -> None:
        """Sync the files that a merge wrote."""
        actions = map(json.loads, commit.read_bytes().splitlines())
        added = [self._path / unquote(action["add"]["path"]) for action in actions if "add" in action]
        for path in (*added, *{file.parent for file in added}, self._path):
            sync_path(path)

    def _adds(self, files: Sequence[WrittenFile]) -> "list[AddAction | RemoveAction]":
        from deltalake.transaction import AddAction  # noqa: PLC0415  optional dependency

        return [
            AddAction(
                path=file.path,
                size=file.size_bytes,
                partition_values={DATE: file.date} if self._partition_by else {},
                modification_time=file.modified_ms,
                data_change=True,
                stats=msgspec.json.encode(file.stats).decode(),
            )
            for file in files
        ]

    def _discard(self, files: Sequence[WrittenFile]) -> None:
        """Delete files that no commit will reference."""
        for file in files:
            (self._path / file.path).unlink(missing_ok=True)

    @contextmanager
    def _committing(self, files: Sequence[WrittenFile] = ()) -> Iterator[None]:
        """Translate the errors of a commit. After one that succeeds, reload the table and sync the commit."""
        from deltalake.exceptions import DeltaError as LibraryError  # noqa: PLC0415  optional dependency

        version = self._opened.version()
        try:
            yield
        except LibraryError as error:
            if _CONFLICTS in str(error).lower():
                self._discard(files)
                raise conflict_at(self._path) from error
            raise DeltaError(f"the commit to {self._path} failed: {_first_line(error)}") from error
        self._load()
        self._make_durable(version + 1, self._opened.version())

    def _require_same_mode(self) -> None:
        was_upsert = self._opened.transaction_version(_UPSERT_ID) is not None
        if was_upsert != self._is_upsert and (was_upsert or self._opened.file_uris()):
            raise SchemaDiffersError(
                f"the table {self._path} was exported {'with' if was_upsert else 'without'} upsert, unlike this run",
                hint="Export as the earlier runs did, or into another directory.",
            )

    def _add_fields(self, columns: ExportColumns) -> None:
        """Add the new fields of `value` in a commit of their own. The rows of earlier files have NULL in them."""
        from exactlog.pipeline.export.evolution import covers  # noqa: PLC0415  needs pyspark

        assert self._schema is not None, "the target is open"
        require_only_new_fields(self._path, self._columns(), columns.written_type)
        partition_columns = self._opened.metadata().partition_columns
        if partition_columns != self._partition_by:
            raise SchemaDiffersError(
                f"the table {self._path} differs from what is exported in its partition columns "
                f"({partition_columns or 'none'})",
                hint="Use the partitioning of the earlier runs, or export into another directory.",
            )
        if not covers(self._columns(), columns.written_type):
            with self._committing():
                self._opened.alter.add_columns([field for field in self._schema.fields if field.name == "value"])


def _offset(done: ExportedUpTo | None) -> int | None:
    return None if done is None else done.offset


def _delta_schema(columns: ExportColumns) -> "Schema":
    from deltalake import Schema  # noqa: PLC0415  optional dependency

    try:
        return Schema.from_json(columns.written_type.json())
    except Exception as error:
        raise ValueSchemaError(f"Delta has no type for a column of the export: {_first_line(error)}") from error


def _commit_name(version: int) -> str:
    return f"{version:020d}.json"


def _first_line(error: BaseException) -> str:
    return str(error).partition("\n")[0]
