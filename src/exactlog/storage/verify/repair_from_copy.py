"""Replaces the corrupt or missing bytes of partitions with those of a copy, such as a restored backup.

The copy is usually older, and its history may have forked, so no file is simply taken from it. Bytes are used only if
the partition's own checksums vouch for them, in one of two ways:

- Commits form a checksum chain. If the partition has recorded the checksum of one of the copy's commits, both have the
  same history up to that *shared version*, and so the same commits and segment bytes.
- Later bytes must match the `data_crc` of the partition's commit that added them.

If the partition has lost its newest commits, the reverse applies: its own bytes or its close marker must match the
copy's commits.

A partition is written only if it passes verification with all planned changes.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Final

import crc32c
from msgspec.structs import replace

from exactlog.core.deltalog.canonical_json import print_crc
from exactlog.core.deltalog.commit_format import DecodedCommit, DeltaCommit, decode_commit
from exactlog.core.deltalog.compacted_format import encode_line
from exactlog.core.deltalog.compressed_format import compress_lines
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    CloseMarker,
    CompactedName,
    parse_segment_file_name,
    print_checkpoint_name,
    print_commit_name,
)
from exactlog.core.deltalog.version_cleanup import PACK_VERSIONS
from exactlog.core.deltalog.version_ranges import VersionRanges
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.restore_advice import RESTORE_WHOLE_BACKUP
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.storage.deltalog.close_marker import WITHOUT_NEWEST_COMMITS, find_close_marker
from exactlog.storage.deltalog.pack_files import print_pack_name
from exactlog.storage.deltalog.scan import DeltaLogListing, Document, in_delta_log
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fs.filesystem import Filesystem, OsFilesystem
from exactlog.storage.fs.partition_links import resolve_log_path
from exactlog.storage.verify.findings import Finding, Kind, Severity, TableReport, VerificationReport
from exactlog.storage.verify.partition import verify_table
from exactlog.storage.verify.patched_filesystem import Patch, PatchedFilesystem, chunks_of
from exactlog.storage.verify.repair import RepairReport, Step, StepKind, plan_repair, repair

_TRAILER_BYTES: Final = len(b'"crc":"00000000"}\n')
_LACKS_COMMITS: Final = "does not have all of the commit files that the partition has lost"


class _UnusableCopyError(Exception):
    """The copy cannot repair a partition."""


def repair_from_copy(
    verify: Callable[[Filesystem], VerificationReport], copy_dir: Path, *, dry_run: bool
) -> RepairReport:
    """Take the original bytes from the data directory `copy_dir`, then continue as `repair` does.

    Args:
        verify: verifies the partitions to repair on a file system.
    """
    disk, planned = OsFilesystem(), PatchedFilesystem()
    steps: dict[str, list[Step]] = {}
    rejections: dict[str, str] = {}
    for table in verify(disk).tables:
        copy = str(copy_dir / resolve_log_path(Path(table.path)).name)
        if not _unrepairable(disk, table) and not (_discards_bytes(disk, table) and _lost_commits(table.path, copy)):
            continue
        if table.topic == TRANSACTION_STATE and not disk.exists(copy):
            rejections[table.path] = f"a backup holds this topic's state but not its files, so {_fallback(table)}"
            continue
        try:
            patched = _plan(table, copy)
        except _UnusableCopyError as error:
            rejections[table.path] = (
                f"{copy} {error}, so this partition is unchanged; delete none of its segments or commit files, and "
                f"try another cut; otherwise {_fallback(table)}"
            )
            continue
        planned.documents |= patched.documents
        planned.patches |= patched.patches
        steps[table.path] = [
            Step(StepKind.RESTORE_BYTES, path.removeprefix(f"{table.path}/"), None, f"{copy} has the original bytes")
            for path in (*patched.patches, *patched.documents)
        ]
    if not dry_run:
        planned.apply(disk)
    filesystem = planned if dry_run else disk
    found = verify(filesystem)
    tables_found = tuple(_protected(filesystem, each) if each.path in rejections else each for each in found.tables)
    report = repair(filesystem, replace(found, tables=tables_found), dry_run=dry_run)
    tables = tuple(
        replace(
            table,
            steps=(*steps.get(table.path, ()), *table.steps),
            remaining=tuple(
                replace(each, next_step=rejections.get(table.path, each.next_step)) for each in table.remaining
            ),
        )
        for table in report.tables
    )
    return replace(report, tables=tables, steps=sum(len(table.steps) for table in tables))


def _fallback(table: TableReport) -> str:
    lacks_newest = any(each.kind is Kind.NEWEST_VERSIONS_MISSING for each in table.findings)
    return WITHOUT_NEWEST_COMMITS if lacks_newest else RESTORE_WHOLE_BACKUP


def _unrepairable(filesystem: Filesystem, table: TableReport) -> list[Finding]:
    return [each for each in plan_repair(filesystem, table).remaining if each.severity is Severity.DAMAGE]


def _discards_bytes(filesystem: Filesystem, table: TableReport) -> bool:
    steps = plan_repair(filesystem, table).steps
    return any(step.kind in {StepKind.CUT_SEGMENT, StepKind.REMOVE_SEGMENT} for step in steps)


def _protected(filesystem: Filesystem, table: TableReport) -> TableReport:
    """Report lost commits as damage, because `repair` would take their bytes for the remains of a crash."""
    if _unrepairable(filesystem, table):
        return table
    finding = Finding(
        severity=Severity.DAMAGE,
        kind=Kind.VERSIONS_MISSING,
        version=table.version,
        file=DELTA_LOG_DIRECTORY,
        position=None,
        message="the commit files after this version are missing, so a broker that starts here deletes their records",
        next_step=RESTORE_WHOLE_BACKUP,
    )
    return replace(table, findings=(*table.findings, finding))


def _lost_commits(directory: str, copy: str) -> dict[str, bytes]:
    """Return the copy's commits after our newest one by path, up to the last that our bytes or marker confirm."""
    disk = OsFilesystem()
    if not disk.exists(f"{copy}/{DELTA_LOG_DIRECTORY}"):
        return {}
    ours, theirs = DeltaLogListing(disk, directory), DeltaLogListing(disk, copy)
    shared = _find_shared_version(ours, theirs)
    if shared is None or any(decoded.commit.version > shared for _, decoded in _valid_commits(ours)):
        return {}
    later, confirmed_count, marker = [], 0, find_close_marker(disk, directory)
    for document, decoded in _valid_commits(theirs):
        if (commit := decoded.commit).version > shared:
            later.append((f"{ours.directory}/{print_commit_name(commit.version)}", document.content))
            added = _added_spans(directory, commit)
            is_marked = marker == CloseMarker(commit.version, decoded.chain_crc)
            if is_marked or (added and _crc_of(disk, added) == commit.data_crc):
                confirmed_count = len(later)
    return dict(later[:confirmed_count])


