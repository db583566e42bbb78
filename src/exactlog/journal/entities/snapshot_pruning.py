"""Removes the snapshots that a newer one from `snapshot_every` replaces."""

from typing import Final

from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.snapshot_metadata_format import SnapshotMetadata, decode_snapshot_metadata
from exactlog.core.model.errors import DecodeError
from exactlog.journal.store_ports import JournalStore

NAMESAKES_MAX: Final = 8
"""The snapshots kept for other folds with the same names. A fold whose traits change would otherwise keep them all."""


async def remove_replaced(store: JournalStore, key: JournalKey, saved: SnapshotRow, *, keeps_incomplete: bool) -> None:
    """Remove the older automatic snapshots that have the fold and the revision of a saved one.

    The search ends at the first unmarked snapshot below a removed one, whose own search has covered the rest. A journal
    can have thousands of unmarked snapshots, which would otherwise be read every time.

    With `keeps_incomplete`, a snapshot whose writer lacked event classes stays if the saved one lacks further ones.
    """
    new = decode_snapshot_metadata(saved.metadata)
    has_removed = False
    namesakes = 0
    seq_nr = saved.seq_nr
    while (row := await store.latest_snapshot(key, record_id=saved.record_id, to_seq_nr=seq_nr - 1)) is not None:
        seq_nr = row.seq_nr
        try:
            old = decode_snapshot_metadata(row.metadata)
        except DecodeError:  # a newer release wrote it
            continue
        if _replaces(new, old, keeps_incomplete=keeps_incomplete):
            if not set(old.traits) <= set(new.traits) and namesakes < NAMESAKES_MAX:
                namesakes += 1
                continue
            # The time protects a snapshot that has been saved under this number since.
            await store.delete_snapshots(key, from_seq_nr=seq_nr, to_seq_nr=seq_nr, to_timestamp_ms=row.timestamp_ms)
            has_removed = True
        elif has_removed and old.automatic is None:
            return


def _replaces(new: SnapshotMetadata, old: SnapshotMetadata, *, keeps_incomplete: bool) -> bool:
    # An upgraded program skips a snapshot whose writer lacked an event class, and then needs the older one.
    is_needed = not set(new.unlisted) <= set(old.unlisted) and (keeps_incomplete or not old.unlisted)
    return old.automatic == new.automatic and old.revision == new.revision and not is_needed
