"""Finds how far each partition has been exported into a Delta table, also after a RESTORE.

Each export commit holds three Delta transaction identifiers for each partition that it advances:

    exactlog-export-offset/<topic id>/<partition>   the offset at which the next run resumes
    exactlog-export/<topic id>/<partition>          the log's delta version up to which the export is complete
    exactlog-export-base/<topic id>/<partition>     the version of the Delta table that the commit was based on

RESTORE reverts a table's files but not its transaction identifiers. So the identifiers count only if they were written
after the last RESTORE. Otherwise the progress is that of the version that was restored. Older releases wrote no base.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.export.plan import ExportedUpTo

if TYPE_CHECKING:
    from deltalake import DeltaTable
    from deltalake.transaction import Transaction

VERSION_ID: Final = "exactlog-export"
OFFSET_ID: Final = "exactlog-export-offset"
BASE_ID: Final = "exactlog-export-base"


class TargetRestoredError(ExactlogError):
    """A Delta table was restored, and the export cannot determine which rows it lacks."""

    code = "target-restored"


def progress_transactions(reached: Mapping[tuple[str, int], ExportedUpTo], *, base: int) -> "list[Transaction]":
    """Build the transaction identifiers of a commit that is based on version `base` of the table."""
    from deltalake.transaction import Transaction  # noqa: PLC0415  optional dependency

    transactions = []
    for (topic_id, partition), progress in reached.items():
        values = {OFFSET_ID: progress.offset, VERSION_ID: progress.version, BASE_ID: base}
        transactions += [
            Transaction(f"{name}/{topic_id}/{partition}", value) for name, value in values.items() if value is not None
        ]
    return transactions


class DeltaProgress:
    """Reads the export progress from one Delta table."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._restores: set[int] = set()
        self._scanned_version = -1
        self._snapshots: dict[int, DeltaTable] = {}
        self._restored_versions: dict[int, int] = {}

    def exported(self, table: "DeltaTable", topic_id: str, partition: int) -> ExportedUpTo | None:
        """Return how far the rows of a partition reach in a snapshot of the table, or None if it has none.

        Raises:
            TargetRestoredError: a RESTORE makes the progress unknown.
        """
        key = f"{topic_id}/{partition}"
        offset = table.transaction_version(f"{OFFSET_ID}/{key}")
        if offset is None:
            return None
        progress = ExportedUpTo(offset, table.transaction_version(f"{VERSION_ID}/{key}"))
        restore = self._last_restore(table)
        base = table.transaction_version(f"{BASE_ID}/{key}")
        if restore is None or (base is not None and base >= restore):
            return progress
        if self._at(restore).transaction_version(f"{OFFSET_ID}/{key}") == offset:
            return self.exported(self._at(self._restored_version(restore)), topic_id, partition)
        if base is None:
            return progress  # An older release has exported since the RESTORE.
        raise self._unknown(restore, "an export that had not seen it committed afterwards")

    def _last_restore(self, table: "DeltaTable") -> int | None:
        version = table.version()
        if version > self._scanned_version:
            log = self._path / "_delta_log"
            # A following export must not list the whole log after each commit.
            newer = (log / f"{number:020d}.json" for number in range(self._scanned_version + 1, version + 1))
            for path in log.glob("*.json") if self._scanned_version < 0 else filter(Path.exists, newer):
                if path.stem.isdecimal() and int(path.stem) <= version and _is_restore(path):
                    self._restores.add(int(path.stem))
            self._scanned_version = version
        return max((restore for restore in self._restores if restore <= version), default=None)

    def _restored_version(self, restore: int) -> int:
        """Find the newest earlier version with the same files. This works for a RESTORE by version or by time."""
        from deltalake import DeltaTable  # noqa: PLC0415  optional dependency
        from deltalake.exceptions import DeltaError  # noqa: PLC0415

        if restore not in self._restored_versions:
            files = set(self._at(restore).file_uris())
            matches = (
                version
                for version in reversed(range(restore))
                if set(DeltaTable(self._path, version=version).file_uris()) == files
            )
            try:
                self._restored_versions[restore] = next(matches)
            except (DeltaError, StopIteration) as error:
                raise self._unknown(restore, "the restored version is no longer in the table's log") from error
        return self._restored_versions[restore]

    def _at(self, version: int) -> "DeltaTable":
        from deltalake import DeltaTable  # noqa: PLC0415  optional dependency
        from deltalake.exceptions import DeltaError  # noqa: PLC0415

        if version not in self._snapshots:
            try:
                self._snapshots[version] = DeltaTable(self._path, version=version)
            except DeltaError as error:
                raise self._unknown(version, "that version can no longer be read") from error
        return self._snapshots[version]

    def _unknown(self, restore: int, reason: str) -> TargetRestoredError:
        return TargetRestoredError(
            f"cannot determine which rows {self._path} lacks: it was restored in version {restore}, and {reason}",
            hint="Restore the table again while no export runs, or export into a new directory.",
        )


def _is_restore(commit: Path) -> bool:
    """Read the commit file itself, because `DeltaTable.history` misnumbers versions when its snapshot is stale."""
    with commit.open("rb") as lines:
        for line in lines:
            if b'"commitInfo"' in line and (info := json.loads(line).get("commitInfo")):
                return bool(info.get("operation") == "RESTORE")
    return False
