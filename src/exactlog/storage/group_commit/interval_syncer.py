"""Syncs committed data in flush mode `interval`, where rounds only write to the page cache."""

from collections.abc import Iterable, Sequence
from functools import partial

from exactlog.storage.engines.port import WriteOutcome
from exactlog.storage.group_commit.states import SYNCER_TRANSITIONS, SyncerState, illegal_transition
from exactlog.storage.group_commit.writer import RoundWriter
from exactlog.storage.partition.partition_log import PartitionLog


class IntervalSyncer:
    """Runs at most one sync at a time on the I/O thread, concurrently with rounds. Used only on the event loop."""

    def __init__(self, writer: RoundWriter) -> None:
        self._writer = writer
        self._state = SyncerState.IDLE
        self._unsynced: dict[PartitionLog, None] = {}
        """Partitions written since the last sync *started*.

        The set is emptied when a sync starts, not when it ends. Otherwise data written during the sync, which that
        sync may miss, would never be synced.
        """

    @property
    def has_work(self) -> bool:
        """Whether a sync is running or any committed data is still unsynced."""
        return bool(self._unsynced) or self._state is SyncerState.SYNCING

    def add(self, partitions: Iterable[PartitionLog]) -> None:
        """Include the partitions in the next sync."""
        self._unsynced.update(dict.fromkeys(partitions))

    def sync(self) -> None:
        """Start a sync, unless the previous one is still running."""
        if self._writer.is_stopped or self._state is SyncerState.SYNCING:
            return
        due, self._unsynced = self._unsynced, {}
        writes = {partition: write for partition in due if (write := partition.take_sync()) is not None}
        if writes:
            self._enter(SyncerState.SYNCING)
            self._writer.submit(list(writes.values()), partial(self._finish, list(writes)))

    def _finish(self, partitions: Sequence[PartitionLog], outcomes: Sequence[WriteOutcome]) -> None:
        self._enter(SyncerState.IDLE)
        if self._writer.accept(outcomes):
            for partition in partitions:
                partition.complete_sync()

    def _enter(self, state: SyncerState) -> None:
        if state not in SYNCER_TRANSITIONS[self._state]:
            raise illegal_transition(self._state, state)
        self._state = state
