"""Finds the committed bytes of a member's partitions, for recovery."""

from exactlog.core.deltalog.log_path import SegmentFileKind, parse_partition_directory_name, parse_segment_file_name
from exactlog.storage.engines.commit_journal_replay import JournaledTail
from exactlog.storage.fs.filesystem import Filesystem


def committed_tails(filesystem: Filesystem, root: str) -> dict[str, JournaledTail]:
    """Return the committed end of every segment, by partition directory.

    Only committed entries are applied, so that is the size of the file. Recovery publishes a version for any batches
    that have none yet, as it does after replaying a commit journal.
    """
    tails = {}
    for directory in filesystem.list_names(root):
        if parse_partition_directory_name(directory) is not None:
            tail = tails[directory] = JournaledTail()
            for name in filesystem.list_names(f"{root}/{directory}"):
                parsed = parse_segment_file_name(name)
                if parsed is not None and parsed.kind is SegmentFileKind.LOG:
                    tail.ends[name] = filesystem.file_size(f"{root}/{directory}/{name}")
    return tails
