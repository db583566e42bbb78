"""A Delta table's log, on a local disk or in a bucket: snapshots, and commits that are never rebased.

A commit takes the version after the snapshot on which it was prepared, or it fails. The caller then loads the new
snapshot and checks again. So no commit builds on a version that the export has not seen, whoever else writes.
"""

import json
import logging
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from msgspec import Struct

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.export.delta.commit_file import create_commit_file, is_respelled
from exactlog.pipeline.export.delta.retention import CHECKPOINT_RETENTION, FILE_RETENTION, LOG_RETENTION, Retention
from exactlog.pipeline.export.table.files import StoredFile, WrittenFile, sync_files, sync_path
from exactlog.pipeline.export.table.target import (
    TableMissingError,
    TargetError,
    make_directory,
    table_missing,
    unknown_outcome,
)
from exactlog.pipeline.locations import Location, StorageError
from exactlog.secret_text import first_line, safe_cause
from exactlog.user_paths import is_present

if TYPE_CHECKING:
    from deltalake import DeltaTable, Field, Schema
    from deltalake.transaction import AddAction, RemoveAction
    from pyspark.sql.types import StructType

_log = logging.getLogger("exactlog.pipeline")

LOG: Final = "_delta_log"
_COMMIT_ID: Final = "exactlogCommitId"
_CHECKPOINT_INTERVAL: Final = 10
"""Spark's default. With that of delta-rs, which is 100, each load would read 50 commits on average."""
_CHECKPOINTS_PER_CLEANUP: Final = 10
"""A cleanup lists the whole log, so it is rare."""
_REREAD_COMMITS_MAX: Final = 100
"""The checkpoint interval of delta-rs. It bounds the requests for a table that has lost its `_last_checkpoint`."""


class DeltaError(ExactlogError):
    """The Delta library reported an error. The message includes the library's own."""

    code = "delta-failed"


class Change(Struct, frozen=True, kw_only=True):
    """The contents of one commit.

    Attributes:
        restated: add actions that give stored files new statistics.
        changes: the files for the change data feed.
        transactions: the value of each transaction identifier.
        is_data_change: False if the rows only move between files. Streaming readers then skip the commit.
        new_schema: if given, the commit replaces the schema, and `removed` lists all files unless some are restated.
        new_fields: if given, the commit only adds these columns, or their new nested fields.
        new_protocol: if given, the commit holds this `protocol` action.
    """

    added: Sequence[WrittenFile] = ()
    removed: Sequence[StoredFile] = ()
    restated: Sequence[Mapping[str, Any]] = ()
    changes: Sequence[WrittenFile] = ()
    transactions: Mapping[str, int] = {}
    is_data_change: bool = True
    new_schema: "Schema | None" = None
    new_fields: "Sequence[Field]" = ()
    new_protocol: Mapping[str, object] | None = None


