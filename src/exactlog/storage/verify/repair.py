"""Repairs what verification found, provided that no acknowledged record is lost.

Repair rebuilds or removes corrupt indexes and checkpoints, the corrupt copy of a commit that has two, and files left by
a crash. Anything else needs `repair_from_copy`. A partition with such unrepairable corruption is not touched at
all, because an apparent leftover may be the only copy of a record.

In flush modes `interval` and `none`, crash leftovers are kept too, because the next startup adopts them.
"""

import logging
from collections.abc import Sequence
from enum import StrEnum
from typing import Final

from msgspec import Struct

from exactlog.core.config.topic_configs import TopicConfig, validate_topic_config
from exactlog.core.deltalog.commit_format import TableMetadata
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    CommitName,
    CompactedName,
    SegmentFileKind,
    parse_delta_log_name,
    parse_segment_file_name,
    print_segment_file_name,
)
from exactlog.core.deltalog.table_state import TableSegment
from exactlog.core.deltalog.version_cleanup import find_unfinished_packs
from exactlog.core.deltalog.version_ranges import VersionRanges
from exactlog.core.model.errors import DamageError
from exactlog.core.model.limits import INDEX_INTERVAL_BYTES
from exactlog.storage.deltalog.packing import finish_pack
from exactlog.storage.deltalog.scan import DeltaLogListing
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fs.atomic_write import sync_names
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.segments.aborted_transactions import rebuild_aborted
from exactlog.storage.segments.segment import SegmentFiles
from exactlog.storage.settings import FlushMode
from exactlog.storage.verify.findings import Finding, Kind, Severity, TableReport, VerificationReport
from exactlog.storage.verify.indexes import NOTHING_COUNTED
from exactlog.storage.verify.partition import verify_table
from exactlog.storage.verify.segments import SegmentWalk

_logger = logging.getLogger(__name__)

_OPEN_FILES_MAX: Final = 16
_INDEX_INTERVAL_KEY: Final = "index.interval.bytes"


class StepKind(StrEnum):
    """The kind of a repair step, in execution order. docs/reference/verify-and-repair.md explains each one."""

    RESTORE_BYTES = "restore-bytes"
    REMOVE_CHECKPOINT = "remove-checkpoint"
    REMOVE_COPY = "remove-copy"
    FINISH_PACKING = "finish-packing"
    CUT_SEGMENT = "cut-segment"
    REMOVE_SEGMENT = "remove-segment"
    REMOVE_TEMPORARY_FILE = "remove-temporary-file"
    REBUILD_INDEX = "rebuild-index"
    REBUILD_ABORTED_INDEX = "rebuild-aborted-index"


class Step(Struct, frozen=True):
    """One step of a repair.

    Attributes:
        kind: the action.
        file: the target, relative to the partition's directory. For an index rebuild it is the segment.
        position: the size to truncate the file to, or None for other steps.
        reason: the finding's message.
    """

    kind: StepKind
    file: str
    position: int | None
    reason: str


class RepairPlan(Struct, frozen=True):
    """The ordered repair steps for a partition, and the corruption that they cannot fix."""

    steps: tuple[Step, ...]
    remaining: tuple[Finding, ...]


class TableRepair(Struct, frozen=True, kw_only=True):
    """The steps executed or planned for one partition, and the corruption that remains."""

    topic: str | None
    partition: int | None
    path: str
    steps: tuple[Step, ...]
    remaining: tuple[Finding, ...]


class RepairReport(Struct, frozen=True, kw_only=True):
    """The result of a repair or of its dry run.

    Attributes:
        dry_run: whether the steps were only planned.
        tables: one entry per partition.
        remaining: corruption outside partitions, which is never repairable.
        steps: the total number of steps.
        damage: the total number of remaining corruption findings. 0 means that everything is repaired.
    """

    dry_run: bool
    tables: tuple[TableRepair, ...]
    remaining: tuple[Finding, ...]
    steps: int
    damage: int


