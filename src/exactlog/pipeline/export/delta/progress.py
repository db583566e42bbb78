"""Finds how far each partition has been exported into a Delta table, also after a RESTORE.

Each export commit holds these Delta transaction identifiers for each partition that it advances:

    exactlog-export-offset/<topic id>/<partition>   the offset at which the next run resumes
    exactlog-export/<topic id>/<partition>          the log's delta version up to which the export is complete
    exactlog-export-base/<topic id>/<partition>     the version of the Delta table that the commit was based on
    exactlog-export-epoch/<topic id>/<partition>    the position's leader epoch; see `_EpochField`
    exactlog-export-compacted/..., -stable/...      its other fields, unless both are 0

RESTORE reverts a table's files but not its transaction identifiers. So the identifiers count only if they were written
after the last RESTORE. Otherwise the progress is that of the version that was restored. Older releases wrote no base.

Delta deletes old commits from its log, and with them the evidence of a RESTORE. So the first commit after a RESTORE
repeats the progress of all partitions of its run, and each commit holds a checksum of the rows (`table.checksum`).
"""

import logging
from collections.abc import Iterable, Mapping
from itertools import takewhile
from typing import TYPE_CHECKING, Final, NamedTuple, Self
from urllib.parse import unquote

from exactlog.pipeline.export.delta.log import LOG, added_names, commit_info, open_table, snapshot_errors
from exactlog.pipeline.export.delta.transactions import read_tail
from exactlog.pipeline.export.losses import how_to_accept
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.table.target import TargetRestoredError
from exactlog.pipeline.locations import Location
from exactlog.secret_text import safe_cause

if TYPE_CHECKING:
    from deltalake import DeltaTable

_log = logging.getLogger("exactlog.pipeline")

VERSION_ID: Final = "exactlog-export"
OFFSET_ID: Final = "exactlog-export-offset"
BASE_ID: Final = "exactlog-export-base"
_EPOCH_ID: Final = "exactlog-export-epoch"
_COMPACTED_ID: Final = "exactlog-export-compacted"
_STABLE_ID: Final = "exactlog-export-stable"
UPSERT_ID: Final = "exactlog-export-upsert"
"""In every commit of an upsert, so that the two kinds of export never share a table. It is the base of `MARKS_ID`."""
MARKS_ID: Final = "exactlog-export-marks"
CHECKSUM_ID: Final = "exactlog-export-checksum"
COLUMN_ID: Final = "exactlog-export-column"
"""Followed by the name of a column that an export fills, as opposed to one that the table's owner has added."""
_CHECKED_ID: Final = "exactlog-export-checked"
_RESTORE_ID: Final = "exactlog-export-restore"
"""The last RESTORE up to the checked version, or -1. Without it, each run would read the table's whole log."""


def progress_transactions(reached: Mapping[tuple[str, int], ExportedUpTo], *, base: int) -> dict[str, int]:
    """Build the transaction identifiers of a commit that is based on version `base` of the table."""
    transactions: dict[str, int] = {}
    for (topic_id, partition), progress in reached.items():
        values = {OFFSET_ID: progress.offset, VERSION_ID: progress.version, BASE_ID: base}
        if partition >= 0:  # The entry for a topic's name has no position.
            has_ends = bool(progress.compacted_end or progress.stable_end)
            values[_EPOCH_ID] = _EpochField(progress.epoch, progress.offset, has_ends).encode()
            if has_ends:
                values |= {_COMPACTED_ID: progress.compacted_end, _STABLE_ID: progress.stable_end}
        transactions |= {f"{name}/{topic_id}/{partition}": value for name, value in values.items() if value is not None}
    return transactions


def stored_offsets(location: Location, version: int) -> list[tuple[str, int]]:
    """List the name and the offset of each entry, or none if the table's checkpoint is in a form that hides them."""
    tail = read_tail(location, version)
    transactions = {} if tail is None else tail.transactions
    return [(name.split("/")[1], value) for name, value in transactions.items() if name.startswith(f"{OFFSET_ID}/")]


class _EpochField(NamedTuple):
    """Three facts in one identifier.

    Attributes:
        offset: the offset to which the epoch belongs. Only its low 31 bits are stored.
        has_ends: whether the position's other fields are stored.
    """

    epoch: int | None
    offset: int
    has_ends: bool

    @classmethod
    def decode(cls, packed: int) -> Self:
        epoch = (packed >> 32) - 1
        return cls(None if epoch < 0 else epoch, (packed >> 1) % 2**31, bool(packed & 1))

    def encode(self) -> int:
        epoch = -1 if self.epoch is None else self.epoch
        return (epoch + 1) << 32 | (self.offset % 2**31) << 1 | self.has_ends

    def belongs_to(self, offset: int) -> bool:
        return (self.offset - offset) % 2**31 == 0


