"""Verifies a partition's directory: every commit, checkpoint, batch and counted index row.

Verification is independent of recovery and readers. They start from the newest checkpoint; it replays every existing
version and compares the results. It writes nothing, takes no lock, and uses bounded memory.

It works from one listing of `_delta_log`, taken at the start. Data after the newest listed version is not corruption,
so it can run next to a live broker or on a copy of one's directory.
"""

import logging
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import UNSET, Struct

from exactlog.core.deltalog.checkpoint_comparison import find_table_difference
from exactlog.core.deltalog.checkpoint_format import Checkpoint, decode_checkpoint
from exactlog.core.deltalog.commit_format import DecodedCommit, DeltaCommit, TableMetadata, decode_commit
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    CloseMarker,
    SegmentFileKind,
    SegmentFileName,
    is_temporary_name,
    parse_close_marker,
    parse_partition_directory_name,
    parse_segment_file_name,
    print_checkpoint_name,
    print_segment_file_name,
)
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.model.errors import DamageError, UnavailableError
from exactlog.core.model.ids import DeltaVersion, Offset
from exactlog.storage.deltalog.close_marker import describe_missing_commits, find_close_marker
from exactlog.storage.deltalog.scan import DeltaLogListing, Document, in_delta_log, is_half_written
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.settings import FlushMode, recorded_flush_mode
from exactlog.storage.verify.batches import BatchVerifier, Reference
from exactlog.storage.verify.findings import Finding, Findings, Kind, TableReport, make_finding
from exactlog.storage.verify.indexes import CountedRows, aborted_rows_of

_logger = logging.getLogger(__name__)

_ATTEMPTS_MAX: Final = 5
"""The number of attempts. Verification restarts when a running broker packs or removes files."""
_VERSIONS_PER_LOG_LINE: Final = 10_000

_CONCURRENT_REMOVAL_KINDS: Final = frozenset({Kind.SEGMENT_MISSING, Kind.VERSIONS_MISSING, Kind.TABLE_UNKNOWN})
"""The findings that a running broker could cause by removing files concurrently."""


def verify_table(filesystem: Filesystem, directory: str, *, is_deep: bool = False) -> TableReport:
    """Verify a partition's directory.

    Args:
        is_deep: whether to decode every record too.

    Raises:
        UnavailableError: a running broker keeps removing the files that are being verified.
    """
    for _ in range(_ATTEMPTS_MAX):
        verifier = TableVerifier(filesystem, directory, is_deep=is_deep)
        try:
            report = verifier.run()
        except FileNotFoundError as error:
            _logger.info("%s changed during verification (%s); restarting", directory, error)
            continue
        if (
            not any(finding.kind in _CONCURRENT_REMOVAL_KINDS for finding in report.findings)
            or not verifier.has_changed()
        ):
            return report
    raise UnavailableError(
        f"{directory} keeps changing while it is verified", hint="run verify again, or run it on a copy"
    )


