"""A Delta table as the target of an export.

Tasks write the Parquet files and delta-rs writes the commit, so no jar is needed. The commit contains both the files
and the export's progress (see `delta_progress`). Each attempt to commit loads the newest snapshot and checks that the
progress is still the one from which the files were planned.
"""

import json
import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pyarrow as pa
from deltalake import Schema
from deltalake.exceptions import DeltaError as LibraryError
from msgspec.structs import replace
from pyspark.sql.types import StructType

from exactlog.core.log.commit_spans import SpanLookup
from exactlog.pipeline.export import delta_files
from exactlog.pipeline.export.columns import ExportColumns, ValueSchemaError
from exactlog.pipeline.export.delta_checksum import MODULUS, checksum
from exactlog.pipeline.export.delta_files import Rewrite
from exactlog.pipeline.export.delta_log import Change, DeltaError, DeltaLog, StoredFile, first_line
from exactlog.pipeline.export.delta_progress import (
    CHECKSUM_ID,
    MARKS_ID,
    UPSERT_ID,
    DeltaProgress,
    progress_transactions,
)
from exactlog.pipeline.export.evolution import convert_rows, covers, extended, needs_rewrite
from exactlog.pipeline.export.files import FileLayout, FilesMissingError, WrittenFile, discard_files, require_visible
from exactlog.pipeline.export.key_search import open_parquet
from exactlog.pipeline.export.partitioning import log_names, partition_columns
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.table_events import truncated_offsets
from exactlog.pipeline.export.target import (
    ExportConflictError,
    KeyOrderUnknownError,
    SchemaDiffersError,
    TargetError,
    commit_attempts,
    conflict_at,
    make_directory,
    require_empty,
    require_only_new_fields,
    require_same_partitions,
)
from exactlog.pipeline.export.upsert import Upserts
from exactlog.pipeline.locations import Location, StorageError

if TYPE_CHECKING:
    from exactlog.pipeline.export.key_versions import KeyVersions

_log = logging.getLogger("exactlog.pipeline")

_STAGING: Final = "_exactlog/staging"
_VACUUM_INTERVAL_S_MAX: Final = 3600
_ABANDONED_S: Final = 24 * 3600
"""The age at which a staged file or a mark cannot belong to a commit in progress."""