def _reject_rewritten(directory: str, paths: Iterable[str]) -> None:
    """Reject a missing segment that has a later generation, because the copy may hold data that was erased since."""
    present = [parsed for path in Path(directory).glob("*.log") if (parsed := parse_segment_file_name(path.name))]
    for path in map(Path, paths):
        old = None if path.exists() else parse_segment_file_name(path.name)
        if old and any(each.base == old.base and each.generation > old.generation for each in present):
            raise _UnusableCopyError(f"has {path.name} from before it was compacted or erased")


def _plan(table: TableReport, copy: str) -> PatchedFilesystem:
    patched = PatchedFilesystem()
    if any(finding.kind is Kind.DELTA_LOG_MISSING for finding in table.findings):
        raise _UnusableCopyError("cannot be checked without the partition's own delta log")
    copied = verify_table(patched, copy)
    if any(finding.severity is Severity.DAMAGE for finding in copied.findings):
        raise _UnusableCopyError("is missing or corrupt")
    if table.topic_id is not None and (table.topic_id, table.partition) != (copied.topic_id, copied.partition):
        raise _UnusableCopyError("belongs to another topic or partition")
    ours, theirs = DeltaLogListing(OsFilesystem(), table.path), DeltaLogListing(OsFilesystem(), copy)
    shared = _find_shared_version(ours, theirs)
    sizes: dict[str, int] = {}
    if shared is not None:
        patched.documents.update(_original_documents(table, ours, theirs, shared))
        sizes = _shared_sizes(copy, theirs, shared)
    lost = _lost_commits(table.path, copy)
    patched.documents |= lost
    # Findings are limited in number, so one pass may not name every corrupt segment.
    while remaining := _unrepairable(patched, verify_table(patched, table.path)):
        patches = {
            path: Patch(f"{copy}/{name}", [range(sizes.get(name, 0))])
            for name in sorted({finding.file for finding in remaining})
            if name.endswith(".log")
            and (path := f"{table.path}/{name}") not in patched.patches
            and patched.exists(f"{copy}/{name}")
        }
        if any(finding.kind is Kind.NEWEST_VERSIONS_MISSING for finding in remaining):
            raise _UnusableCopyError(_LACKS_COMMITS)
        if not patches:
            raise _UnusableCopyError(f"lacks bytes for {remaining[0].file} that match the recorded checksums")
        _reject_rewritten(table.path, patches)
        patched.patches |= patches
        for _, decoded in _valid_commits(DeltaLogListing(patched, table.path)):
            _patch_version(patched, table.path, decoded.commit)
    if lost and _discards_bytes(patched, verify_table(patched, table.path)):
        raise _UnusableCopyError(_LACKS_COMMITS)
    return patched