class TableVerifier:
    """One attempt to verify one partition."""

    def __init__(self, filesystem: Filesystem, directory: str, *, is_deep: bool) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._is_deep = is_deep
        self._findings = Findings()
        self._listing: DeltaLogListing | None = None
        self._bytes = BatchVerifier(filesystem, directory, {}, is_deep=is_deep)
        self._table: TableState | None = None
        self._metadata: TableMetadata | None = None
        self._cursors: _Cursors | None = None
        self._newest_document: DeltaVersion | None = None
        self._oldest_version: DeltaVersion | None = None
        self._chain: tuple[DeltaVersion, str] | None = None
        self._duplicated: list[DeltaVersion] = []
        self._recovery = _RecoveryCheck()

    def run(self) -> TableReport:
        """Verify the partition. Call this only once.

        Raises:
            FileNotFoundError: a file has disappeared since the listing.
        """
        _logger.info("verifying %s", self._directory)
        marker = find_close_marker(self._filesystem, self._directory)
        try:
            listing = self._listing = DeltaLogListing(self._filesystem, self._directory)
        except FileNotFoundError, NotADirectoryError:
            self._add_finding(Kind.DELTA_LOG_MISSING, DELTA_LOG_DIRECTORY, "the directory is missing")
            return self._report()
        if listing.newest_version is None:
            self._add_finding(
                Kind.DELTA_LOG_MISSING, DELTA_LOG_DIRECTORY, "it holds neither a delta commit nor a checkpoint"
            )
            return self._report()
        counted = self._counted_index_rows(listing)
        self._bytes = BatchVerifier(self._filesystem, self._directory, counted, is_deep=self._is_deep)
        self._replay_all(listing)
        if self._cursors is None:
            message = "there is neither a version 0 nor a checkpoint to replay the versions from"
            self._add_finding(Kind.TABLE_UNKNOWN, DELTA_LOG_DIRECTORY, message)
        elif (failure := self._recovery.failure) is not None:
            self._add_finding(Kind.START_REFUSED, DELTA_LOG_DIRECTORY, failure)
        self._check_close_marker(marker)
        for finding in self._bytes.finish():
            self._findings.add(finding)
        self._check_names(listing)
        return self._report()

    def has_changed(self) -> bool:
        """Return whether the names in `_delta_log` have changed since verification began."""
        try:
            now = DeltaLogListing(self._filesystem, self._directory)
        except FileNotFoundError:
            return True
        return self._listing is None or now.names != self._listing.names

    # --- versions -----------------------------------------------------------------------------------------------

    def _replay_all(self, listing: DeltaLogListing) -> None:
        checkpoints = deque(listing.checkpoints)
        for version, documents in listing.versions():
            while checkpoints and checkpoints[0] < version:
                self._take_checkpoint(listing, checkpoints.popleft())
            self._take_version(version, documents)
            if checkpoints and checkpoints[0] == version:
                self._take_checkpoint(listing, checkpoints.popleft())
            if version and version % _VERSIONS_PER_LOG_LINE == 0:
                _logger.info("%s: version %d of %d", self._directory, version, listing.newest_version)
        if checkpoints and self._newest_document is not None:
            file = in_delta_log(print_checkpoint_name(checkpoints[-1]))
            message = (
                f"the checkpoint has version {checkpoints[-1]}, but the newest delta commit is {self._newest_document}"
            )
            self._add_finding(Kind.CHECKPOINT_AHEAD, file, message, version=checkpoints[-1])
        for version in checkpoints:
            self._take_checkpoint(listing, version)
        if self._duplicated:
            message = (
                f"versions {self._duplicated[0]} to {self._duplicated[-1]} exist both as loose files and in a pack"
            )
            self._add_finding(Kind.PACKING_UNFINISHED, DELTA_LOG_DIRECTORY, message, version=self._duplicated[-1])

    def _take_version(self, version: DeltaVersion, documents: Sequence[Document]) -> None:
        self._check_gap(version)
        self._newest_document = version
        found = self._decode(version, documents)
        if found is None:
            self._oldest_version = None
            self._lose(version)
            return
        document, decoded = found
        if self._oldest_version is None:
            self._oldest_version = version
        if self._table is None and version == 0:
            self._table = TableState(table=DELTA_LOG_DIRECTORY)
            self._bytes.begin()
            self._recovery.begin_at(version)
        if self._table is not None and self._table.version == version - 1:
            self._replay(document, decoded, self._table)
        elif self._chain is not None and self._chain[0] == version - 1 and self._chain[1] != decoded.commit.prev_crc:
            message = f"its prev_crc is {decoded.commit.prev_crc}, but version {version - 1} has {self._chain[1]}"
            self._add_finding(Kind.CHAIN_BROKEN, document.file, message, version=version, position=document.position)
        self._chain = version, decoded.chain_crc
        if any(operation.type == "remove" for operation in decoded.commit.operations):
            self._recovery.remove_at(version)
        if decoded.commit.metadata is not UNSET:
            self._metadata = decoded.commit.metadata

    def _check_gap(self, version: DeltaVersion) -> None:
        before = self._newest_document
        if before is None or version == before + 1:
            return
        kind = Kind.VERSIONS_LOST if self._is_lenient else Kind.VERSIONS_MISSING
        message = f"versions {before + 1} to {version - 1} are missing, though version {version} exists"
        self._add_finding(kind, DELTA_LOG_DIRECTORY, message, version=before + 1)
        if (first_needed := max(before, self._recovery.start) + 1) < version:  # a checkpoint may be within the gap
            self._lose(first_needed)
        is_resumed = self._table is not None and self._table.version == version - 1
        self._oldest_version = DeltaVersion(version - 1) if is_resumed else None

    def _check_close_marker(self, marker: CloseMarker | None) -> None:
        known = self._cursors.version if self._cursors else 0
        newest = known if self._newest_document is None else self._newest_document
        if marker is not None and (missing := describe_missing_commits(marker, newest)) is not None:
            # With a checkpoint of the marked version, the partition opens and only its history has a gap.
            kind = Kind.VERSIONS_MISSING if known >= marker.version else Kind.NEWEST_VERSIONS_MISSING
            self._add_finding(kind, DELTA_LOG_DIRECTORY, missing, version=newest + 1)

    def _decode(self, version: DeltaVersion, documents: Sequence[Document]) -> tuple[Document, DecodedCommit] | None:
        """Check all copies of a version's commit. Return the first valid one, or None if there is none."""
        good: list[tuple[Document, DecodedCommit]] = []
        bad: list[tuple[Document, str]] = []
        for document in documents:
            problem = document.problem
            if not problem:
                try:
                    decoded = decode_commit(document.content, path_hint=document.file)
                    if decoded.commit.version == version:
                        good.append((document, decoded))
                        continue
                    problem = f"the commit has version {decoded.commit.version}, expected {version}"
                except DamageError as error:
                    problem = str(error).removeprefix(f"{document.file}: ")
            bad.append((document, problem))
        for document, problem in bad:
            is_lost = not document.is_packed and self._is_lenient and is_half_written(document.content)
            if good:
                kind = Kind.COPY_LOST if is_lost else Kind.COPY_DAMAGED
            else:
                kind = Kind.VERSIONS_LOST if is_lost else Kind.COMMIT_DAMAGED
            self._add_finding(kind, document.file, problem, version=version, position=document.position)
        if len(good) > 1:
            self._duplicated = [*self._duplicated[:1], version]
            if any(decoded.commit != good[0][1].commit for _, decoded in good):
                message = f"it and {good[1][0].file} hold different delta commits of version {version}"
                self._add_finding(Kind.COMMITS_DIFFER, good[0][0].file, message, version=version)
        return good[0] if good else None

    def _replay(self, document: Document, decoded: DecodedCommit, table: TableState) -> None:
        commit, stable_before = decoded.commit, table.last_stable_offset
        try:
            table.replay(decoded)
        except DamageError as error:
            self._table = None
            message = str(error).removeprefix(f"{DELTA_LOG_DIRECTORY}: ")
            self._add_finding(
                Kind.CHAIN_BROKEN, document.file, message, version=commit.version, position=document.position
            )
            return
        self._metadata = table.metadata
        self._cursors = _Cursors(commit.version, commit.log_start_offset, commit.end_offset)
        reference = Reference(commit.version, table.leader_epochs, is_loss_allowed=self._is_lenient)
        if not self._bytes.follow_commit(commit, reference):
            self._recovery.lose(commit.version)
        stable_end_offset = self._bytes.stable_end_offset(commit.end_offset)
        if stable_end_offset is not None:
            self._check_stable_offset(document, commit, max(stable_before, stable_end_offset, commit.log_start_offset))

    def _check_stable_offset(self, document: Document, commit: DeltaCommit, expected: Offset) -> None:
        recorded = commit.last_stable_offset
        if recorded == expected:
            return
        reason = "a transaction is open there" if recorded > expected else "no transaction is open before it"
        message = f"its last_stable_offset is {recorded}, not {expected}: {reason}"
        self._add_finding(Kind.STABLE_OFFSET_WRONG, document.file, message, version=commit.version)

    def _lose(self, version: int) -> None:
        """Record that a version's commit is missing or corrupt."""
        if self._is_lenient:  # otherwise it has already been reported as corruption
            self._recovery.lose(version)

    @property
    def _is_lenient(self) -> bool:
        """Whether the next version was written without syncs, so that a power cut may have lost it."""
        return self._metadata is not None and recorded_flush_mode(self._metadata) is not FlushMode.COMMIT

    # --- checkpoints --------------------------------------------------------------------------------------------

    def _take_checkpoint(self, listing: DeltaLogListing, version: DeltaVersion) -> None:
        file = in_delta_log(print_checkpoint_name(version))
        try:
            checkpoint = _read_checkpoint(listing, version)
        except FileNotFoundError:
            return  # vacuumed since the listing
        except (DamageError, OSError) as error:
            self._add_finding(Kind.CHECKPOINT_DAMAGED, file, str(error).removeprefix(f"{file}: "), version=version)
            return
        if not self._is_lenient or self._has_segment_data(checkpoint):
            self._recovery.begin_at(version)
        if self._table is None or self._table.version != version:
            self._resume_from(checkpoint)
            return
        recorded = TableState.from_checkpoint(checkpoint, table=DELTA_LOG_DIRECTORY).freeze()
        difference = find_table_difference(recorded, self._table.freeze()) or self._bytes.compare(checkpoint)
        if difference is not None:
            self._add_finding(Kind.CHECKPOINT_DIFFERS, file, difference, version=version)

    def _has_segment_data(self, checkpoint: Checkpoint) -> bool:
        try:
            return all(
                self._filesystem.file_size(f"{self._directory}/{entry.name}") >= entry.size
                for entry in checkpoint.segments
            )
        except FileNotFoundError:
            return False

    def _resume_from(self, checkpoint: Checkpoint) -> None:
        """Continue from a checkpoint, because the state before it is unknown."""
        self._table = TableState.from_checkpoint(checkpoint, table=DELTA_LOG_DIRECTORY)
        self._metadata = checkpoint.metadata
        if self._oldest_version is None:  # the checkpoint substitutes for its version's commit
            self._oldest_version = checkpoint.version
        self._cursors = _Cursors(checkpoint.version, checkpoint.log_start_offset, checkpoint.next_offset)
        self._bytes.resume_from(checkpoint, Reference(None, checkpoint.leader_epochs, is_loss_allowed=self._is_lenient))

    def _counted_index_rows(self, listing: DeltaLogListing) -> Mapping[str, CountedRows]:
        """Return each segment's valid index row counts, from the newest readable checkpoint.

        That checkpoint's metadata also applies to the first versions, until one of them has its own.
        """
        for version in reversed(listing.checkpoints):
            try:
                checkpoint = _read_checkpoint(listing, version)
            except DamageError, OSError:
                continue  # reported when the replay reaches its version
            entries, self._metadata = checkpoint.segments, checkpoint.metadata
            return {
                entry.name: CountedRows(
                    entry.index_entries,
                    entry.time_index_entries,
                    aborted_rows_of(entry).count,
                    is_sealed=entry is not entries[-1],
                    first_offset=entries[0].base,
                )
                for entry in entries
            }
        return {}

    # --- names --------------------------------------------------------------------------------------------------

    def _check_names(self, listing: DeltaLogListing) -> None:
        for name in listing.temporary:
            self._add_finding(Kind.TEMPORARY_FILE, in_delta_log(name), "an unpublished temporary file")
        for name in listing.foreign:
            self._add_finding(Kind.FOREIGN_FILE, in_delta_log(name), "exactlog did not create this file")
        names = set(self._filesystem.list_names(self._directory))
        for name in sorted(names - {DELTA_LOG_DIRECTORY}):
            if parse_close_marker(name) is not None:
                continue
            parsed = parse_segment_file_name(name)
            if is_temporary_name(name):
                self._add_finding(Kind.TEMPORARY_FILE, name, "an unpublished temporary file")
            elif parsed is None:
                self._add_finding(Kind.FOREIGN_FILE, name, "exactlog did not create this file")
            elif self._cursors is not None:
                self._check_segment_name(name, parsed, names)

    def _check_segment_name(self, name: str, parsed: SegmentFileName, names: set[str]) -> None:
        segment = print_segment_file_name(parsed.base, generation=parsed.generation)
        if segment in self._bytes.walks or self._cursors is None:
            return
        if parsed.kind is not SegmentFileKind.LOG:
            if segment not in names:
                self._add_finding(Kind.SEGMENT_UNNAMED, name, "an index file without a segment")
        elif parsed.base < self._cursors.end_offset:
            self._add_finding(
                Kind.SEGMENT_REMOVED, name, f"its records are no longer part of version {self._cursors.version}"
            )
        else:
            message = (
                f"the segment starts after the end of version {self._cursors.version} and is not in any version yet"
            )
            self._add_finding(Kind.SEGMENT_UNNAMED, name, message)

    # --- reporting ------------------------------------------------------------------------------------------------

    def _add_finding(
        self, kind: Kind, file: str, message: str, *, version: int | None = None, position: int | None = None
    ) -> None:
        self._findings.add(make_finding(kind, file, message, version=version, position=position))

    def _report(self) -> TableReport:
        name = parse_partition_directory_name(self._directory.rstrip("/").rpartition("/")[2])
        metadata, cursors, walks = self._metadata, self._cursors, self._bytes.walks.values()
        return TableReport(
            topic=metadata.topic if metadata else name.topic if name else None,
            partition=metadata.partition if metadata else name.partition if name else None,
            topic_id=str(metadata.topic_id) if metadata else None,
            path=self._directory,
            flush_mode=str(recorded_flush_mode(metadata)) if metadata else None,
            version=cursors.version if cursors else None,
            oldest_version=self._oldest_version,
            log_start_offset=cursors.log_start_offset if cursors else None,
            end_offset=cursors.end_offset if cursors else None,
            bytes=sum(walk.position for walk in walks),
            batches=sum(walk.batches for walk in walks),
            records=sum(walk.records for walk in walks),
            open_transactions=self._bytes.open_transactions(),
            findings=_without_false_leftovers(self._findings.all()),
        )


