"""Pins a DataFrame to the state of the log that its first query saw.

Spark caches the plan of a DataFrame's first scan, but plans again for each query with a filter. Without a pin, one
DataFrame would return old rows to some queries and new rows to others. Each plan runs in a new process, so the extents
are kept in the application's file directory on the driver. Spark deletes that directory when the application ends.
"""

import tempfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.source import Extent
from exactlog.type_preparation import prepared


def pinned_extents(
    frame_id: str, load: Callable[[], Mapping[TopicPartition, Extent]], *, folder: Path | None = None
) -> dict[TopicPartition, Extent]:
    """Return the extents that the first call for this DataFrame loaded."""
    return dict(pinned(frame_id, lambda: list(load().items()), list[tuple[TopicPartition, Extent]], folder=folder))


def pinned[T](name: str, load: Callable[[], T], kind: type[T], *, folder: Path | None = None) -> T:
    """Return the value that the first call with this name loaded. Of concurrent first calls, one wins."""
    from pyspark import SparkFiles  # noqa: PLC0415  optional dependency

    path = (folder or Path(SparkFiles.getRootDirectory(), ".exactlog-reads")) / f"{name}.json"
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=path.parent) as temporary, suppress(FileExistsError):
            temporary.write(msgspec.json.encode(load()))
            temporary.flush()
            path.hardlink_to(temporary.name)
    return msgspec.json.decode(path.read_bytes(), type=prepared(kind))
