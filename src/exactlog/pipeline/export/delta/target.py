"""A Delta table as the target of an export.

Tasks write the Parquet files and delta-rs writes the commit, so no jar is needed. The commit contains both the files
and the export's progress (see `delta.progress`). Each attempt to commit loads the newest snapshot and checks that the
progress is still the one from which the files were planned.
"""

import logging
import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from deltalake import Schema
from deltalake.exceptions import DeltaError as LibraryError
from msgspec.structs import replace
from pyspark.sql.types import DateType, StructField, StructType

from exactlog.core.log.commit_spans import SpanLookup
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.columns.evolution import covers, extended, needs_rewrite
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.delta import checkpoints, cleanup
from exactlog.pipeline.export.delta.absent_columns import restated_files, with_null_columns
from exactlog.pipeline.export.delta.features import DeltaFeatures, enable_local_times
from exactlog.pipeline.export.delta.log import Change, DeltaError, DeltaLog
from exactlog.pipeline.export.delta.progress import (
    CHECKSUM_ID,
    COLUMN_ID,
    MARKS_ID,
    UPSERT_ID,
    DeltaProgress,
    progress_transactions,
    stored_offsets,
)
from exactlog.pipeline.export.delta.store_check import check_conditional_writes
from exactlog.pipeline.export.options import TableOptions
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.state import ExportState, Key, is_unchanged, read_state, topics_in
from exactlog.pipeline.export.table.checksum import MODULUS, hash_of_files
from exactlog.pipeline.export.table.files import (
    FileLayout,
    FilesMissingError,
    WrittenFile,
    discard_files,
    require_visible,
    sync_path,
)
from exactlog.pipeline.export.table.fitting import merged, require_fitting, whole_table
from exactlog.pipeline.export.table.partitioning import initial_partitioning, table_layout
from exactlog.pipeline.export.table.rewrite import (
    CHANGE_FOLDER,
    FileRewrite,
    Rewrites,
    compact,
    copy_files,
    count_rows,
    files_to_merge,
)
from exactlog.pipeline.export.table.target import (
    REJECTIONS,
    MergeOutcome,
    TargetError,
    commit_attempts,
    conflict_at,
    make_directory,
    require_empty,
    require_same_mode,
    require_same_partitions,
    target_location,
)
from exactlog.pipeline.export.upsert.merges import Upserts
from exactlog.pipeline.locations import Location, StorageError
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.tasks import Tasks
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.secret_text import first_line, safe_cause

_log = logging.getLogger("exactlog.pipeline")

_MISREAD: Final = re.compile(r"\\|%[0-9A-Fa-f]{2}")
_PERIOD: Final = "exactlog.period.v1"
"""The metadata key of a partition column that the export computes, with a value such as `day(created_at)`."""
_VACUUM_INTERVAL_S_MAX: Final = 3600


