"""Opens partitions for writing without a broker."""

from collections.abc import Callable

from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.clock import Clock
from exactlog.core.model.ids import LeaderEpoch
from exactlog.core.model.metrics import Registry
from exactlog.storage.engines.commit_journal_replay import ReplayedCommitJournal
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.inline_background import InlineBackground
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.partition_store import NodeSettings, PartitionStore
from exactlog.storage.settings import FlushMode


def _raise_sync_failed(reason: str) -> None:
    raise SyncFailedError(reason)


def offline_store(
    filesystem: Filesystem,
    root: str,
    open_files: OpenFiles,
    clock: Clock,
    journal: ReplayedCommitJournal,
    *,
    node_id: int,
    leader_epoch: int,
    boot_epoch: LeaderEpoch | None = None,
    on_sync_failed: Callable[[str], None] = _raise_sync_failed,
) -> PartitionStore:
    """Return a store without threads or group commits. The caller holds the lock, and commits its writes itself."""
    defaults = BrokerConfig()
    return PartitionStore(
        filesystem,
        root,
        open_files=open_files,
        clock=clock,
        settings=NodeSettings(
            node_id=node_id,
            leader_epoch=leader_epoch,
            flush_mode=FlushMode.COMMIT,
            checkpoint_interval=defaults.delta_checkpoint_interval,
            checkpoint_min_interval_ms=defaults.delta_checkpoint_min_interval_ms,
            versions_keep=defaults.delta_versions_keep,
            boot_epoch=boot_epoch,
            merges_packs=True,
        ),
        background=InlineBackground(on_sync_failed=on_sync_failed),
        mark_dirty=lambda _partition, _size: None,
        metrics=Registry(),
        journal=journal,
    )
