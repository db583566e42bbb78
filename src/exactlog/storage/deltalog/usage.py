"""The number and size of the files in a partition's `_delta_log`."""

from contextlib import suppress

from msgspec import Struct

from exactlog.storage.fs.filesystem import Filesystem


class DeltaLogUsage(Struct):
    """Totals of commit files, packs and checkpoints, or a change of those totals."""

    files: int = 0
    size_bytes: int = 0

    def add(self, *, files: int, size_bytes: int) -> None:
        self.files += files
        self.size_bytes += size_bytes

    def remove_file(self, filesystem: Filesystem, path: str) -> None:
        """Remove a file, and subtract it from the totals."""
        self.add(files=-1, size_bytes=-filesystem.file_size(path))
        filesystem.remove(path)


def measure_usage(filesystem: Filesystem, directory: str) -> DeltaLogUsage:
    """Measure a `_delta_log` directory. This blocks."""
    usage = DeltaLogUsage()
    for name in filesystem.list_names(directory):
        with suppress(FileNotFoundError):  # on a follower, the leader's packing may have deleted it
            usage.add(files=1, size_bytes=filesystem.file_size(f"{directory}/{name}"))
    return usage