def _decode(version: int, documents: Sequence[Document]) -> tuple[Document, DecodedCommit] | None:
    """Return the first valid copy of a commit."""
    for document in documents:
        with suppress(DamageError):
            decoded = decode_commit(document.content, path_hint=document.file)
            if decoded.commit.version == version:
                return document, decoded
    return None


def _valid_commits(listing: DeltaLogListing) -> Iterator[tuple[Document, DecodedCommit]]:
    for version, documents in listing.versions():
        if found := _decode(version, documents):
            yield found


def _find_shared_version(ours: DeltaLogListing, theirs: DeltaLogListing) -> DeltaVersion | None:
    """Return the newest version of the copy whose checksum is in our commit of that version or of the next one."""
    shared, own_versions = None, ours.versions()
    own = next(own_versions, None)
    for document, decoded in _valid_commits(theirs):
        version, trailer = decoded.commit.version, document.content[-_TRAILER_BYTES:]
        while own is not None and own[0] <= version:
            if own[0] == version and any(each.content.endswith(trailer) for each in own[1]):
                shared = version
            own = next(own_versions, None)
        following = None if own is None else _decode(version + 1, own[1])
        if following is not None and following[1].commit.prev_crc == decoded.chain_crc:
            shared = version
    return shared


def _shared_sizes(copy: str, theirs: DeltaLogListing, shared: int) -> dict[str, int]:
    """Return the size that each of the copy's segments had at the shared version, or nothing if that is unknown."""
    snapshot = TableReader(OsFilesystem(), copy).snapshot()
    sizes = {each.name: each.size for each in snapshot.segments}
    later_count = 0
    for _, decoded in _valid_commits(theirs):
        if decoded.commit.version > shared:
            later_count += 1
            for each in decoded.commit.operations:
                if each.type == "add" and each.segment in sizes:
                    sizes[each.segment] = min(sizes[each.segment], each.position)
    return sizes if shared + later_count == snapshot.version else {}