class _Identifiers(NamedTuple):
    """The transaction identifiers of a snapshot. Unless they are complete, delta-rs looks up the others."""

    values: dict[str, int | None]
    is_complete: bool


class DeltaProgress:
    """Reads the export progress from one Delta table.

    Args:
        accepts_loss: whether the newest identifiers count if a RESTORE makes the progress unknown.
    """

    def __init__(self, location: Location, *, accepts_loss: bool = False) -> None:
        self._location = location
        self._accepts_loss = accepts_loss
        self._accepted: set[str] = set()
        self._identifiers: dict[tuple[object, int], _Identifiers] = {}  # By table id and version.
        self._restores: dict[int, bool | None] = {}  # None if the commit has left the log.
        self._listed_versions: dict[int, list[int]] = {}
        self._snapshots: dict[int, DeltaTable] = {}
        self._restored_versions: dict[int, int] = {}

    def exported(self, table: "DeltaTable", topic_id: str, partition: int) -> ExportedUpTo | None:
        """Return how far the rows of a partition reach in a snapshot of the table, or None if it has none.

        Raises:
            TargetRestoredError: a RESTORE makes the progress unknown.
        """
        key = f"{topic_id}/{partition}"
        table = self._accepted_snapshot(table, f"{OFFSET_ID}/{key}", base_name=f"{BASE_ID}/{key}")
        offset = self.identifier(table, f"{OFFSET_ID}/{key}")
        if offset is None:
            return None
        if partition < 0:
            return ExportedUpTo(offset)
        version = self.identifier(table, f"{VERSION_ID}/{key}")
        field = _EpochField.decode(self.identifier(table, f"{_EPOCH_ID}/{key}") or 0)
        if not field.belongs_to(offset):  # An older release has exported since.
            return ExportedUpTo(offset, version)
        ends = [self.identifier(table, f"{name}/{key}") or 0 for name in (_COMPACTED_ID, _STABLE_ID) if field.has_ends]
        return ExportedUpTo(offset, version, field.epoch, *ends)

    def restored_progress(
        self, table: "DeltaTable", keys: Iterable[tuple[str, int]]
    ) -> dict[tuple[str, int], ExportedUpTo]:
        """Return the progress of those partitions whose identifiers are older than the last RESTORE."""
        restore = self.last_restore(table)
        if restore is None:
            return {}
        older = [key for key in keys if (self.identifier(table, f"{BASE_ID}/{key[0]}/{key[1]}") or 0) < restore]
        return {key: progress for key in older if (progress := self.exported(table, *key)) is not None}

    def marks_id(self, table: "DeltaTable") -> int:
        """Return the id of the marks that belong to the rows of an upsert table. Raises `TargetRestoredError`."""
        return self.identifier(self._accepted_snapshot(table, MARKS_ID, base_name=UPSERT_ID), MARKS_ID) or 0

    def identifier(self, table: "DeltaTable", name: str) -> int | None:
        """Return the value of a transaction identifier."""
        key = (table.metadata().id, table.version())
        if key not in self._identifiers:
            self._identifiers[key] = self._read_identifiers(table.version())
        known = self._identifiers[key]
        if name not in known.values and not known.is_complete:
            with snapshot_errors(self._location):
                known.values[name] = table.transaction_version(name)
        return known.values.get(name)

    def _read_identifiers(self, version: int) -> _Identifiers:
        tail = read_tail(self._location, version)
        if tail is None:
            return _Identifiers({}, is_complete=False)
        self._restores |= {number: operation == "RESTORE" for number, operation in tail.operations.items()}
        return _Identifiers(dict(tail.transactions), is_complete=True)

    def last_restore(self, table: "DeltaTable") -> int | None:
        """Return the version of the snapshot's last RESTORE that is in the log or that an export has recorded."""
        found = next((each for each in self._unchecked(table) if self._is_restore(each)), None)
        recorded = self.identifier(table, _RESTORE_ID) or -1
        return found or (recorded if recorded > 0 else None)

    def current_checksum(self, table: "DeltaTable") -> int | None:
        """Return the checksum of the rows, or None unless an export wrote the snapshot's last commit."""
        is_own = self.identifier(table, _CHECKED_ID) == table.version() - 1
        return self.identifier(table, CHECKSUM_ID) if is_own else None

    def checksum_before_expired_commits(self, table: "DeltaTable") -> int | None:
        """Return the last export's checksum if a later commit has left the log unread, and otherwise None."""
        checked = self.identifier(table, _CHECKED_ID)
        if checked is None or len(self._unchecked(table)) == table.version() - checked - 1:
            return None
        return self.identifier(table, CHECKSUM_ID)

    def reject_changed_rows(self) -> None:
        """Raise `TargetRestoredError` for rows that an expired commit has changed, unless the loss is accepted."""
        self._reject(
            TargetRestoredError(
                f"cannot determine which rows {self._location} lacks: another program has changed its rows in a commit "
                "that is no longer in the table's log, and that may have been a RESTORE",
                hint="Export into a new directory. If it was no RESTORE, or to continue without the rows that it "
                f"removed, {how_to_accept(TargetRestoredError.code)}.",
            )
        )

    def bookkeeping(self, table: "DeltaTable") -> dict[str, int]:
        """Return the transaction identifiers that every commit on this snapshot holds."""
        return {_CHECKED_ID: table.version(), _RESTORE_ID: self.last_restore(table) or -1}

    def note_commit(self, table: "DeltaTable", base: int, transactions: Mapping[str, int]) -> None:
        """Carry the cached identifiers over to the version that this process has committed after `base`."""
        table_id = table.metadata().id
        known = self._identifiers[table_id, base]
        known.values.update(transactions)
        self._identifiers = {(table_id, base + 1): known}

    def _reject(self, error: TargetRestoredError) -> None:
        if not self._accepts_loss:
            raise error
        if str(error) not in self._accepted:
            self._accepted.add(str(error))
            _log.warning("data loss: %s", error)

    def _accepted_snapshot(self, table: "DeltaTable", name: str, *, base_name: str) -> "DeltaTable":
        try:
            return self._in_effect(table, name, base_name=base_name)
        except TargetRestoredError as error:
            self._reject(error)
            return table

    def _unchecked(self, table: "DeltaTable") -> list[int]:
        """List the versions after the last export's commit that can still be read, newest first."""
        version, checked = table.version(), self.identifier(table, _CHECKED_ID)
        if checked is None:
            return sorted(self._versions_up_to(version), reverse=True)
        return list(takewhile(lambda each: self._is_restore(each) is not None, range(version, checked + 1, -1)))

    def _in_effect(self, table: "DeltaTable", name: str, *, base_name: str) -> "DeltaTable":
        """Return the snapshot in which an identifier has the value that describes the rows of `table`."""
        value = self.identifier(table, name)
        restore = None if value is None else self.last_restore(table)
        if restore is None:
            return table
        base = self.identifier(table, base_name)
        if base is not None and base >= restore:
            return table
        if self.identifier(self._at(restore), name) == value:
            return self._in_effect(self._at(self._restored_version(restore)), name, base_name=base_name)
        if base is None:
            return table  # An older release has exported since the RESTORE.
        raise self._unknown(restore, "an export that had not seen it committed afterwards")

    def _versions_up_to(self, version: int) -> list[int]:
        if version not in self._listed_versions:
            stems = (file.base_name.removesuffix(".json") for file in self._location.child(LOG).list_entries())
            self._listed_versions[version] = [int(stem) for stem in stems if stem.isdecimal() and int(stem) <= version]
        return self._listed_versions[version]

    def _is_restore(self, version: int) -> bool | None:
        if version not in self._restores:
            info = commit_info(self._location, version)
            self._restores[version] = None if info is None else info.get("operation") == "RESTORE"
        return self._restores[version]

    def _restored_version(self, restore: int) -> int:
        """Find the newest earlier version with the same files. This works for a RESTORE by version or by time."""
        from deltalake.exceptions import DeltaError  # noqa: PLC0415  optional dependency

        if restore not in self._restored_versions:
            with snapshot_errors(self._location):
                files = set(self._at(restore).file_uris())
            names = {unquote(uri).rpartition("/")[2] for uri in files}
            # Opening an old version replays up to a day of commits, so its own commit is checked first.
            matches = (
                version
                for version in reversed(range(restore))
                if added_names(self._location, version) <= names
                and set(open_table(self._location, version).file_uris()) == files
            )
            try:
                with self._location.errors("read"):
                    self._restored_versions[restore] = next(matches)
            except (DeltaError, StopIteration) as error:
                raise self._unknown(restore, "the restored version is no longer in the table's log") from safe_cause(
                    error
                )
        return self._restored_versions[restore]

    def _at(self, version: int) -> "DeltaTable":
        from deltalake.exceptions import DeltaError  # noqa: PLC0415  optional dependency

        if version not in self._snapshots:
            try:
                self._snapshots[version] = open_table(self._location, version)
            except DeltaError as error:
                raise self._unknown(version, "that version can no longer be read") from safe_cause(error)
        return self._snapshots[version]

    def _unknown(self, restore: int, reason: str) -> TargetRestoredError:
        return TargetRestoredError(
            f"cannot determine which rows {self._location} lacks: it was restored in version {restore}, and {reason}",
            hint="Restore the table again while no export runs, or export into a new directory. To continue without "
            f"the missing rows, {how_to_accept(TargetRestoredError.code)}.",
        )
