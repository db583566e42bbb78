"""The durability engine of a leader: each group commit becomes one entry, so it is atomic across partitions."""

import time
from collections.abc import Sequence

from exactlog.cluster.errors import DeposedError
from exactlog.cluster.serving.replicated_filesystem import ReplicatedFilesystem
from exactlog.core.cluster.replication_log_format import Change, Create, Put, Write
from exactlog.storage.engines.port import PartitionWrite, Stored, SyncFailed, WriteOutcome
from exactlog.storage.engines.round_files import delta_log_of


class ClusterEngine:
    """Commits rounds through the cluster. A round is never reported as rejected, because its entry may live on."""

    is_atomic_across_partitions = True

    def __init__(self, filesystem: ReplicatedFilesystem) -> None:
        self._filesystem = filesystem
        self._sync_seconds: list[float] = []

    def close(self) -> None:
        """Do nothing, because the engine has no threads."""

    def take_sync_seconds(self) -> list[float]:
        taken, self._sync_seconds = self._sync_seconds, []
        return taken

    def commit(self, writes: Sequence[PartitionWrite]) -> list[WriteOutcome]:
        filesystem = self._filesystem
        changes: list[Change] = []
        for write in writes:
            for group in write.groups:
                for segment in group.segments:
                    if segment.buffers:
                        name = filesystem.relative(segment.path)
                        if segment.is_new:
                            changes.append(Create(name))
                        changes.append(Write(name, segment.position, b"".join(segment.buffers)))
                if group.commit is not None:
                    path = f"{delta_log_of(write)}/{group.commit.name}"
                    if filesystem.exists(path):
                        return [SyncFailed(f"{path} was written by another process")] * len(writes)
                    changes.append(Put(filesystem.relative(path), group.commit.content))
        began = time.perf_counter()
        try:
            filesystem.commit(changes)
        except DeposedError as error:
            return [SyncFailed(str(error))] * len(writes)
        self._sync_seconds.append(time.perf_counter() - began)
        return [Stored()] * len(writes)
