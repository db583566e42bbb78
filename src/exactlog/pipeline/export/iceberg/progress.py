"""Finds how far each partition has been exported into an Iceberg table, also after a rollback or an expiry.

Each snapshot of an export has the progress of all partitions in its summary, so a rollback restores the progress with
the rows. Other writers' snapshots have none, and an expiry can remove all that have it. A table property therefore
repeats the newest progress. It counts only if the table still has the last row that was exported, or in
an upsert table, if the rows have its checksum.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct
from pyiceberg.table import Table
from pyiceberg.table.snapshots import ancestors_of

from exactlog.core.model.errors import DamageError
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.table.checksum import MODULUS, hash_of_offsets
from exactlog.pipeline.export.table.files import LogNames
from exactlog.pipeline.export.table.target import TargetRestoredError
from exactlog.type_preparation import prepared

PROGRESS: Final = "exactlog.progress"
_FORMAT_VERSION: Final = 1
_UPSERT_VERSION: Final = 2
"""An older release must not append to an upsert table."""


class IcebergProgress(Struct, frozen=True):
    """The progress of all partitions.

    Attributes:
        partitions: the progress of each, keyed by `<topic id>/<partition>`.
        last_row: the topic, partition and offset of a row of the last commit that had any.
        rewrites: how often the export has rewritten the table for a wider type.
        marks, checksum: in an upsert table, the id of its marks and the `hash_of_offsets` of its rows.
    """

    v: int = _FORMAT_VERSION
    partitions: dict[str, ExportedUpTo] = {}
    last_row: tuple[str, int, int] | None = None
    rewrites: int = 0
    marks: int = 0
    checksum: int = 0

    @property
    def is_upsert(self) -> bool:
        return self.v == _UPSERT_VERSION

    def merged(self, marks: int, hash_change: int) -> IcebergProgress:
        checksum = (self.checksum + hash_change) % MODULUS
        return msgspec.structs.replace(self, v=_UPSERT_VERSION, last_row=None, marks=marks, checksum=checksum)

    def exported(self, topic_id: str, partition: int) -> ExportedUpTo | None:
        return self.partitions.get(f"{topic_id}/{partition}")

    def advanced(
        self, reached: Mapping[tuple[str, int], ExportedUpTo], last_row: tuple[str, int, int] | None
    ) -> IcebergProgress:
        moved = {f"{key[0]}/{key[1]}": upto.after(self.exported(*key)) for key, upto in reached.items()}
        return msgspec.structs.replace(self, partitions=self.partitions | moved, last_row=last_row or self.last_row)

    def as_property(self) -> dict[str, str]:
        return {PROGRESS: msgspec.json.encode(self).decode()}


def read_progress(table: Table, names: LogNames, *, shown: str) -> IcebergProgress:
    """Return the progress that belongs to the rows of the current snapshot.

    Raises:
        TargetRestoredError: a rollback makes it unknown.
        DamageError: it is corrupt, or a newer release wrote it.
    """
    newest = _decoded(table.properties.get(PROGRESS), shown)
    if (found := _in_snapshots(table, shown)) is not None:
        if found.rewrites < newest.rewrites:
            raise _unknown(shown, "it was rolled back to files that lack the current, wider column")
        return found
    if newest.last_row is not None and not _has_row(table, names, newest.last_row):
        raise _unknown(shown, "the export's snapshots have expired, and its last row is not in the table")
    if newest.is_upsert and _checksum(table, names) != newest.checksum:
        raise _unknown(shown, "the export's snapshots have expired, and another program has changed its rows")
    return newest


def recorded_progress(table: Table, *, shown: str) -> IcebergProgress:
    """Return the same as `read_progress`, without checking it against the table's rows."""
    return _in_snapshots(table, shown) or _decoded(table.properties.get(PROGRESS), shown)


def retained_marks(table: Table, *, shown: str) -> set[int]:
    """Return the ids of the marks that an upsert needs after a rollback to any snapshot."""
    return {_decoded(each.summary[PROGRESS], shown).marks for each in table.snapshots() if each.summary is not None}


def _in_snapshots(table: Table, shown: str) -> IcebergProgress | None:
    for snapshot in ancestors_of(table.current_snapshot(), table.metadata):
        if snapshot.summary is not None and (text := snapshot.summary[PROGRESS]) is not None:
            return _decoded(text, shown)
    return None


def _checksum(table: Table, names: LogNames) -> int:
    batches = table.scan(selected_fields=(names.offset,)).to_arrow_batch_reader()
    return sum(hash_of_offsets(batch[names.offset]) for batch in batches) % MODULUS


def _has_row(table: Table, names: LogNames, row: tuple[str, int, int]) -> bool:
    topic, partition, offset = row
    # A topic's name has no quote in it.
    later = f"{names.topic} = '{topic}' AND {names.partition} = {partition} AND {names.offset} >= {offset}"
    return bool(table.scan(later, selected_fields=(names.offset,), limit=1).to_arrow().num_rows)


def _decoded(text: str | None, shown: str) -> IcebergProgress:
    try:
        progress = IcebergProgress() if text is None else msgspec.json.decode(text, type=prepared(IcebergProgress))
    except msgspec.MsgspecError:
        progress = None
    if progress is None or progress.v not in {_FORMAT_VERSION, _UPSERT_VERSION}:
        raise DamageError(
            f"the property {PROGRESS} of {shown} is corrupt or of a newer format",
            hint="Use the release that wrote the table, or export into a new table.",
        )
    return progress


def _unknown(shown: str, reason: str) -> TargetRestoredError:
    return TargetRestoredError(
        f"cannot determine which rows {shown} lacks: {reason}",
        hint="Make the export's last snapshot current again, or export into a new table.",
    )