class DeltaLog:
    """The log of one table, and the snapshot that was loaded last."""

    def __init__(self, location: Location) -> None:
        self.location = location
        self._table: DeltaTable | None = None
        self._opened_with: dict[str, str] | None = None
        self._stamp: tuple[int, int] | None = None
        self._recent = _RecentFiles(location)

    @property
    def table(self) -> "DeltaTable":
        assert self._table is not None, "a snapshot has been loaded"
        return self._table

    def exists(self) -> bool:
        """Return whether the log has a file. It is empty while another run creates the table, or died doing so."""
        log = self.location.child(LOG)
        if self.location.is_local:
            with log.errors("list"):
                return is_present(Path(log.path)) and Path(log.path).is_dir() and any(Path(log.path).iterdir())
        is_found = log.child("_last_checkpoint").info().is_file or bool(log.list_entries())
        if self._table is not None and not is_found:
            raise table_missing(self.location)
        return is_found

    def load(self) -> None:
        """Load the newest snapshot. Raises `TargetError`, or `StorageError` if a bucket cannot be reached."""
        from deltalake.exceptions import DeltaError as LibraryError  # noqa: PLC0415  optional dependency
        from deltalake.exceptions import TableNotFoundError  # noqa: PLC0415

        if self._stamp is not None and not self.has_newer_version() and self._stamp == self._commit_stamp():
            self._renew_keys()
            return
        try:
            self._open()
        except LibraryError as error:
            is_missing = isinstance(error, TableNotFoundError) or "not found" in str(error)
            if is_missing and self._table is not None and not self.location.is_local:
                raise table_missing(self.location) from safe_cause(error)
            self._check_readable()
            # A following run waits out the library's other errors without a limit.
            is_unlisted = isinstance(error, TableNotFoundError) and not self.location.is_local
            kind = TableMissingError if is_unlisted else TargetError
            raise kind(
                f"target {self.location} is not a Delta table: {first_line(error)}",
                hint=self.location.hint_after_retry(f"Check the address, and the files in its {LOG}."),
            ) from safe_cause(error)
        self._stamp = self._commit_stamp()

    def _check_readable(self) -> None:
        """Raise `StorageError` if a proxy hides the log or this user may not read it. The library calls it invalid."""
        log = self.location.child(LOG)
        if not log.is_local:
            log.child("_last_checkpoint").read()
        elif self.exists():
            with log.errors("read"):
                for path in Path(log.path).iterdir():
                    if is_present(path) and path.is_file():
                        path.open("rb").close()

    def _open(self, version: int | None = None) -> None:
        options = storage_options(self.location)
        self._table = open_table(self.location, version)
        self._opened_with = options
        self._recent = _RecentFiles(self.location)

    def _renew_keys(self) -> None:
        """Open the same snapshot again if there are new keys, because delta-rs keeps those that it was opened with."""
        if storage_options(self.location) != self._opened_with:
            self._open(self.table.version())

    def _commit_stamp(self) -> tuple[int, int] | None:
        """Identify the file of the snapshot's commit, which changes if the log is cleaned up or created again."""
        info = commit_file(self.location, self.table.version()).info()
        return (info.size, info.mtime_ns) if info.is_file else None

    def columns(self) -> "StructType":
        from pyspark.sql.types import StructType  # noqa: PLC0415  optional dependency

        return StructType.fromJson(json.loads(self.table.schema().to_json()))

    def retention(self) -> Retention:
        return Retention(self.table.metadata().configuration)

    def create(self, schema: "Schema", partition_by: Sequence[str]) -> None:
        """Write version 0, unless another run was first."""
        from deltalake.exceptions import DeltaError as LibraryError  # noqa: PLC0415  optional dependency

        if self.location.is_local:
            self._create_on_disk(schema, partition_by)
            return
        try:
            with self.location.errors("create"):
                _create(self.location, schema, partition_by)
        except LibraryError as error:
            if not self.exists():
                raise TargetError(f"cannot create target {self.location}: {first_line(error)}") from safe_cause(error)

    def files(self) -> list[StoredFile]:
        """List the data files of the snapshot."""
        import pyarrow as pa  # noqa: PLC0415  optional dependency
        import pyarrow.compute as pc  # noqa: PLC0415

        self._renew_keys()
        with snapshot_errors(self.location):
            actions = pa.table(self.table.get_add_actions(flatten=False))
        if not self.location.is_local:
            self._recent.require_in(actions["path"].to_pylist() if actions.num_rows else [], self.table.version())
        if not actions.num_rows:
            return []
        names = self.table.metadata().partition_columns
        texts = [pc.struct_field(actions["partition"], [name]).cast(pa.string()).to_pylist() for name in names]
        columns = (actions[name].to_pylist() for name in ("path", "size_bytes", "num_records", "modification_time"))
        return [
            StoredFile(unquote(path), path, size, rows, modified, dict(zip(names, values, strict=True)))
            for path, size, rows, modified, *values in zip(*columns, *texts, strict=True)
        ]

    def has_newer_version(self) -> bool:
        return commit_file(self.location, self.table.version() + 1).info().is_file is True

    def commit(self, change: Change) -> bool:
        """Commit durably as the next version, and advance the snapshot. Return False if another writer took it.

        Raises:
            DeltaError: the library rejected the commit. The table is unchanged.
            OutcomeUnknownError: the commit may or may not have happened, so its files must be kept.
        """
        from deltalake.exceptions import DeltaError as LibraryError  # noqa: PLC0415  optional dependency
        from deltalake.transaction import CommitProperties, PostCommitHookProperties, Transaction  # noqa: PLC0415

        self._renew_keys()
        table, commit_id = self.table, uuid.uuid4().hex
        version = table.version() + 1
        properties = CommitProperties(
            custom_metadata={_COMMIT_ID: commit_id},
            max_commit_retries=0,
            app_transactions=[Transaction(name, value) for name, value in change.transactions.items()],
        )
        respelled = {} if change.new_fields else self.retention().respelled
        hooks = PostCommitHookProperties(create_checkpoint=False, cleanup_expired_logs=False)
        try:
            with self.location.waiting():
                if change.new_fields:
                    table.alter.add_columns(
                        list(change.new_fields), commit_properties=properties, post_commithook_properties=hooks
                    )
                elif (
                    change.new_protocol
                    or respelled
                    or change.restated
                    or change.changes
                    or any(is_respelled(file.logged_path) for file in change.removed)
                ):
                    self._write_commit_file(change, version, commit_id, respelled)
                else:
                    table.create_write_transaction(
                        _actions(change),
                        "append" if change.new_schema is None else "overwrite",
                        change.new_schema or table.schema(),
                        partition_by=table.metadata().partition_columns,
                        commit_properties=properties,
                        post_commithook_properties=hooks,
                    )
        except (LibraryError, OSError) as error:
            # A commit can succeed although its response is lost.
            if self._id_of_commit(version, error) != commit_id:
                return False
        if respelled:
            _log.warning(
                "the export stored the unchanged retention of %s as %s, because delta-rs misreads other spellings",
                self.location,
                respelled,
            )
        with self.location.errors("sync"):
            sync_files(self.location, [f"{LOG}/{commit_name(version)}"])  # delta-rs syncs nothing.
        with snapshot_errors(self.location):
            table.update_incremental()
        if table.version() < version:
            raise unknown_outcome(self.location, f"version {version} was accepted, but is not in the log")
        self._stamp = self._commit_stamp()
        try:
            with self.location.waiting():
                self._checkpoint(version)
        except (LibraryError, OSError) as error:  # The commit is complete, and readers only get slower.
            _log.warning("the export could not write a checkpoint of %s: %s", self.location, first_line(error))
        return True

    def _write_commit_file(self, change: Change, version: int, commit_id: str, new_settings: Mapping[str, str]) -> None:
        metadata = self.table.metadata()
        now_ms = time.time_ns() // 1_000_000
        actions: list[dict[str, Any]] = [
            {"commitInfo": {"timestamp": now_ms, "operation": "WRITE", _COMMIT_ID: commit_id}},
            *({"txn": {"appId": name, "version": value}} for name, value in change.transactions.items()),
        ]
        if change.new_protocol is not None:
            actions.append({"protocol": change.new_protocol})
        if change.new_schema is not None or new_settings:
            schema = change.new_schema or self.table.schema()
            settings = {**metadata.configuration, **new_settings}
            described = {"id": metadata.id, "name": metadata.name, "description": metadata.description}
            stored = {"format": {"provider": "parquet", "options": {}}, "schemaString": schema.to_json()}
            rest = {"partitionColumns": metadata.partition_columns, "configuration": settings}
            actions.append({"metaData": {**described, **stored, **rest, "createdTime": metadata.created_time}})
        for file in change.added:
            own = {"path": file.path, "modificationTime": file.modified_ms, "stats": file.stats}
            actions.append({"add": own | _file_fields(file, change)})
        actions += ({"add": action} for action in change.restated)
        for file in change.changes:
            own = {"path": file.path, "dataChange": False}
            actions.append({"cdc": _file_fields(file, change) | own})
        for old in change.removed:
            own = {"path": old.logged_path, "deletionTimestamp": now_ms, "extendedFileMetadata": True}
            actions.append({"remove": own | _file_fields(old, change)})
        create_commit_file(commit_file(self.location, version), actions)

    def _checkpoint(self, version: int) -> None:
        """Write a checkpoint and delete expired commits, if they are due."""
        settings = self.table.metadata().configuration
        interval = max(1, int(settings.get("delta.checkpointInterval", _CHECKPOINT_INTERVAL)))
        if version % interval or not self.retention().allows_checkpoints:
            return
        self.table.create_checkpoint()
        sync_files(self.location, [f"{LOG}/{checkpoint_name(self.table.version())}", f"{LOG}/_last_checkpoint"])
        if version % (interval * _CHECKPOINTS_PER_CLEANUP) == 0:
            self._delete_expired_commits()
        self._stamp = None  # Only a new snapshot starts from the checkpoint.

    def _delete_expired_commits(self) -> None:
        retention = self.retention()
        if not (retention.cleans_log and retention.allows_deletion) or retention.log_s >= time.time():
            return
        if retention.checkpoints_s > retention.log_s:  # delta-rs deletes the checkpoints with the commits.
            _log.warning(
                "the export deletes no commits of %s, because its %s is longer than its %s",
                self.location,
                CHECKPOINT_RETENTION,
                LOG_RETENTION,
            )
            return
        self.table.cleanup_metadata()

    def _id_of_commit(self, version: int, error: Exception) -> str | None:
        """Return the id in the commit of a version, or None if another program wrote it."""
        try:
            info = commit_info(self.location, version)
        except StorageError:
            raise unknown_outcome(self.location, first_line(error)) from safe_cause(error)
        if info is not None:
            return info.get(_COMMIT_ID)
        if self.location.is_local:
            raise DeltaError(f"the commit to {self.location} failed: {first_line(error)}") from safe_cause(error)
        raise unknown_outcome(self.location, first_line(error)) from safe_cause(
            error
        )  # The request may still be on its way.

    def _create_on_disk(self, schema: "Schema", partition_by: Sequence[str]) -> None:
        """Write version 0 in a temporary directory, and link it into the log once it is durable."""
        path = Path(self.location.path)
        make_directory(path / LOG)
        with tempfile.TemporaryDirectory(prefix=".creating-", dir=path) as temporary:
            _create(Location(temporary), schema, partition_by)
            made = Path(temporary) / LOG / commit_name(0)
            sync_path(made)
            try:
                (path / LOG / made.name).hardlink_to(made)
            except FileExistsError:
                return
        for directory in (path / LOG, path, path.parent):
            sync_path(directory)