class DeltaTarget:
    """An `ExportTarget` that is a Delta table."""

    can_widen = True

    def __init__(
        self,
        location: Location,
        *,
        is_upsert: bool = False,
        partition_by: Sequence[str] = (),
        accepted_losses: Collection[str] = (),
    ) -> None:
        self._location = location
        self._is_upsert = is_upsert
        self._partition_by = partition_by
        self._log = DeltaLog(location)
        self._progress = DeltaProgress(location, accepts_loss="target-restored" in accepted_losses)
        self._planned: set[tuple[str, int]] = set()
        self._layout = FileLayout(location)
        self._upserts = Upserts(self._layout)
        self._accepts_mixed_keys = "schema-differs" in accepted_losses
        self._key_versions: KeyVersions | None = None
        self._spans: SpanLookup | None = None
        self._columns: ExportColumns | None = None
        self._compacted_version: int | None = None
        self._vacuumed_at: float | None = None

    def order_by_commit(self, spans: SpanLookup) -> None:
        self._spans = spans

    def stored_type(self) -> StructType | None:
        if not self._log.exists():
            return None
        self._log.load()
        return self._stored_type()

    def open(self, columns: ExportColumns) -> None:
        schema, partition_by = _delta_schema(columns.written_type), partition_columns(columns, self._partition_by)
        if not self._log.exists():
            require_empty(self._location, kind="a Delta table")
            self._log.create(schema, partition_by)
        self._layout = FileLayout(self._location, "delta", partition_by, log_names(columns))
        if '"timestamp_ntz"' in columns.written_type.json():
            # delta-rs enables this feature when it adds a column, but not in a rewrite, after which no reader could
            # open the table.
            self._transact(partial(self._change_of_schema, widens=False), columns)
        self._transact(self._change_of_schema, columns)
        # A rejected change leaves the target usable.
        self._columns, self._upserts = columns, Upserts(self._layout, self._spans)
        if self._is_upsert:
            self._vacuum_upsert_state()
            if self._location.is_local:
                make_directory(Path(self.layout().root.path))

    def exported(self, topic_id: str, partition: int) -> ExportedUpTo | None:
        self._planned.add((topic_id, partition))
        return self._progress.exported(self._log.table, topic_id, partition)

    def layout(self) -> FileLayout:
        if not self._is_upsert:
            return self._layout
        return FileLayout(self._location.child(_STAGING), "staging", self._layout.partition_by, self._layout.names)

    def commit(
        self,
        files: Sequence[WrittenFile],
        reached: Mapping[tuple[str, int], ExportedUpTo],
        *,
        before: Mapping[tuple[str, int], int | None],
    ) -> None:
        root, planned_version = self.layout().root, self._log.table.version()
        restore = self._progress.last_restore(self._log.table)

        def prepare(rewrite: Rewrite) -> Change:
            self._require_unchanged(before, restore)
            try:
                require_visible(root, files)
            except FilesMissingError as error:
                error.retryable = self._log.table.version() > planned_version  # That may have been a VACUUM.
                raise
            restored = self._progress.restored_progress(self._log.table, self._planned)
            transactions = progress_transactions({**restored, **reached}, base=self._log.table.version())
            if self._is_upsert:
                return self._merge(files, transactions, rewrite)
            return Change(added=files, transactions=transactions)

        try:
            self._transact(prepare, self._wanted)
        except (ExportConflictError, SchemaDiffersError, FilesMissingError, KeyOrderUnknownError, DeltaError):
            discard_files(root, files)
            raise
        if self._is_upsert:
            discard_files(root, files)

    def maintain(self) -> None:
        if self._compacted_version != self._log.table.version():
            if delta_files.files_to_merge(self._log.files(), is_upsert=self._is_upsert):
                self._transact(self._compaction, self._wanted)
            self._compacted_version = self._log.table.version()
        interval_s = min(_VACUUM_INTERVAL_S_MAX, delta_files.retention_s(self._log))
        if self._vacuumed_at is None or time.monotonic() - self._vacuumed_at >= interval_s:
            self._vacuumed_at = time.monotonic()
            self._log.load()
            try:
                delta_files.vacuum(self._log)
            except LibraryError as error:
                raise DeltaError(f"the vacuum of {self._location} failed: {first_line(error)}") from error
            if self._is_upsert:
                self._vacuum_upsert_state()

    def version(self) -> int | None:
        return self._log.table.version()

    def close(self) -> None:
        """Release nothing, because a Delta table needs no lock."""

    @property
    def _wanted(self) -> ExportColumns:
        assert self._columns is not None, "the target is open"
        return self._columns

    def _stored_type(self) -> StructType:
        return StructType.fromJson(json.loads(self._log.table.schema().to_json()))

    def _transact(self, prepare: Callable[[Rewrite], Change | None], columns: ExportColumns) -> None:
        """Prepare a change on the newest snapshot and commit it. Start again if another writer commits first."""
        for _ in commit_attempts(self._location):
            self._log.load()
            rewrite = Rewrite(self._layout, columns)
            try:
                is_accepted = self._check_expired_commits()
                change = prepare(rewrite) or (Change() if is_accepted else None)  # A commit records the acceptance.
                if change is None:
                    return
                transactions = {CHECKSUM_ID: self._checksum_after(change)}
            except BaseException as error:
                rewrite.discard()
                if isinstance(error, StorageError) and self._log.has_newer_version():
                    continue  # An OPTIMIZE and a VACUUM may have deleted a file of the snapshot.
                raise
            base = self._log.table.version()
            transactions |= self._progress.bookkeeping(self._log.table)
            change = replace(change, transactions={**change.transactions, **transactions})
            if self._log.commit(change):
                self._progress.note_commit(self._log.table, base, change.transactions)
                return
            rewrite.discard()

    def _check_expired_commits(self) -> bool:
        """Reject rows that a commit has changed which is no longer in the log. Return whether that was accepted."""
        expected = self._progress.checksum_before_expired_commits(self._log.table)
        if expected is None:
            return False
        self._require_same_mode()
        if self._checksum(self._log.files()) == expected:
            return False
        self._progress.reject_changed_rows()
        return True

    def _checksum_after(self, change: Change) -> int:
        total = self._progress.current_checksum(self._log.table)
        if total is None:
            total = self._checksum(self._log.files())
        if change.is_data_change:
            total += self._checksum(change.added) - self._checksum(change.removed)
        return total % MODULUS

    def _checksum(self, files: Sequence[StoredFile | WrittenFile]) -> int:
        return checksum(files, self._layout, is_upsert=self._is_upsert)

    def _require_unchanged(self, before: Mapping[tuple[str, int], int | None], restore: int | None) -> None:
        """Check that the snapshot accepts files that were planned on an earlier one."""
        if self._progress.last_restore(self._log.table) != restore:
            raise DeltaError(
                f"the table {self._location} was restored while the export ran; nothing of this step was added",
                hint="Run the export again. It exports the rows that the table lacks.",
            )
        self._require_same_mode()
        stored, wanted = self._stored_type(), self._wanted.written_type
        known = {key: None if (done := self.exported(*key)) is None else done.offset for key in before}
        if known != dict(before) or not covers(stored, wanted) or (self._is_upsert and not covers(wanted, stored)):
            raise conflict_at(self._location)

    def _require_same_mode(self) -> None:
        was_upsert = self._progress.identifier(self._log.table, UPSERT_ID) is not None
        if was_upsert != self._is_upsert and (was_upsert or self._log.table.file_uris()):
            raise SchemaDiffersError(
                f"{self._location} was exported {'with' if was_upsert else 'without'} upsert, unlike this run",
                hint="Export as the earlier runs did, or into another directory.",
            )

    def _require_plain_files(self) -> None:
        if not self._log.has_plain_files():
            raise TargetError(
                f"cannot rewrite the files of {self._location}, because it uses deletion vectors or column mapping",
                hint="Remove that feature with Delta's ALTER TABLE DROP FEATURE, or export into another directory.",
            )

    def _change_of_schema(self, rewrite: Rewrite, *, widens: bool = True) -> Change | None:
        """Prepare the commit that gives the table the wanted columns. Earlier rows have NULL in a new field."""
        self._require_same_mode()
        stored, wanted = self._stored_type(), rewrite.columns.written_type
        require_only_new_fields(self._location, stored, wanted, can_widen=True)
        require_same_partitions(self._location, self._log.table.metadata().partition_columns, self._layout.partition_by)
        if widens and needs_rewrite(stored, wanted):
            self._require_plain_files()
            _log.warning("a column of %s gets a wider type, so the driver rewrites the table", self._location)
            files = self._log.files()
            for file in files:
                rewrite.write(rewrite.read(file))
            return Change(added=rewrite.added, removed=files, new_schema=_delta_schema(wanted))
        if not widens and "timestampNtz" in (self._log.table.protocol().writer_features or ()):
            return None
        grown = extended(stored, wanted, can_widen=False)
        assert isinstance(grown, StructType)
        new = StructType([field for field in grown if not covers(stored, StructType([field]))])
        return Change(new_fields=_delta_schema(new).fields) if new.fields else None

    def _merge(self, staged: Sequence[WrittenFile], transactions: Mapping[str, int], rewrite: Rewrite) -> Change:
        marks_id = self._progress.marks_id(self._log.table)
        removed: Sequence[StoredFile] = ()
        if staged:
            self._require_plain_files()
            new = pa.concat_tables(map(self._read_staged, staged))
            self._check_key_versions(new, rewrite)
            truncated = truncated_offsets([event for file in staged for event in file.events])
            removed, marks_id = self._upserts.merge(new, self._log.files(), marks_id, rewrite, truncated)
        own = {UPSERT_ID: self._log.table.version(), MARKS_ID: marks_id}
        return Change(added=rewrite.added, removed=removed, transactions={**transactions, **own})

    def _check_key_versions(self, new: pa.Table, rewrite: Rewrite) -> None:
        if (open_lookup := self._wanted.open_lookup) is None:
            return
        from exactlog.pipeline.export.key_versions import KeyVersions  # noqa: PLC0415  only a registry needs it

        self._key_versions = self._key_versions or KeyVersions(open_lookup, accepts_loss=self._accepts_mixed_keys)
        self._key_versions.check(new, self._log.files(), rewrite)

    def _read_staged(self, file: WrittenFile) -> pa.Table:
        with open_parquet(self.layout().root.child(file.path)) as parquet:
            return convert_rows(parquet.read(), self._wanted.arrow_schema)

    def _compaction(self, rewrite: Rewrite) -> Change | None:
        stored, wanted = self._stored_type(), self._wanted.written_type
        if not self._log.has_plain_files() or not covers(wanted, stored) or not covers(stored, wanted):
            return None  # The export could not write all that the files hold.
        files = self._log.files()
        groups = delta_files.files_to_merge(files, is_upsert=self._is_upsert)
        clustered = partial(rewrite.write_clustered, rows_per_file=delta_files.rows_per_file(files))
        for group in groups:
            (clustered if self._is_upsert else rewrite.write)(rows for file in group for rows in rewrite.read(file))
        removed = [file for group in groups for file in group]
        return Change(added=rewrite.added, removed=removed, is_data_change=False) if groups else None

    def _vacuum_upsert_state(self) -> None:
        now, staging = time.time(), self._location.child(_STAGING)
        kept_s = max(_ABANDONED_S, delta_files.retention_s(self._log))
        self._upserts.marks.vacuum(self._progress.marks_id(self._log.table), before_s=now - kept_s)
        for file in staging.list_files():
            if file.mtime_ns < (now - _ABANDONED_S) * 1e9:
                staging.child(file.base_name).delete()


def _delta_schema(columns: StructType) -> Schema:
    try:
        return Schema.from_json(columns.json())
    except Exception as error:
        raise ValueSchemaError(f"Delta has no type for a column of the export: {first_line(error)}") from error