def repair(filesystem: Filesystem, found: VerificationReport, *, dry_run: bool) -> RepairReport:
    """Repair the findings of a verification. Except in a dry run, the caller must hold the data directory's lock.

    Raises:
        DamageError, OSError: a step failed. Earlier steps stay applied.
    """
    tables = tuple(_repair_table(filesystem, table, dry_run=dry_run) for table in found.tables)
    remaining = tuple(finding for finding in found.findings if finding.is_damage)
    return RepairReport(
        dry_run=dry_run,
        tables=tables,
        remaining=remaining,
        steps=sum(len(table.steps) for table in tables),
        damage=len(remaining) + sum(len(table.remaining) for table in tables),
    )


def plan_repair(filesystem: Filesystem, found: TableReport) -> RepairPlan:
    """Plan the repair of one partition without changing anything."""
    steps: dict[tuple[StepKind, str], Step] = {}
    remaining = []
    for finding in found.findings:
        step = _find_step(filesystem, found, finding)
        if step is not None:
            steps.setdefault((step.kind, step.file), step)
        elif finding.is_damage:
            remaining.append(finding)
    if any(finding.severity is Severity.DAMAGE for finding in remaining):
        return RepairPlan((), tuple(finding for finding in found.findings if finding.is_damage))
    if any(finding.kind == Kind.COPY_DAMAGED and not _is_loose(finding.file) for finding in found.findings):
        steps.pop((StepKind.FINISH_PACKING, DELTA_LOG_DIRECTORY), None)  # the pack itself is corrupt
    order = list(StepKind)
    return RepairPlan(tuple(sorted(steps.values(), key=lambda step: order.index(step.kind))), tuple(remaining))


def _repair_table(filesystem: Filesystem, found: TableReport, *, dry_run: bool) -> TableRepair:
    plan = plan_repair(filesystem, found)
    remaining = plan.remaining
    if plan.steps and not dry_run:
        _Repair(filesystem, found.path).execute(plan.steps)
        after = verify_table(filesystem, found.path)
        remaining = tuple(finding for finding in after.findings if finding.is_damage)
    return TableRepair(
        topic=found.topic, partition=found.partition, path=found.path, steps=plan.steps, remaining=remaining
    )


def _find_step(filesystem: Filesystem, table: TableReport, finding: Finding) -> Step | None:
    """Return the step that repairs a finding, or None if it cannot or need not be repaired."""
    is_synced = table.flush_mode == FlushMode.COMMIT
    file, position = finding.file, None
    match finding.kind:
        case Kind.CHECKPOINT_DAMAGED | Kind.CHECKPOINT_DIFFERS:
            kind = StepKind.REMOVE_CHECKPOINT
        case Kind.COPY_DAMAGED | Kind.COPY_LOST if _has_other_copies(filesystem, table.path, file):
            kind = StepKind.REMOVE_COPY
        case Kind.PACKING_UNFINISHED:
            kind = StepKind.FINISH_PACKING
        case Kind.BYTES_BEHIND if is_synced:
            kind, position = StepKind.CUT_SEGMENT, finding.position
        case Kind.SEGMENT_UNNAMED if is_synced:
            kind = StepKind.REMOVE_SEGMENT
        case Kind.TEMPORARY_FILE if is_synced:
            kind = StepKind.REMOVE_TEMPORARY_FILE
        case Kind.INDEX_DAMAGED if (parsed := parse_segment_file_name(file)) is not None:
            is_of_aborted = parsed.kind is SegmentFileKind.ABORTED_INDEX
            kind = StepKind.REBUILD_ABORTED_INDEX if is_of_aborted else StepKind.REBUILD_INDEX
            file = print_segment_file_name(parsed.base, generation=parsed.generation)
        case _:
            return None
    return Step(kind, file, position, finding.message)


def _has_other_copies(filesystem: Filesystem, directory: str, file: str) -> bool:
    """Return whether every version in a commit file or pack has another copy."""
    if _is_loose(file):
        return True  # it holds one version, and the finding's kind implies a valid copy
    name = parse_delta_log_name(file.rpartition("/")[2])
    if not isinstance(name, CompactedName):
        return False
    listing = DeltaLogListing(filesystem, directory)
    run = VersionRanges(listing.loose).run_of(name.first_version)
    return run is not None and run.last_version >= name.last_version


