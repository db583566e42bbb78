"""The interface of a durability engine: the contents of a round and its possible outcomes.

A *round* is one group commit. For every partition with pending writes it carries the bytes to append to segments and
the commit files to publish. Version numbers, file positions and the contents of commit files are fixed before the round
starts. One round is in flight at a time and later writes form the next one, so a slower disk gives larger rounds.

Engine calls block. Within a partition, data becomes durable before the commit files that refer to it, and commit files
are published in version order. An engine declares whether a round is atomic across partitions.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Protocol

from msgspec import Struct

from exactlog.core.deltalog.commit_times import TimedRange
from exactlog.storage.fs.filesystem import Buffer


class RoundGuarantee(Enum):
    """What a crash can leave of a round that spans partitions. It selects the EndTxn strategy."""

    ATOMIC = auto()
    """All of the round or none of it."""
    ORDERED = auto()
    """A prefix, if only the process crashes: partitions are written one at a time, leading partitions first."""
    PER_PARTITION = auto()
    """Any subset of the partitions, because they are written and synced in parallel."""


class SegmentWrite(Struct, frozen=True, gc=False):
    """Contiguous bytes to append to one segment. `position` is the current end of the segment."""

    path: str
    position: int
    buffers: list[Buffer]
    is_new: bool
    """Whether this write creates the segment. Its directory is then synced before any commit file refers to it."""

    @property
    def size_bytes(self) -> int:
        buffers = self.buffers
        return len(buffers[0]) if len(buffers) == 1 else sum(map(len, buffers))

    def follows(self, other: SegmentWrite) -> bool:
        """Return whether these bytes start exactly where those of `other` end."""
        return self.path == other.path and self.position == other.position + other.size_bytes


class CommitWrite(Struct, frozen=True, gc=False):
    """The commit file of one delta version, ready to be published."""

    version: int
    name: str
    content: bytes
    txn_id: str


class GroupWrite(Struct, frozen=True, gc=False):
    """Data and the commit file that makes it visible.

    When the publisher writes the versions, data and commit files travel separately and one of the two is empty.
    """

    segments: Sequence[SegmentWrite]
    commit: CommitWrite | None


class PartitionWrite(Struct, frozen=True, kw_only=True, gc=False):
    """One partition's part of a round. Groups are ordered oldest first, and either all or none have a commit file."""

    name: str
    directory: str
    groups: Sequence[GroupWrite]
    size_bytes: int
    durable: bool
    """Whether to sync the data and commit files (flush mode `commit`), or only write them to the page cache."""
    topic_id: str = ""
    """Lets commit journal replay distinguish the topic from a later one with the same name."""
    is_tied: bool = False
    """Whether this write holds transaction markers or coordinator state, which must be consistent across partitions.

    If a tied write fails, an atomic engine fails the whole round. Otherwise a commit could be acknowledged with one of
    its markers missing. The failure of any other write affects only its own producers.
    """
    is_leading: bool = False
    """Whether the tied writes of the round depend on this one, as markers depend on a transaction's outcome.

    Leading writes come first. An engine that writes partitions in order skips the other tied writes if a leading one
    fails. Otherwise readers could see a commit marker for a transaction that the coordinator later aborts.
    """
    is_publish_retry: bool = False
    """Whether the commit files are already durable after a `PublishFailed`, and only need to be published durably."""
    timed: TimedRange | None = None
    """The offsets of the records and the time of the round, or None if the write has no records."""

    @property
    def has_commit_files(self) -> bool:
        return self.groups[0].commit is not None


class Stored(Struct, frozen=True):
    """The whole write succeeded."""


class WriteFailed(Struct, frozen=True):
    """The operating system rejected a write, usually because the disk is full.

    The first `groups_stored` groups are stored. The data of the others has been truncated. Earlier data is unchanged
    and stays readable.
    """

    reason: str
    groups_stored: int


class PublishFailed(Struct, frozen=True):
    """The whole write is durable, but a commit file could not get its final name, usually because the disk is full.

    The first `groups_stored` groups are published. The commit files of the others must be retried unchanged, because
    commit journal replay would restore exactly those bytes after a crash.
    """

    reason: str
    groups_stored: int


class ForeignVersion(Struct, frozen=True):
    """Another writer has already published this version number. The partition goes offline."""

    version: int
    our_txn_id: str
    their_txn_id: str
    reason: str

    def describe(self, partition: str) -> str:
        """Return the error message for the operator."""
        return (
            f"{partition}: delta version {self.version} was already published by {self.their_txn_id!r} when "
            f"{self.our_txn_id!r} tried to publish it ({self.reason}). Another process writes to this directory, so "
            "the partition is offline. Stop the other writer, then restart the broker."
        )


class SyncFailed(Struct, frozen=True):
    """A sync failed, so the contents of the disk are unknown. The broker stops, and the sync is never retried."""

    reason: str


WriteOutcome = Stored | WriteFailed | PublishFailed | ForeignVersion | SyncFailed


class DurabilityEngine(Protocol):
    """Writes rounds."""

    @property
    def is_atomic_across_partitions(self) -> bool:
        """Whether a crash leaves a round in all of its partitions or in none."""

    def take_sync_seconds(self) -> list[float]:
        """Return the duration of each segment or commit journal sync since the previous call."""

    def commit(self, writes: Sequence[PartitionWrite]) -> list[WriteOutcome]:
        """Write one round, blocking until it is done. Return one outcome for each write, in order."""
