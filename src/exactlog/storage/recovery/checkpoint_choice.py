"""Chooses the checkpoint for recovery: the newest valid one that matches the commits and has all its bytes."""

import logging
from typing import Final

from exactlog.core.deltalog.checkpoint_format import Checkpoint
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion, LeaderEpoch
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP
from exactlog.storage.deltalog.files import DamagedCheckpoint
from exactlog.storage.recovery.partition_history import RESTORE_BYTES, PartitionHistory
from exactlog.storage.segments.batch_scan import find_torn_batch
from exactlog.storage.segments.segment import SegmentFiles
from exactlog.storage.settings import FlushMode, recorded_flush_mode

_logger = logging.getLogger(__name__)

_CREATION: Final = DeltaVersion(0)


def choose_checkpoint(
    history: PartitionHistory, files: SegmentFiles, *, boot_epoch: LeaderEpoch | None
) -> Checkpoint | None:
    """Return the checkpoint to recover from, or None to replay from version 0.

    Args:
        boot_epoch: see `recover`.

    Raises:
        DamageError: acknowledged bytes are missing, or there is neither a usable checkpoint nor version 0.
    """
    newest_fault: str | None = None
    for found in history.delta_log.checkpoints():
        fault = found.reason if isinstance(found, DamagedCheckpoint) else _find_contradiction(history, found)
        if fault is None and isinstance(found, Checkpoint):
            is_synced = recorded_flush_mode(found.metadata) is FlushMode.COMMIT
            is_of_this_boot = boot_epoch is not None and found.leader_epoch >= boot_epoch
            fault = _find_missing_bytes(history, files, found, is_trusted=is_synced or is_of_this_boot)
            if fault is None:
                _warn_of_gap(history)
                return found
            if is_synced:
                raise DamageError(
                    f"{history.name}: checkpoint of version {found.version}: {fault}",
                    hint=RESTORE_BYTES,
                    needs_backup=True,
                )
        _logger.warning("%s: skipping checkpoint %d: %s", history.name, found.version, fault)
        newest_fault = newest_fault or fault
    if _CREATION not in history.delta_log.versions:
        raise history.version_error(
            _CREATION,
            f"{history.path_of(_CREATION)} is missing, and there is no usable checkpoint "
            f"({newest_fault or 'there is none'})",
            hint=f"to restore a checkpoint of {history.delta_log.directory}, {REPAIR_FROM_BACKUP}",
        )
    return None


def _find_contradiction(history: PartitionHistory, checkpoint: Checkpoint) -> str | None:
    """Return the reason why a checkpoint belongs to another partition or history, or None if it matches."""
    mismatch = history.find_mismatch(checkpoint.metadata)
    if mismatch is not None:
        return mismatch
    same = history.find_valid_commit(checkpoint.version)
    following = history.find_valid_commit(DeltaVersion(checkpoint.version + 1)) if same is None else None
    expected = same.chain_crc if same is not None else following.commit.prev_crc if following is not None else None
    if expected not in (None, checkpoint.chain_crc):
        return f"it belongs to another history: its chain_crc is {checkpoint.chain_crc}, expected {expected}"
    return None


def _find_missing_bytes(
    history: PartitionHistory, files: SegmentFiles, checkpoint: Checkpoint, *, is_trusted: bool
) -> str | None:
    """Describe the first bytes of a checkpoint that are missing. Segments that a later version removed may be."""
    for entry in checkpoint.segments:
        path = f"{history.directory}/{entry.name}"
        if not files.filesystem.exists(path):
            if entry.name not in history.find_removals(checkpoint.version):
                return f"{path} is missing"
        elif (size := files.filesystem.file_size(path)) < entry.size:
            return f"{path} has only {size} of {entry.size} bytes"
        elif not is_trusted:
            torn = find_torn_batch(files.open(path), entry, newest_epoch=checkpoint.leader_epoch)
            if torn is not None:
                return f"{path}: {torn}"
    return None


def _warn_of_gap(history: PartitionHistory) -> None:
    """Warn about a missing old version. The table opens without it, but reads as of earlier versions fail."""
    oldest, runs = history.delta_log.oldest_version, history.delta_log.versions.runs
    if runs and runs[0].first_version < oldest:
        missing = DeltaVersion(oldest - 1)
        _logger.warning(
            "%s: delta version %d is missing, so earlier versions can no longer be read: %s",
            history.name,
            missing,
            history.path_of(missing),
        )