class _RecentFiles:
    """The files that the commits after the last checkpoint add and remove, from reads that are known to be whole.

    delta-rs takes an empty response for a commit without actions. An upsert would then miss rows that it must replace.
    """

    def __init__(self, table: Location) -> None:
        self._table = table
        self._version: int | None = None
        self._added: set[str] = set()
        self._removed: set[str] = set()  # As the log spells them, because another spelling removes nothing.

    def require_in(self, logged_paths: Sequence[str], version: int) -> None:
        """Raise `StorageError` if the files that delta-rs lists for a version contradict its commits."""
        start = last_checkpoint(self._table) if self._version is None else self._version
        for number in range(max(start, version - _REREAD_COMMITS_MAX) + 1, version + 1):
            self._apply(commit_file(self._table, number).read())
        self._version = version
        if wrong := self._added.difference(map(unquote, logged_paths)) | self._removed.intersection(logged_paths):
            raise StorageError(
                f"two reads of the log of {self._table} disagree about {min(wrong)}; "
                "a proxy may have responded in the bucket's place"
            )

    def _apply(self, commit: bytes | None) -> None:
        if commit is None:  # It has expired, and may have undone any earlier one.
            self._added, self._removed = set(), set()
            return
        actions = [json.loads(line) for line in commit.splitlines() if b'"add"' in line or b'"remove"' in line]
        added, removed = ({each[kind]["path"] for each in actions if each.get(kind)} for kind in ("add", "remove"))
        self._added = self._added.difference(map(unquote, removed)).union(map(unquote, added))
        self._removed = (self._removed | removed) - added