class _RecoveryCheck:
    """Predicts whether recovery could open the partition.

    Recovery replays from the newest usable checkpoint, or from version 0. It can drop versions that a power cut lost
    only if no later version removed records.
    """

    def __init__(self) -> None:
        self.failure: str | None = "version 0 has expired, and no checkpoint has all of its segment data"
        self._first_lost: int | None = None
        self.start = -1

    def begin_at(self, version: int) -> None:
        """Record that recovery could start at this version."""
        self.start = version
        self.failure = self._first_lost = None

    def lose(self, version: int) -> None:
        """Record that this version's commit or bytes are lost."""
        if self._first_lost is None:
            self._first_lost = version

    def remove_at(self, version: int) -> None:
        """Record that this version removed segments."""
        if self._first_lost is not None and self.failure is None:
            self.failure = (
                f"version {version} removed records, and no later checkpoint is usable, so the producer "
                f"state at version {self._first_lost} cannot be rebuilt"
            )


class _Cursors(Struct, frozen=True):
    """The newest version whose table state is known, and its offset range."""

    version: DeltaVersion
    log_start_offset: Offset
    end_offset: Offset


def _without_false_leftovers(findings: tuple[Finding, ...]) -> tuple[Finding, ...]:
    """Drop the notes that would call the records of missing commit files the remains of a crash."""
    if not any(each.kind is Kind.NEWEST_VERSIONS_MISSING for each in findings):
        return findings
    return tuple(each for each in findings if each.kind not in {Kind.BYTES_BEHIND, Kind.SEGMENT_UNNAMED})


def _read_checkpoint(listing: DeltaLogListing, version: DeltaVersion) -> Checkpoint:
    return decode_checkpoint(listing.read_checkpoint(version), path_hint=in_delta_log(print_checkpoint_name(version)))
