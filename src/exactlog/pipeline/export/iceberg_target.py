"""An Apache Iceberg table as the target of an export.

Tasks write Parquet files with the table's field ids, and the driver commits them with pyiceberg, so no jar is needed.
One commit adds the files and the export's progress (see `iceberg_progress`).
"""

import json
import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

import pyarrow as pa
from msgspec.structs import replace
from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import (
    CommitFailedException,
    ForbiddenError,
    NoSuchNamespaceError,
    NoSuchTableError,
    TableAlreadyExistsError,
    UnauthorizedError,
)
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io import pyarrow as arrow_io
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import FileScanTask, Table, Transaction
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.update import AddSchemaUpdate, AssertCurrentSchemaId, AssertTableUUID, SetCurrentSchemaUpdate
from pyiceberg.typedef import Record
from pyspark.sql.types import StructType

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.columns import ExportColumns
from exactlog.pipeline.export.evolution import convert_rows, covers, needs_rewrite
from exactlog.pipeline.export.files import (
    FileLayout,
    FilesMissingError,
    WrittenFile,
    discard_files,
    require_visible,
    sync_path,
)
from exactlog.pipeline.export.iceberg_catalog import (
    IcebergError,
    library_errors,
    open_catalog,
    table_address,
)
from exactlog.pipeline.export.iceberg_io import ExportFileIO, location_of
from exactlog.pipeline.export.iceberg_progress import IcebergProgress, read_progress
from exactlog.pipeline.export.iceberg_schema import describe_spec, iceberg_schema, partition_spec
from exactlog.pipeline.export.key_search import open_parquet
from exactlog.pipeline.export.partitioning import log_names, partition_columns
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.rewrite import Rewrite, Rewrites
from exactlog.pipeline.export.state import ExportState, Key, is_unchanged, read_state
from exactlog.pipeline.export.target import (
    ExportConflictError,
    SchemaDiffersError,
    TargetError,
    TargetOptions,
    commit_attempts,
    conflict_at,
    make_directory,
    require_empty,
    require_only_new_fields,
    require_same_partitions,
    unknown_outcome,
)
from exactlog.pipeline.locations import Location

_log = logging.getLogger("exactlog.pipeline")

_COLUMNS: Final = "exactlog.columns"
"""The table property with the Spark schema of the export, because Iceberg has fewer integer types."""

_PROPERTIES: Final = {
    "format-version": "2",
    "commit.manifest-merge.enabled": "true",
    "commit.manifest.min-count-to-merge": "20",
    "write.metadata.delete-after-commit.enabled": "true",
    "write.metadata.previous-versions-max": "20",
    "history.expire.max-snapshot-age-ms": str(24 * 3600 * 1000),
}
"""Without these, the metadata and the cost of a commit grow with each commit."""

_SNAPSHOT_AGE_MS_DEFAULT: Final = 5 * 24 * 3600 * 1000
_THREADS: Final = 8


