"""The leader epoch history: the first offset of each epoch (KIP-101, KIP-279).

Entries ascend in both epoch and offset. As in Kafka's epoch cache, an older epoch that wrote nothing has no entry, and
epochs that end before the log start offset are dropped.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final, NamedTuple

from exactlog.core.deltalog.checkpoint_format import LeaderEpochEntry
from exactlog.core.model.ids import LeaderEpoch, Offset


class EpochEnd(NamedTuple):
    """The highest known epoch at or below the requested one, and its exclusive end offset."""

    epoch: int
    end_offset: int


UNKNOWN_EPOCH_END: Final = EpochEnd(-1, -1)
"""The result for an epoch that is newer than all known epochs."""


def begin_epoch(entries: list[LeaderEpochEntry], epoch: LeaderEpoch, *, start_offset: Offset) -> None:
    """Start a new epoch at the log end, dropping preceding epochs that wrote nothing."""
    while entries and entries[-1].start_offset >= start_offset:
        entries.pop()
    entries.append(LeaderEpochEntry(epoch=epoch, start_offset=start_offset))


def trim_epochs(entries: list[LeaderEpochEntry], *, log_start_offset: Offset) -> None:
    """Drop the epochs before the new log start offset, and make the first remaining one start there."""
    while len(entries) > 1 and entries[1].start_offset <= log_start_offset:
        del entries[0]
    if entries and entries[0].start_offset < log_start_offset:
        entries[0] = LeaderEpochEntry(epoch=entries[0].epoch, start_offset=log_start_offset)


def epoch_at(entries: Sequence[LeaderEpochEntry], offset: int) -> LeaderEpoch:
    """Return the epoch of an offset: the oldest one for an offset before all entries, and -1 without entries."""
    index = bisect_right(entries, offset, key=lambda entry: entry.start_offset)
    return entries[max(0, index - 1)].epoch if entries else LeaderEpoch(-1)


def find_epoch_end(entries: Sequence[LeaderEpochEntry], epoch: int, *, log_end_offset: int) -> EpochEnd:
    """Find the end of an epoch: the start of the next known epoch, or the log end for the newest.

    An epoch older than all known ones ends where the first one starts. Epoch -1 and epochs newer than all known ones
    return `UNKNOWN_EPOCH_END`.
    """
    newer = bisect_right(entries, epoch, key=_epoch_of)
    if epoch == UNKNOWN_EPOCH_END.epoch or not entries or epoch > entries[-1].epoch:
        return UNKNOWN_EPOCH_END
    end_offset = entries[newer].start_offset if newer < len(entries) else log_end_offset
    return EpochEnd(entries[newer - 1].epoch if newer else epoch, end_offset)


def _epoch_of(entry: LeaderEpochEntry) -> int:
    return entry.epoch