def _original_documents(
    table: TableReport, ours: DeltaLogListing, theirs: DeltaLogListing, shared: int
) -> Iterator[tuple[str, bytes]]:
    """Yield the path and content of each file to write in the delta log. A valid commit is never replaced."""
    corrupt = {each.file for each in table.findings if each.kind in {Kind.COMMIT_DAMAGED, Kind.COPY_DAMAGED}}
    lacks_start = any(finding.kind in {Kind.TABLE_UNKNOWN, Kind.START_REFUSED} for finding in table.findings)
    oldest = 0 if lacks_start else min([*ours.loose[:1], *(pack.first_version for pack in ours.packs)], default=0)
    # A merged pack is rebuilt as one file, because unpacking it could create a million.
    damaged = [pack for pack in ours.packs if in_delta_log(print_pack_name(pack)) in corrupt]
    merged = [pack for pack in (*damaged, *_gaps(ours, theirs, oldest, shared)) if pack.version_count > PACK_VERSIONS]

    def merged_pack_of(found: tuple[Document, DecodedCommit, bool]) -> CompactedName | None:
        version = found[1].commit.version
        return next((pack for pack in merged if pack.first_version <= version <= pack.last_version), None)

    for pack, commits in groupby(_best_commits(ours, theirs, range(oldest, shared + 1)), key=merged_pack_of):
        if pack is not None:
            yield f"{ours.directory}/{print_pack_name(pack)}", _encode_merged(each.commit for _, each, _ in commits)
            continue
        for document, decoded, is_ours in commits:
            if not is_ours or document.file in corrupt:  # unpack a corrupt pack, so that `repair` can remove it
                yield f"{ours.directory}/{print_commit_name(decoded.commit.version)}", document.content
    for version in theirs.checkpoints:
        if lacks_start and version <= shared:
            yield f"{ours.directory}/{print_checkpoint_name(version)}", theirs.read_checkpoint(version)


def _best_commits(
    ours: DeltaLogListing, theirs: DeltaLogListing, usable: range
) -> Iterator[tuple[Document, DecodedCommit, bool]]:
    """Yield our valid commits in order, with the copy's `usable` versions in the gaps, and whether each is ours."""
    own = ((document, decoded, True) for document, decoded in _valid_commits(ours))
    copied = ((document, each, False) for document, each in _valid_commits(theirs) if each.commit.version in usable)

    def version_of(found: tuple[Document, DecodedCommit, bool]) -> int:
        return found[1].commit.version

    return (next(copies) for _, copies in groupby(heapq.merge(own, copied, key=version_of), key=version_of))


def _gaps(ours: DeltaLogListing, theirs: DeltaLogListing, oldest: int, shared: int) -> Iterator[CompactedName]:
    """Yield the ranges of versions for which only the copy has files. Some of the ranges are empty."""
    start = max([oldest, *(run.first_version for run in VersionRanges(theirs.loose, theirs.packs).runs)])
    for run in VersionRanges(ours.loose, ours.packs).runs:
        yield CompactedName(DeltaVersion(start), DeltaVersion(min(shared, run.first_version - 1)))
        start = max(start, run.last_version + 1)


def _encode_merged(commits: Iterable[DeltaCommit]) -> bytes:
    """Encode a merged pack. Its blocks end where those of the full packs did, so it gets its original bytes."""
    full_packs = groupby(commits, key=lambda commit: commit.version // PACK_VERSIONS)
    return b"".join(block for _, part in full_packs for block in compress_lines(map(encode_line, part), is_large=True))


def _patch_version(patched: PatchedFilesystem, directory: str, commit: DeltaCommit) -> None:
    """Take the bytes that a version added from the copy, if ours fail its checksum and the result passes it."""
    added = _added_spans(directory, commit)
    offered = [
        (patch, available)
        for path, span in added
        if (patch := patched.patches.get(path))
        and (available := range(span.start, min(span.stop, patched.file_size(patch.source))))
    ]
    if not offered or _crc_of(patched, added) == commit.data_crc:
        return
    for patch, span in offered:
        patch.spans.append(span)
    if _crc_of(patched, added) != commit.data_crc:
        for patch, _ in offered:
            patch.spans.pop()


def _added_spans(directory: str, commit: DeltaCommit) -> list[tuple[str, range]]:
    return [
        (f"{directory}/{each.segment}", range(each.position, each.position + each.size))
        for each in commit.operations
        if each.type == "add"
    ]


def _crc_of(filesystem: Filesystem, spans: Sequence[tuple[str, range]]) -> str | None:
    crc = 0
    for path, span in spans:
        if not filesystem.exists(path):
            return None
        file = filesystem.open(path, read_only=True)
        for position, size in chunks_of(span):
            crc = crc32c.crc32c(file.read_at(size, position), crc)
    return print_crc(crc)