class IcebergTarget:
    """An `ExportTarget` that is an Iceberg table."""

    can_widen = True

    def __init__(self, target: str | Path, options: TargetOptions) -> None:
        self._address = table_address(target, options.catalog)
        self._options = options
        self._catalog: Catalog | None = None
        self._loaded: Table | None = None
        self._layout: FileLayout | None = None
        self._schema_id = -1
        self._progress = IcebergProgress()

    def stored_type(self) -> StructType | None:
        file = self._address.catalog_file
        if (file is not None and not file.exists()) or not self._load():
            return None
        return self._stored_type()

    def open(self, columns: ExportColumns) -> None:
        names, partition_by = log_names(columns), partition_columns(columns, self._options.partition_by)
        schema = iceberg_schema(columns.written_type)
        spec = partition_spec(schema, partition_by, names)
        if self.stored_type() is None:
            self._create(schema, spec, columns)
        # A rejected change must leave the layout's field ids in place, because the run may continue without it.
        schema_in_use = None if self._layout is None else self._layout.schema
        self._layout = FileLayout(self._location().child("data"), "iceberg", partition_by, names, schema_in_use)
        if self._layout.root.is_local:
            make_directory(Path(self._layout.root.path))
            sync_path(self._location().path)
        require_same_partitions(
            self._address, describe_spec(self._table.spec(), self._table.schema()), describe_spec(spec, schema)
        )
        self._transact(partial(self._change_schema, columns))
        self._layout = replace(self._layout, schema=arrow_io.schema_to_pyarrow(self._table.schema()))
        self._schema_id = self._table.schema().schema_id
        self._write_version_hint()

    def state(self, keys: Collection[Key], topics: Collection[str] = ()) -> ExportState:
        return read_state(self._entry, keys, topics)

    def _entry(self, topic_id: str, partition: int) -> ExportedUpTo | None:
        return self._progress.exported(topic_id, partition)

    def layout(self) -> FileLayout:
        assert self._layout is not None, "the target is open"
        return replace(self._layout, root=self._location().child("data"))  # A catalog may renew its keys.

    def commit(self, files: Sequence[WrittenFile], reached: ExportState, *, before: ExportState) -> None:
        uuid, spec = self._table.metadata.table_uuid, self._table.spec()

        def append(transaction: Transaction) -> None:
            table = self._table
            is_same = (table.metadata.table_uuid, table.schema().schema_id, table.spec()) == (
                uuid,
                self._schema_id,
                spec,
            )
            if not is_same or not is_unchanged(self._entry, before, reached):
                raise conflict_at(self._address)
            require_visible(self.layout().root, files)
            progress = self._progress.advanced(reached.entries(), files[-1].last_row if files else None).as_property()
            with transaction.update_snapshot(progress).merge_append() as snapshot:
                for data_file in self._data_files(files, transaction):
                    snapshot.append_data_file(data_file)
            transaction.set_properties(progress)

        try:
            self._transact(append)
        except (ExportConflictError, FilesMissingError):
            discard_files(self.layout().root, files)
            raise

    def maintain(self) -> None:
        age_ms = int(self._table.properties.get("history.expire.max-snapshot-age-ms", _SNAPSHOT_AGE_MS_DEFAULT))
        kept = max(1, int(self._table.properties.get("history.expire.min-snapshots-to-keep", 1)))
        times_ms = sorted(snapshot.timestamp_ms for snapshot in self._table.snapshots())
        now_ms = time.time() * 1000
        # Waiting for a tenth of the age lets one commit expire many snapshots.
        if len(times_ms) > kept and times_ms[0] < now_ms - 1.1 * age_ms:
            cutoff = datetime.fromtimestamp(min(now_ms - age_ms, times_ms[-kept]) / 1000, UTC)
            with library_errors(f"expire the snapshots of {self._address}"):
                self._table.maintenance.expire_snapshots().older_than(cutoff).commit()
            self._write_version_hint()

    def version(self) -> int | None:
        snapshot = self._table.current_snapshot()
        return 0 if snapshot is None else snapshot.sequence_number

    def close(self) -> None:
        if self._catalog is not None:
            self._catalog.close()
            self._catalog = None

    @property
    def _table(self) -> Table:
        assert self._loaded is not None, "the table has been loaded"
        return self._loaded

    def _connected(self) -> Catalog:
        self._catalog = self._catalog or open_catalog(self._address)
        return self._catalog

    def _location(self) -> Location:
        return location_of(self._table.location(), self._table.io.properties)

    def _load(self) -> bool:
        """Load the table's newest metadata, and return False if the catalog has no such table."""
        with library_errors(f"load the table {self._address}"):
            try:
                self._loaded = self._connected().load_table(self._address.identifier)
            except (NoSuchTableError, NoSuchNamespaceError):
                return False
        wanted, found = self._address.location, self._location()
        if wanted is not None and not _is_same_place(wanted, found):
            raise TargetError(
                f"the catalog's table {'.'.join(self._address.identifier)} is at {found}, not at {wanted}",
                hint="An Iceberg table cannot be moved or copied. Export to its own location, or into a new table.",
            )
        return True

    def _stored_type(self) -> StructType:
        text = self._table.properties.get(_COLUMNS)
        if text is None:
            raise TargetError(
                f"the Iceberg table {self._address} was not created by an export", hint="Export into a new table."
            )
        return StructType.fromJson(json.loads(text))

    def _create(self, schema: Schema, spec: PartitionSpec, columns: ExportColumns) -> None:
        address, identifier = self._address, self._address.identifier
        if address.location is not None:
            self._require_unused(address.location)
        elif (address.catalog or "").startswith("sqlite:"):
            self._require_namespace_location()
        catalog = self._connected()
        with library_errors(f"create the table {address}"):
            try:
                if not catalog.namespace_exists(identifier[:-1]):
                    catalog.create_namespace(identifier[:-1])
            except Exception:  # If another run was first, a SQL catalog raises its database's own error.
                if not catalog.namespace_exists(identifier[:-1]):
                    raise
            try:
                catalog.create_table(
                    identifier,
                    schema,
                    location=None if address.location is None else _url(address.location),
                    partition_spec=spec,
                    properties={**_PROPERTIES, _COLUMNS: columns.written_type.json()},
                )
            except TableAlreadyExistsError:
                _log.debug("another run has created %s", address)
        if not self._load():
            raise IcebergError(f"the catalog does not list the table {address} that it has created")

    def _require_namespace_location(self) -> None:
        """Reject a new table without a location in a SQLite file, which has no warehouse in which to choose one."""
        catalog, namespace = self._connected(), self._address.identifier[:-1]
        with library_errors(f"read the namespace of {self._address}"):
            if catalog.namespace_exists(namespace) and catalog.load_namespace_properties(namespace).get("location"):
                return
        raise InvalidOptionError(
            f"the catalog {self._address.catalog} has no warehouse, so it cannot choose a location for {self._address}",
            hint="Give a directory or s3://BUCKET/PREFIX as the target, or name a catalog of ~/.pyiceberg.yaml.",
        )

    def _require_unused(self, location: Location) -> None:
        """Reject a location with a table that this catalog does not know, because each would hide the other's rows."""
        if location.child("data").list_files():
            raise TargetError(
                f"target {location} holds files of a table that is not in the catalog "
                f"{self._address.catalog_file or self._address.catalog}",
                hint="Use the catalog of the earlier runs, register the table in this one, or export elsewhere.",
            )
        require_empty(location, kind="an Iceberg table", allowed={"data", "metadata"})

    def _transact(self, prepare: Callable[[Transaction], None]) -> None:
        """Prepare a commit on the newest metadata and send it. Start again if another writer commits first."""
        assert self._layout is not None, "the target is being opened"
        for _ in commit_attempts(self._address):
            if not self._load():
                raise TargetError(f"the table {self._address} was dropped while the export ran")
            with library_errors(f"commit to {self._address}"):
                self._progress = read_progress(self._table, self._layout.names, shown=str(self._address))
                transaction = self._table.transaction()
                prepare(transaction)
                if self._send(transaction):
                    self._progress = read_progress(self._table, self._layout.names, shown=str(self._address))
                    return

    def _send(self, transaction: Transaction) -> bool:
        """Send a transaction once, and return False if another writer came first.

        `commit_transaction` is avoided. After a conflict it adds the files again, whatever the other writer added. It
        also deletes the manifests of a commit that is reported as a conflict, although that commit may have succeeded.
        """
        table, updates = self._table, transaction._updates  # noqa: SLF001  no public call commits only once
        if not updates:
            return True
        requirements = (*transaction._requirements, AssertTableUUID(uuid=table.metadata.table_uuid))  # noqa: SLF001
        snapshot = transaction.table_metadata.current_snapshot()
        new_id = None if snapshot is None or snapshot == table.current_snapshot() else snapshot.snapshot_id
        try:
            table._do_commit(updates, requirements)  # noqa: SLF001
        except (ForbiddenError, UnauthorizedError):
            raise
        except Exception as error:
            reason = f"{type(error).__name__}: {str(error).partition(chr(10))[0]}"
            try:
                self._load()
            except ExactlogError:
                raise unknown_outcome(self._address, reason) from error
            if new_id is None or self._table.snapshot_by_id(new_id) is None:
                if isinstance(error, CommitFailedException):
                    return False
                raise unknown_outcome(self._address, reason) from error
        self._write_version_hint()
        return True

    def _change_schema(self, columns: ExportColumns, transaction: Transaction) -> None:
        """Give the table the wanted columns. A widened column gets a new id, so all files are rewritten with it."""
        table, stored, wanted = self._table, self._stored_type(), columns.written_type
        fields, last_id = table.schema().fields, table.metadata.last_column_id
        if iceberg_schema(stored, fields, last_id).as_struct() != table.schema().as_struct():
            raise SchemaDiffersError(
                f"another program has changed the columns of {self._address}",
                hint="Undo the change, or export into a new table.",
            )
        require_only_new_fields(self._address, stored, columns, can_widen=True)
        widened = {
            name for name in stored.names if needs_rewrite(StructType([stored[name]]), StructType([wanted[name]]))
        }
        if not widened and covers(stored, wanted):
            return
        if widened & set(self.layout().partition_by):
            raise SchemaDiffersError(f"the type of a partition column of {self._address} cannot change")
        schema = iceberg_schema(wanted, [field for field in fields if field.name not in widened], last_id)
        schema = Schema(*schema.fields, schema_id=1 + max(table.schemas()))
        updates = (AddSchemaUpdate(schema=schema), SetCurrentSchemaUpdate.model_validate({"schema-id": -1}))
        unchanged = AssertCurrentSchemaId.model_validate({"current-schema-id": table.schema().schema_id})
        transaction._stage(updates, (unchanged,))  # noqa: SLF001  no public call replaces a type
        transaction.set_properties({_COLUMNS: wanted.json()})
        if widened:
            _log.warning("a column of %s gets a wider type, so the export rewrites the table", self._address)
            self._rewrite(columns, transaction)

    def _rewrite(self, columns: ExportColumns, transaction: Transaction) -> None:
        layout = replace(self.layout(), schema=arrow_io.schema_to_pyarrow(transaction.table_metadata.schema()))
        progress = replace(self._progress, rewrites=self._progress.rewrites + 1).as_property()
        tasks = list(self._table.scan().plan_files())
        rewrites = Rewrites(self._options, layout, columns)
        try:
            rewrites.run(
                partial(_copy_file, metadata=self._table.metadata, properties=self._table.io.properties), tasks
            )
        except BaseException:
            rewrites.discard()
            raise
        with transaction.update_snapshot(progress).overwrite() as snapshot:
            for task in tasks:
                snapshot.delete_data_file(task.file)
            for data_file in self._data_files(rewrites.added, transaction):
                snapshot.append_data_file(data_file)
        transaction.set_properties(progress)

    def _data_files(self, files: Sequence[WrittenFile], transaction: Transaction) -> list[DataFile]:
        """Describe files for a manifest. `add_files` would guess their partitions from truncated statistics."""
        metadata, layout = transaction.table_metadata, self.layout()
        schema = metadata.schema()
        plan, ids = (
            arrow_io.compute_statistics_plan(schema, metadata.properties),
            arrow_io.parquet_path_to_id_mapping(schema),
        )
        types = arrow_io.schema_to_pyarrow(schema)

        def describe(file: WrittenFile) -> DataFile:
            location = layout.root.child(file.path)
            with open_parquet(location) as parquet:
                statistics = arrow_io.data_file_statistics_from_parquet_metadata(parquet.metadata, plan, ids)
            values = [
                _partition_value(file.partition_values[name], types.field(name).type) for name in layout.partition_by
            ]
            return DataFile.from_args(
                content=DataFileContent.DATA,
                file_path=_url(location),
                file_format=FileFormat.PARQUET,
                partition=Record(*values),
                file_size_in_bytes=file.size_bytes,
                spec_id=metadata.default_spec_id,
                **statistics.to_serialized_dict(),
            )

        with ThreadPoolExecutor(_THREADS) as pool:
            return list(pool.map(describe, files))

    def _write_version_hint(self) -> None:
        """Name the current metadata file for readers that open the table by its directory, without the catalog."""
        if self._address.location is None:
            return
        hint = self._location().child("metadata/version-hint.text")
        text = self._table.metadata_location.rpartition("/")[2].removesuffix(".metadata.json").encode()
        if hint.read() == text:
            return
        written = replace(hint, path=f"{hint.path}.{uuid4().hex}") if hint.is_local else hint
        with hint.errors("write"):
            with hint.filesystem().open_output_stream(written.path) as stream:
                stream.write(text)
            if hint.is_local:
                Path(written.path).replace(hint.path)


def _copy_file(task: FileScanTask, rewrite: Rewrite, *, metadata: TableMetadata, properties: Mapping[str, str]) -> None:
    """Write a file again with the wanted columns, and without the rows that delete files remove."""
    columns = rewrite.columns
    io = ExportFileIO(properties, rewrite.layout.root.s3)
    scan = arrow_io.ArrowScan(metadata, io, metadata.schema(), AlwaysTrue())
    convert = partial(convert_rows, schema=columns.arrow_schema, has_binary_floats=columns.has_binary_floats)
    rewrite.write(convert(pa.table(batch)) for batch in scan.to_record_batches([task]))


def _partition_value(text: str | None, kind: pa.DataType) -> object:
    value = pa.array([text], pa.string()).cast(kind)
    return (value.cast(pa.int32()) if pa.types.is_date(kind) else value)[0].as_py()


def _url(location: Location) -> str:
    return f"file://{location.path}" if location.is_local else location.url


def _is_same_place(one: Location, other: Location) -> bool:
    if one.is_local and other.is_local:
        return Path(one.path).resolve() == Path(other.path).resolve()
    return one.url == other.url