class DeltaTarget:
    """An `ExportTarget` that is a Delta table."""

    can_widen = True

    def __init__(self, target: str | Path, options: TableOptions, tasks: Tasks) -> None:
        location = target_location(target)
        if _MISREAD.search(location.path):
            raise InvalidOptionError(
                f"the Delta library misreads the target {location}, which has a backslash or an escape such as %20",
                hint="Use a path without them.",
            )
        self.state_of_merge: Callable[[MergeOutcome], ExportState] = lambda _: ExportState()
        self._location = location
        self._options = options
        self._tasks = tasks
        self._is_upsert = options.upsert
        self._log = DeltaLog(location)
        self._progress = DeltaProgress(location, accepts_loss="target-restored" in options.accepted_losses)
        self._planned: set[Key] = set()
        self._layout = FileLayout(location)
        self._upserts: Upserts | None = None
        self._spans: SpanLookup | None = None
        self._columns: ExportColumns | None = None
        self._compacted_version: int | None = None
        self._vacuumed_at: float | None = None

    def order_by_commit(self, spans: SpanLookup) -> None:
        self._spans = spans

    def last_merge(self) -> MergeOutcome:
        return MergeOutcome() if self._upserts is None else self._upserts.outcome

    def table_root(self) -> Location:
        return self._location

    def fixed_columns(self) -> Collection[str]:
        return self._layout.partition_sources

    def rewrite_files(self, rewrite: FileRewrite) -> None:
        def prepare(rewrites: Rewrites) -> Change | None:
            if not self._has_planned_layout():
                raise conflict_at(self._location)
            self._create_change_folder(rewrites)
            removed = rewrite(self._log.files(), rewrites)
            return Change(added=rewrites.added, removed=removed, changes=rewrites.changes) if removed else None

        self._transact(prepare, self._wanted)

    def stored_type(self) -> StructType | None:
        if not self._log.exists():
            return None
        self._load()
        return StructType([field for field in self._log.columns().toNullable() if _PERIOD not in field.metadata])

    def open(self, columns: ExportColumns) -> None:
        layout_of = partial(table_layout, self._location, "delta", columns, options=self._options)
        layout = layout_of(initial_partitioning(columns, self._options))
        periods = [StructField(each.name, DateType(), metadata={_PERIOD: str(each)}) for each in layout.periods]
        schema = _delta_schema(StructType([*columns.written_type, *periods]))
        is_new = not self._log.exists()
        if is_new:
            require_empty(self._location, kind="a Delta table")
        if self._columns is None and not (self._location.is_local or self._options.single_writer):
            check_conditional_writes(self._location, is_new=is_new)
        if is_new:
            self._log.create(schema, layout.partition_by)
        self._load()
        self._require_fitting(columns)
        self._layout = layout if self._options.partition_by else layout_of(self._stored_partitioning())
        self._require_same_partitions()
        if '"timestamp_ntz"' in columns.written_type.json():
            self._transact(lambda _: enable_local_times(self._log), columns)
        self._transact(partial(self._change_of_schema, columns), columns)
        # A rejected change leaves the target usable.
        self._columns = columns
        if self._is_upsert and self._upserts is None:
            self._upserts = Upserts(self._location, self._layout)
            self._vacuum_upsert_state()

    def stored_topics(self) -> dict[str, str | None]:
        if not self._log.exists():
            return {}
        self._log.load()
        return topics_in(stored_offsets(self._location, self._log.table.version()))

    def state(self, keys: Collection[Key], topics: Collection[str] = ()) -> ExportState:
        return read_state(self._entry, keys, topics)

    def _entry(self, topic_id: str, partition: int) -> ExportedUpTo | None:
        self._planned.add((topic_id, partition))
        return self._progress.exported(self._log.table, topic_id, partition)

    def layout(self) -> FileLayout:
        return self._layout if self._upserts is None else self._upserts.staging

    def commit(self, files: Sequence[WrittenFile], reached: ExportState, *, before: ExportState) -> None:
        root, planned_version = self.layout().root, self._log.table.version()
        restore = self._progress.last_restore(self._log.table)

        def prepare(rewrites: Rewrites) -> Change:
            self._require_unchanged(before, reached, restore)
            try:
                require_visible(root, files)
            except FilesMissingError as error:
                error.retryable = self._log.table.version() > planned_version  # That may have been a VACUUM.
                raise
            restored = self._progress.restored_progress(self._log.table, self._planned)
            transactions = progress_transactions(restored | reached.entries(), base=self._log.table.version())
            if self._is_upsert:
                return self._merge(files, transactions, rewrites)
            return Change(added=self._with_absent_columns(files), transactions=transactions)

        try:
            self._transact(prepare, self._wanted)
        except (*REJECTIONS, DeltaError):
            discard_files(root, files)
            raise
        if self._is_upsert:
            discard_files(root, files)

    def maintain(self, *, is_following: bool = True) -> None:
        if self._compacted_version != self._log.table.version():
            if files_to_merge(self._log.files(), is_upsert=self._is_upsert):
                self._transact(self._compaction, self._wanted)
            self._compacted_version = self._log.table.version()
        interval_s = min(_VACUUM_INTERVAL_S_MAX, self._log.retention().files_s)
        is_due = self._vacuumed_at is None or time.monotonic() - self._vacuumed_at >= interval_s
        if is_due:
            self._load()
        if self._log.retention().respelled:  # Any commit stores them, but a quiet table gets none.
            self._transact(lambda _: Change(), self._wanted)
        retention = self._log.retention()
        if retention.unreadable:
            effect = "" if retention.allows_checkpoints else " and writes no checkpoints"
            raise TargetError(
                f"it deletes no history of {self._location}{effect} until each of {retention.unreadable} is a duration "
                "without months or years, such as 'interval 365 days'"
            )
        if is_due and retention.allows_deletion:
            self._vacuumed_at = time.monotonic()
            with ExitStack() as steps:  # Each step runs, even if another meets a file that it may not delete.
                if is_following or retention.is_stated:
                    steps.callback(self._vacuum_upsert_state)
                    steps.callback(self._vacuum)
                if retention.cleans_log:
                    checkpoints.delete_superseded(self._location, now_s=time.time(), kept_s=retention.checkpoints_s)

    def version(self) -> int | None:
        return self._log.table.version()

    def close(self) -> None:
        """Release nothing, because a Delta table needs no lock."""

    @property
    def _wanted(self) -> ExportColumns:
        assert self._columns is not None, "the target is open"
        return self._columns

    def _load(self) -> DeltaFeatures:
        self._log.load()
        features = DeltaFeatures(self._log)
        features.require_supported(replaces_rows=self._is_upsert)
        return features

    def _stored_partitioning(self) -> list[str]:
        stored = self._log.columns()
        return [stored[name].metadata.get(_PERIOD, name) for name in self._log.table.metadata().partition_columns]

    def _is_written(self, column: str) -> bool:
        return self._progress.identifier(self._log.table, f"{COLUMN_ID}/{column}") is not None

    def _require_fitting(self, columns: ExportColumns) -> None:
        self._require_same_mode()
        stored = self._log.columns()
        written = list(filter(self._is_written, stored.names))
        require_fitting(self._location, stored, columns, written=written, has_rows=self._has_rows)

    def _has_rows(self) -> bool:
        return bool(self._log.files())

    def _transact(self, prepare: Callable[[Rewrites], Change | None], columns: ExportColumns) -> None:
        """Prepare a change on the newest snapshot and commit it. Start again if another writer commits first."""
        for _ in commit_attempts(self._location):
            features = self._load()
            whole = whole_table(self._log.columns(), columns)
            rewrites = Rewrites(self._tasks, self._layout, whole, has_feed=features.has_feed)
            try:
                is_accepted = self._check_expired_commits()
                change = prepare(rewrites) or (Change() if is_accepted else None)  # A commit records the acceptance.
                if change is None:
                    return
                features.require_valid_rows(change, rewrites)
                transactions = {CHECKSUM_ID: self._checksum_after(change, rewrites)}
            except BaseException as error:
                rewrites.discard()
                if isinstance(error, StorageError) and self._log.has_newer_version():
                    continue  # An OPTIMIZE and a VACUUM may have deleted a file of the snapshot.
                raise
            base = self._log.table.version()
            transactions |= self._progress.bookkeeping(self._log.table)
            transactions |= {
                f"{COLUMN_ID}/{name}": 1 for name in columns.written_type.names if not self._is_written(name)
            }
            change = replace(change, transactions={**change.transactions, **transactions})
            if self._log.commit(change):
                self._progress.note_commit(self._log.table, base, change.transactions)
                return
            rewrites.discard()

    def _check_expired_commits(self) -> bool:
        """Reject rows that a commit has changed which is no longer in the log. Return whether that was accepted."""
        expected = self._progress.checksum_before_expired_commits(self._log.table)
        if expected is None:
            return False
        self._require_same_mode()
        if self._checksum() == expected:
            return False
        self._progress.reject_changed_rows()
        return True

    def _checksum_after(self, change: Change, rewrites: Rewrites) -> int:
        total = self._progress.current_checksum(self._log.table)
        if total is None:
            total = self._checksum()
        if self._is_upsert:
            total += rewrites.hash_change
        elif change.is_data_change:
            total += count_rows(change.added) - count_rows(change.removed)
        return total % MODULUS

    def _checksum(self) -> int:
        """Compute the checksum of the snapshot's rows."""
        files = self._log.files()
        if not self._is_upsert:
            return count_rows(files)
        tasks = self._tasks
        groups = [files[number :: tasks.cores] for number in range(min(tasks.cores, len(files)))]
        return sum(tasks.run(partial(hash_of_files, layout=self._layout), groups)) % MODULUS

    def _require_unchanged(self, before: ExportState, reached: ExportState, restore: int | None) -> None:
        """Check that the snapshot accepts files that were planned on an earlier one."""
        if self._progress.last_restore(self._log.table) != restore:
            raise DeltaError(
                f"the table {self._location} was restored while the export ran; nothing of this step was added",
                hint="Run the export again. It exports the rows that the table lacks.",
            )
        self._require_same_mode()
        is_same = is_unchanged(self._entry, before, reached)
        if not is_same or not self._has_planned_layout():
            raise conflict_at(self._location)

    def _has_planned_layout(self) -> bool:
        is_same = tuple(self._log.table.metadata().partition_columns) == self._layout.partition_by
        return is_same and covers(self._log.columns(), self._wanted.written_type)

    def _require_same_partitions(self) -> None:
        require_same_partitions(self._location, self._log.table.metadata().partition_columns, self._layout.partition_by)

    def _require_same_mode(self) -> None:
        was_upsert = self._progress.identifier(self._log.table, UPSERT_ID) is not None
        if was_upsert or (self._is_upsert and self._has_rows()):
            require_same_mode(self._location, was_upsert=was_upsert, is_upsert=self._is_upsert)

    def _change_of_schema(self, columns: ExportColumns, rewrites: Rewrites) -> Change | None:
        """Prepare the commit that gives the table the wanted columns. Earlier rows have NULL in a new field."""
        self._require_fitting(columns)
        self._require_same_partitions()
        stored = self._log.columns()
        wanted = merged(stored, columns.written_type)
        is_retyped = columns.retype_rows is not None and not covers(wanted, stored)
        if is_retyped or needs_rewrite(stored, wanted):
            DeltaFeatures(self._log).require_supported(replaces_rows=True)
            _log.warning("a column of %s gets another type, so the export rewrites the table", self._location)
            files = self._log.files()
            rewrites.run(copy_files, [[file] for file in files])
            return Change(added=rewrites.added, removed=files, new_schema=_delta_schema(wanted))
        grown = extended(stored, wanted, can_widen=False)
        assert isinstance(grown, StructType)
        grown = merged(stored, grown)
        if restated := restated_files(self._log, StructType([each for each in grown if each.name not in stored.names])):
            return Change(restated=restated, new_schema=_delta_schema(grown))
        new = StructType([field for field in grown if not covers(stored, StructType([field]))])
        return Change(new_fields=_delta_schema(new).fields) if new.fields else None

    def _with_absent_columns(self, files: Sequence[WrittenFile]) -> list[WrittenFile]:
        """Complete the statistics of new files for the columns that the table's owner or another run has added."""
        filled = {*self._wanted.written_type.names, *self._layout.partition_by}
        absent = arrow_schema(StructType([each for each in self._log.columns() if each.name not in filled]))
        return [replace(file, stats=with_null_columns(file.stats, absent)) if absent else file for file in files]

    def _merge(self, staged: Sequence[WrittenFile], transactions: Mapping[str, int], rewrites: Rewrites) -> Change:
        marks_id = self._progress.marks_id(self._log.table)
        assert self._upserts is not None, "the target is open"
        self._create_change_folder(rewrites)
        removed, marks_id = self._upserts.merge(staged, self._log.files(), marks_id, rewrites, self._spans)
        own = {UPSERT_ID: self._log.table.version(), MARKS_ID: marks_id}
        own |= progress_transactions(self.state_of_merge(self.last_merge()).entries(), base=self._log.table.version())
        return Change(
            added=rewrites.added, removed=removed, changes=rewrites.changes, transactions={**transactions, **own}
        )

    def _create_change_folder(self, rewrites: Rewrites) -> None:
        if rewrites.has_feed and self._location.is_local:
            make_directory(Path(self._location.path, CHANGE_FOLDER))
            sync_path(self._location.path)

    def _compaction(self, rewrites: Rewrites) -> Change | None:
        if DeltaFeatures(self._log).has_deletion_vectors or not self._has_planned_layout():
            return None
        removed = compact(self._log.files(), rewrites, is_upsert=self._is_upsert)
        return Change(added=rewrites.added, removed=removed, is_data_change=False) if removed else None

    def _vacuum(self) -> None:
        try:
            cleanup.vacuum(self._log)
        except LibraryError as error:
            raise DeltaError(f"the vacuum of {self._location} failed: {first_line(error)}") from safe_cause(error)

    def _vacuum_upsert_state(self) -> None:
        if self._upserts is not None:
            marks_id = self._progress.marks_id(self._log.table)
            self._upserts.vacuum(marks_id, retention_s=self._log.retention().files_s)


def _delta_schema(columns: StructType) -> Schema:
    try:
        return Schema.from_json(columns.json())
    except Exception as error:
        if "Duplicate field name" in str(error):
            raise ValueSchemaError(
                f"Delta ignores the case of names, so two columns have the same one: {first_line(error)}",
                hint="Give only one spelling. To keep both, see 'Names in another case' in docs/typed-values.md.",
            ) from error
        raise ValueSchemaError(f"Delta has no type for a column of the export: {first_line(error)}") from error
