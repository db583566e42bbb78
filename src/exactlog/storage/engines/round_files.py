"""File operations that both engines use: write a partition's data, roll it back, and detect a foreign commit file."""

from collections.abc import Sequence

from exactlog.core.deltalog.commit_format import decode_commit
from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY
from exactlog.core.model.errors import DamageError
from exactlog.storage.engines.port import CommitWrite, ForeignVersion, GroupWrite, PartitionWrite, SegmentWrite
from exactlog.storage.fault_points import ROUND_AFTER_SEGMENT_WRITE, ROUND_BEFORE_WRITE
from exactlog.storage.fs.atomic_write import discard_temporary
from exactlog.storage.fs.filesystem import Buffer, Filesystem
from exactlog.storage.fs.open_files import OpenFiles


class RoundFiles:
    """Blocking operations on the files that rounds write to."""

    def __init__(self, filesystem: Filesystem, open_files: OpenFiles) -> None:
        self._filesystem = filesystem
        self._open_files = open_files

    def write_bytes(self, write: PartitionWrite) -> None:
        """Write the data of all groups, with one system call for each contiguous range.

        Raises:
            OSError: some or all of the data was not written.
        """
        ROUND_BEFORE_WRITE.reach()
        first = last = None
        buffers: list[Buffer] = []
        for group in write.groups:
            for segment in group.segments:
                if not segment.buffers:  # A sync-only write has no data.
                    continue
                if last is not None and segment.follows(last):
                    buffers = buffers + segment.buffers
                else:
                    if first is not None:
                        self._open_files.get(first.path).write_at(buffers, first.position)
                    if segment.is_new:
                        self._open_files.get(segment.path, create=True)
                    first, buffers = segment, segment.buffers
                last = segment
        if first is not None:
            self._open_files.get(first.path).write_at(buffers, first.position)
        ROUND_AFTER_SEGMENT_WRITE.reach()

    def roll_back(self, write: PartitionWrite, groups: Sequence[GroupWrite]) -> None:
        """Truncate the data of the groups, and delete their temporary commit files.

        Raises:
            OSError: some of the data may remain.
        """
        self._cut_off(groups)
        for group in groups:
            if group.commit is not None:
                discard_temporary(self._filesystem, delta_log_of(write), group.commit.name)

    def check_existing_commit(self, write: PartitionWrite, commit: CommitWrite) -> ForeignVersion | None:
        """Inspect a commit file that already exists. Return None if an earlier attempt of ours published it."""
        path = f"{delta_log_of(write)}/{commit.name}"
        try:
            existing = decode_commit(self._filesystem.read_file(path), path_hint=path).commit
        except (DamageError, OSError) as error:
            return ForeignVersion(commit.version, commit.txn_id, "unreadable", str(error))
        if existing.txn_id == commit.txn_id:
            return None
        return ForeignVersion(commit.version, commit.txn_id, existing.txn_id, f"{path} exists")

    def _cut_off(self, groups: Sequence[GroupWrite]) -> None:
        firsts: dict[str, SegmentWrite] = {}
        for group in groups:
            for segment in group.segments:
                firsts.setdefault(segment.path, segment)
        for path, first in firsts.items():
            if not self._filesystem.exists(path):
                continue
            if first.is_new:
                self._open_files.forget(path)
                self._filesystem.remove(path)
            else:
                self._open_files.get(path).truncate(first.position)


def delta_log_of(write: PartitionWrite) -> str:
    """Return the directory of the partition's commit files."""
    return f"{write.directory}/{DELTA_LOG_DIRECTORY}"