def _is_loose(file: str) -> bool:
    """Return whether a delta log file holds a single commit, as opposed to a pack."""
    return isinstance(parse_delta_log_name(file.rpartition("/")[2]), CommitName)


class _Repair:
    """Executes the repair steps in one partition."""

    def __init__(self, filesystem: Filesystem, directory: str) -> None:
        self._filesystem = filesystem
        self._directory = directory

    def execute(self, steps: Sequence[Step]) -> None:
        rebuilt, of_aborted = [], []
        for step in steps:
            _logger.info("%s: %s %s", self._directory, step.kind, step.file)
            match step.kind:
                case StepKind.FINISH_PACKING:
                    self._finish_packing()
                case StepKind.CUT_SEGMENT:
                    file = self._filesystem.open(f"{self._directory}/{step.file}")
                    file.truncate(step.position or 0)
                    file.sync()
                case StepKind.REBUILD_INDEX:
                    rebuilt.append(step.file)
                case StepKind.REBUILD_ABORTED_INDEX:
                    of_aborted.append(step.file)
                case _:
                    self._filesystem.remove(f"{self._directory}/{step.file}")
        for directory in (f"{self._directory}/{DELTA_LOG_DIRECTORY}", self._directory):
            sync_names(self._filesystem, directory)
        if rebuilt or of_aborted:
            self._rebuild_indexes(rebuilt, of_aborted)

    def _finish_packing(self) -> None:
        """Finish interrupted packings by removing the loose files and smaller packs that the packs replace."""
        listing = DeltaLogListing(self._filesystem, self._directory)
        for plan in find_unfinished_packs(listing.loose, listing.packs):
            finish_pack(self._filesystem, self._directory, plan)

    def _rebuild_indexes(self, names: Sequence[str], names_of_aborted: Sequence[str]) -> None:
        table = TableReader(self._filesystem, self._directory)
        segments = table.snapshot().segments
        files = SegmentFiles(
            self._filesystem,
            OpenFiles(self._filesystem, files_max=_OPEN_FILES_MAX),
            index_interval_bytes=_index_interval_of(table.metadata),
        )
        for segment in segments:
            if segment.name in names:
                self._rebuild_index(files, segment, is_active=segment is segments[-1])
        if names_of_aborted:
            self._rebuild_aborted_indexes(files, segments, names_of_aborted)

    def _rebuild_index(self, files: SegmentFiles, segment: TableSegment, *, is_active: bool) -> None:
        rebuilt = files.named(self._directory, segment.name, base_offset=segment.base)
        walk = SegmentWalk(self._filesystem, self._directory, segment.name, segment.base, NOTHING_COUNTED)
        for position, header in walk.walk(segment.size, segment.next_offset, version=None, is_loss_allowed=False):
            rebuilt.on_appended((header,), position)
        if not walk.is_sound:
            raise DamageError(f"{rebuilt.path} has changed since it was verified", hint="run verify again")
        if not is_active:
            rebuilt.seal_now()
            return
        for rows in rebuilt.index.take_new_rows():
            rows.write(self._filesystem)

    def _rebuild_aborted_indexes(
        self, files: SegmentFiles, segments: Sequence[TableSegment], names: Sequence[str]
    ) -> None:
        """Rebuild several aborted-transaction indexes in one pass, because each needs a scan of all earlier batches."""
        walked = []
        for entry in segments:
            segment = files.named(self._directory, entry.name, base_offset=entry.base)
            segment.size, segment.next_offset = entry.size, entry.next_offset
            walked.append(segment)
        rebuilt = [segment for segment in walked if segment.name in names]
        rebuild_aborted(walked, rebuilt)
        for segment in rebuilt:
            segment.aborted.rewrite_file(self._filesystem, is_sealed=segment is not walked[-1])


def _index_interval_of(metadata: TableMetadata) -> int:
    overrides = {name: text for name, text in metadata.config.items() if name == _INDEX_INTERVAL_KEY}
    config = validate_topic_config(overrides)
    return config.index_interval_bytes if isinstance(config, TopicConfig) else INDEX_INTERVAL_BYTES
