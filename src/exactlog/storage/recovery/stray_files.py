"""Removes the files that a crash left in a partition's directory."""

import logging
from collections.abc import Iterable

from exactlog.core.deltalog.log_path import (
    SegmentFileKind,
    is_temporary_name,
    parse_segment_file_name,
    print_segment_file_name,
)
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.segments.segment import SegmentFiles

_logger = logging.getLogger(__name__)


def remove_stray_files(files: SegmentFiles, directory: str, *, segments: Iterable[str], end_offset: int) -> list[str]:
    """Remove temporary files, segments past the end, unpublished compacted segments, and indexes without a segment.

    Segments below the end that are no longer in the table are kept, because recovery from an older checkpoint may need
    them. Files with unknown names are kept too.

    Args:
        segments: the names of the table's segments.
        end_offset: the table's end offset.

    Returns:
        the names of the kept segments that are no longer in the table, sorted by base offset.
    """
    in_table = set(segments)
    generations = {each.base: each.generation for each in map(parse_segment_file_name, in_table) if each is not None}
    names = files.filesystem.list_names(directory)
    present = set(names)
    removed = []
    for name in names:
        parsed = parse_segment_file_name(name)
        if is_temporary_name(name):
            remove_temporary(files.filesystem, f"{directory}/{name}")
        if parsed is None:
            continue
        segment = print_segment_file_name(parsed.base, generation=parsed.generation)
        if segment in in_table:
            continue
        # The next compaction uses the same name again, so the file must not wait in the queue for deletion.
        is_unpublished = parsed.generation > generations.get(parsed.base, parsed.generation)
        if parsed.base >= end_offset or is_unpublished or segment not in present:
            files.forget(f"{directory}/{name}")
            files.filesystem.remove(f"{directory}/{name}")
        elif parsed.kind is SegmentFileKind.LOG:
            removed.append(name)
    return sorted(removed)


def remove_temporary(filesystem: Filesystem, path: str) -> None:
    """Remove a temporary file. A directory with such a name was not created by exactlog and is kept."""
    try:
        filesystem.remove(path)
    except (IsADirectoryError, PermissionError) as error:
        _logger.warning("cannot remove %s, which is not part of the table: %s", path, error)