def open_table(location: Location, version: int | None = None) -> "DeltaTable":
    from deltalake import DeltaTable  # noqa: PLC0415  optional dependency
    from deltalake.exceptions import DeltaError as LibraryError  # noqa: PLC0415

    with location.errors("read"):
        if not location.is_local:
            with suppress(LibraryError):  # One bad response makes a log look invalid. A real fault occurs again.
                return DeltaTable(location.url, version=version, storage_options=storage_options(location))
        return DeltaTable(location.url, version=version, storage_options=storage_options(location))


@contextmanager
def snapshot_errors(location: Location) -> Iterator[None]:
    """Raise `StorageError` if a query of an open snapshot fails.

    delta-rs may keep neither the files nor the transaction identifiers in memory. It then reads the log for each query.
    """
    from deltalake.exceptions import DeltaError as LibraryError  # noqa: PLC0415  optional dependency

    try:
        with location.errors("read"):
            yield
    except LibraryError as error:
        raise StorageError(f"cannot read {location}: {first_line(error)}") from safe_cause(error)


def storage_options(location: Location) -> dict[str, str] | None:
    """Return the settings with which delta-rs reaches a location."""
    return None if location.store is None else location.store.delta_options()


def commit_info(location: Location, version: int) -> dict[str, Any] | None:
    """Read the `commitInfo` of a version, or return None if its file is missing.

    `DeltaTable.history` is no substitute, because it misnumbers versions when its snapshot is stale.
    """
    content = commit_file(location, version).read()
    if content is None:
        return None
    actions = (json.loads(line) for line in content.splitlines() if b'"commitInfo"' in line)
    return next((action["commitInfo"] for action in actions if action.get("commitInfo")), {})


