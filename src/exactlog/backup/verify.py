"""Proves that a backup restores, by restoring it, and that an archive is whole, by reading it."""

import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from msgspec import Struct
from msgspec.structs import astuple, replace

from exactlog.backup.archive_location import ArchiveLocation
from exactlog.backup.checking_reader import CheckingReader
from exactlog.backup.cut import Progress
from exactlog.backup.cut_filesystem import CutFilesystem
from exactlog.backup.location import Location, open_store
from exactlog.backup.object_store import ObjectStore
from exactlog.backup.parallel import in_parallel
from exactlog.backup.reader import BackupReader, CutPrunedError, CutSummary
from exactlog.backup.restore import restore_cut
from exactlog.backup.work_directory import work_directory
from exactlog.client.arguments import check_time_ms
from exactlog.core.backup.backup_format import CUTS, LABEL, LABEL_NAME, ArchivePart, Extent, Manifest, print_cut_name
from exactlog.core.model.errors import DamageError
from exactlog.core.model.flags import check_flags
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.verify.data_directory import verify_data_directory, verify_partitions
from exactlog.storage.verify.findings import Severity, TableReport
from exactlog.storage.verify.partition import verify_table


class VerifiedBackup(Struct, frozen=True, kw_only=True):
    """The result of a verification that found no damage.

    Attributes:
        restored: the cut that was restored and checked like a data directory.
        records: the number of records in it.
        cuts_checked: the number of cuts whose objects all have the right checksums.
    """

    restored: CutSummary
    records: int
    cuts_checked: int


def verify_backup(
    location: Location,
    *,
    time_ms: int | None = None,
    cut: int | None = None,
    newest: bool = False,
    work_dir: str | os.PathLike[str] | None = None,
    progress: Callable[[str, int, int], None] = lambda _unit, _done, _total: None,
) -> VerifiedBackup:
    """Restore a cut into a temporary directory, and verify every version and batch in it.

    Without `time_ms` and `cut`, this restores the newest cut, and also checks the objects of all older ones.
    All parts of an archive are read in place, which needs no room.

    Args:
        newest: skip the older cuts.
        work_dir: where to create the temporary directory. It needs room for the cut, and for its shared objects.
        progress: receives the unit of the current step (bytes, partitions or cuts), the finished amount and the total.

    Raises:
        DamageError: the backup is damaged. The other errors are those of `restore_backup`.
    """
    check_time_ms("time_ms", time_ms)
    check_flags(newest=newest)
    if sum((time_ms is not None, cut is not None, bool(newest))) > 1:
        raise ValueError("pass only one of time_ms, cut and newest")
    store = open_store(location)
    if (archive := ArchiveLocation(store)).exists:
        return _verify_parts(archive, archive.choose(cut=cut, time_ms=time_ms), partial(progress, "bytes"))
    with work_directory(work_dir, prefix="exactlog-verify-") as directory:
        reader = CheckingReader(store, Path(directory))
        manifest = reader.choose(cut=cut, time_ms=time_ms)
        if manifest.archive is not None:  # Its label is lost.
            records = verify_archive(store, manifest, partial(progress, "bytes"))
            return VerifiedBackup(restored=CutSummary.of(manifest), records=records, cuts_checked=1)
        records = _verify_restore(reader, manifest, directory, progress)
        checked = 1
        if time_ms is None and cut is None and not newest:
            checked += _check_older(reader, manifest, partial(progress, "cuts"))
    return VerifiedBackup(restored=CutSummary.of(manifest), records=records, cuts_checked=checked)


def _verify_parts(archive: ArchiveLocation, parts: Sequence[ArchivePart], progress: Progress) -> VerifiedBackup:
    records = size_bytes = 0
    for part in parts:
        reader, manifest = archive.open(part)
        records += verify_archive(reader.store, manifest, progress)
        size_bytes += manifest.size_bytes
    summary = replace(CutSummary.of(archive.open(parts[-1])[1]), cut=len(parts), size_bytes=size_bytes)
    return VerifiedBackup(restored=summary, records=records, cuts_checked=len(parts))


