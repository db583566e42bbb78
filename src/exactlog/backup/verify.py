"""Proves that a backup restores, by restoring it."""

import os
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from pathlib import Path

from msgspec import Struct

from exactlog.backup.cut import Progress
from exactlog.backup.location import Location, open_store
from exactlog.backup.reader import BackupReader, CutPrunedError, CutSummary
from exactlog.backup.restore import restore_cut
from exactlog.core.backup.backup_format import CUTS, LABEL, LABEL_NAME, Extent, Manifest, print_cut_name
from exactlog.core.model.errors import DamageError
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.verify.data_directory import verify_data_directory, verify_partitions
from exactlog.storage.verify.findings import Severity, TableReport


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
    work_dir: str | os.PathLike[str] | None = None,
    progress: Callable[[str, int, int], None] = lambda _unit, _done, _total: None,
) -> VerifiedBackup:
    """Restore a cut into a temporary directory, and verify every version and batch in it.

    Without `time_ms` and `cut`, this restores the newest cut, and also checks the objects of all older ones.

    Args:
        work_dir: where to create the temporary directory. It needs room for the whole cut.
        progress: receives the unit of the current step (bytes, partitions or cuts), the finished amount and the total.

    Raises:
        DamageError: the backup is damaged. The other errors are those of `restore_backup`.
    """
    if time_ms is not None and cut is not None:
        raise ValueError("pass time_ms or cut, but not both")
    reader = BackupReader(open_store(location))
    manifest = reader.choose(cut=cut, time_ms=time_ms)
    with tempfile.TemporaryDirectory(prefix="exactlog-verify-", dir=work_dir) as directory:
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
    older = _check_older(reader, manifest, partial(progress, "cuts")) if time_ms is None and cut is None else 0
    return VerifiedBackup(
        restored=CutSummary.of(manifest), records=sum(table.records for table in report.tables), cuts_checked=1 + older
    )


def _verify_tables(directory: str, progress: Progress, names: Sequence[str]) -> dict[str, TableReport]:
    reports = {}
    for name, report in zip(names, verify_partitions(OsFilesystem(), directory, names), strict=True):
        reports[name] = report
        progress(len(reports), len(names))
    return reports


def _check_older(reader: BackupReader, newest: Manifest, progress: Progress) -> int:
    """Check the cuts before the newest, reading each extent once. Return their number."""
    if reader.store.read(LABEL_NAME) != LABEL:
        raise DamageError(
            f"the backup at {reader.store.url} is damaged: {LABEL_NAME} is missing or was changed",
            hint="A restore does not need it. Delete what is left of it; the broker's next startup writes it again.",
        )
    numbers = [number for number in reader.numbers() if number <= newest.number]
    checked = 0
    with suppress(CutPrunedError):  # and so have all older ones
        with reader.reading(newest):
            known = _check_cut(reader, newest, {}, reads_files=False)
        for later, number in pairwise(reversed(numbers)):
            manifest = reader.manifest(number)
            if number != later - 1:
                raise reader.damage(f"{CUTS}/{print_cut_name(later - 1)}", "it is missing")
            reader.check_same_series(manifest, newest)
            try:
                with reader.reading(manifest):
                    known = _check_cut(reader, manifest, known, reads_files=True)
            except DamageError as error:
                raise DamageError(str(error), hint=f"Cuts {later} to {newest.number} are intact.") from error
            checked += 1
            progress(checked, len(numbers) - 1)
    return checked


def _check_cut(
    reader: BackupReader, manifest: Manifest, known: dict[Extent, set[Extent]], *, reads_files: bool
) -> dict[Extent, set[Extent]]:
    """Read what a cut does not share with the next one. Both arguments and results map partitions to their extents."""
    reader.catalog(manifest)
    found = {
        entry.extent: known.get(entry.extent) or set(reader.partition(entry).extents()) for entry in manifest.partitions
    }
    if reads_files:
        new = set().union(*(found[key] for key in found.keys() - known.keys()))
        for extent in new.difference(*(known[key] for key in known.keys() - found.keys())):
            reader.read(extent)
    return found