def added_names(location: Location, version: int) -> set[str]:
    """Return the names of the data files that a commit adds, without their directories."""
    lines = (commit_file(location, version).read() or b"").splitlines()
    actions = (json.loads(line).get("add") for line in lines if b'"add"' in line)
    return {unquote(action["path"]).rpartition("/")[2] for action in actions if action}


def last_checkpoint(table: Location) -> int:
    """Return its version, or -1. The protocol makes this file a hint, which may be missing or incomplete."""
    try:
        return int(json.loads(table.child(f"{LOG}/_last_checkpoint").read() or b"")["version"])
    except ValueError, KeyError:
        return -1


def commit_file(location: Location, version: int) -> Location:
    return location.child(f"{LOG}/{commit_name(version)}")


def commit_name(version: int) -> str:
    return f"{version:020d}.json"


def checkpoint_name(version: int) -> str:
    return f"{version:020d}.checkpoint.parquet"


def _create(location: Location, schema: "Schema", partition_by: Sequence[str]) -> None:
    from deltalake.transaction import (  # noqa: PLC0415  optional dependency
        CommitProperties,
        create_table_with_add_actions,
    )

    create_table_with_add_actions(
        location.url,
        schema,
        [],
        partition_by=list(partition_by),
        configuration={FILE_RETENTION: "interval 7 days"},
        storage_options=storage_options(location),
        commit_properties=CommitProperties(max_commit_retries=0),
    )


def _file_fields(file: WrittenFile | StoredFile, change: Change) -> dict[str, Any]:
    return {"size": file.size_bytes, "partitionValues": file.partition_values, "dataChange": change.is_data_change}


def _actions(change: Change) -> "list[AddAction | RemoveAction]":
    from deltalake.transaction import AddAction, RemoveAction  # noqa: PLC0415  optional dependency

    now_ms, is_change = time.time_ns() // 1_000_000, change.is_data_change
    added = [
        AddAction(
            path=file.path,
            size=file.size_bytes,
            partition_values=file.partition_values,
            modification_time=file.modified_ms,
            data_change=is_change,
            stats=file.stats,
        )
        for file in change.added
    ]
    if change.new_schema is not None:
        return [*added]  # An overwrite finds the old files itself.
    removed = [
        RemoveAction(file.path, is_change, now_ms, file.size_bytes, file.partition_values) for file in change.removed
    ]
    return [*added, *removed]