def verify_archive(store: ObjectStore, manifest: Manifest, progress: Progress) -> int:
    """Read all tables of an archive as its readers do, and return the number of records. Raises `DamageError`."""
    plan = manifest.archive
    assert plan is not None
    reader = _ArchiveReader(store, lambda done: progress(min(done, manifest.size_bytes), manifest.size_bytes))
    reader.catalog(manifest)
    files = CutFilesystem(reader, manifest)
    ranges, records = [], 0
    for entry in manifest.partitions:
        report = verify_table(files, f"{files.root}/{entry.directory}")
        if damage := [each for each in report.findings if each.severity is Severity.DAMAGE]:
            raise reader.damage(f"{entry.directory}/{damage[0].file}", damage[0].message)
        if entry.topic == plan.topic:
            ranges.append((entry.partition, report.log_start_offset, report.end_offset))
            records += report.records
    if records != manifest.records or ranges != [astuple(each)[:3] for each in plan.ranges]:
        raise reader.damage(plan.topic, f"its {records} records are not the {manifest.records} of the planned offsets")
    return records


class _ArchiveReader(BackupReader):
    """Reports the bytes that it has read. The manifest may not be stored yet."""

    def __init__(self, store: ObjectStore, report: Callable[[int], None]) -> None:
        super().__init__(store)
        self._report = report
        self._read_bytes = 0

    def read(self, extent: Extent) -> bytes:
        self._read_bytes += extent.size
        self._report(self._read_bytes)
        return super().read(extent)

    @contextmanager
    def reading(self, manifest: Manifest) -> Iterator[None]:  # noqa: ARG002  nothing prunes an archive
        yield

    def damage(self, name: str, reason: str) -> DamageError:
        return DamageError(
            f"the archive at {self.store.url} is damaged: {name}: {reason}",
            hint="Replace it with a copy of the archive.",
        )


def _verify_restore(
    reader: BackupReader, manifest: Manifest, work_dir: str, progress: Callable[[str, int, int], None]
) -> int:
    """Restore a cut and verify it like a data directory. Return the number of its records."""
    with tempfile.TemporaryDirectory(dir=work_dir) as directory:
        restore_cut(reader, manifest, Path(directory), partial(progress, "bytes"))
        verify_tables = partial(_verify_tables, directory, partial(progress, "partitions"))
        report = verify_data_directory(OsFilesystem(), directory, verify_tables=verify_tables)
    located = [("", each) for each in report.findings]
    located += [(f"{Path(table.path).name}/", each) for table in report.tables for each in table.findings]
    for folder, finding in located:
        if finding.severity is Severity.DAMAGE:
            raise DamageError(
                f"cut {manifest.number} of {reader.store.url} holds corrupt data: {folder}{finding.file}: "
                f"{finding.message}",
                hint="The broker's own files were corrupt. Run `exactlog log verify` there, and try an older cut.",
            )
    return sum(table.records for table in report.tables)


def _verify_tables(directory: str, progress: Progress, names: Sequence[str]) -> dict[str, TableReport]:
    reports = {}
    for name, report in zip(names, verify_partitions(OsFilesystem(), directory, names), strict=True):
        reports[name] = report
        progress(len(reports), len(names))
    return reports


def _check_older(reader: CheckingReader, newest: Manifest, progress: Progress) -> int:
    """Check the cuts before the newest, from newer to older. Return their number."""
    if reader.store.read(LABEL_NAME) != LABEL and reader.store.read_confirmed(LABEL_NAME) != LABEL:
        raise DamageError(
            f"the backup at {reader.store.url} is damaged: {LABEL_NAME} is missing or was changed",
            hint="A restore does not need it. Delete what is left of it; the broker's next startup writes it again.",
        )
    numbers = range(_oldest(reader), newest.number)[::-1]
    checked = 0
    with in_parallel(partial(_check_cut, reader, number, newest) for number in numbers) as results:
        try:
            for number in results:
                reader.forget_objects_of(number)
                checked += 1
                progress(checked, len(numbers))
        except CutPrunedError as error:
            if _oldest(reader) < numbers[checked]:  # Pruning would have deleted the older cuts first.
                raise reader.damage(f"{CUTS}/{print_cut_name(numbers[checked])}", "it is missing") from error
    return checked


def _oldest(reader: BackupReader) -> int:
    numbers, _ = reader.page()
    return min(numbers, default=1)


def _check_cut(reader: CheckingReader, number: int, newest: Manifest) -> int:
    manifest = reader.manifest(number)
    reader.check_same_series(manifest, newest)
    try:
        with reader.reading(manifest):
            reader.check(manifest)
    except DamageError as error:  # The caller sees it only after all newer cuts have passed.
        raise DamageError(str(error), hint=f"Cuts {number + 1} to {newest.number} are intact.") from error
    return number
