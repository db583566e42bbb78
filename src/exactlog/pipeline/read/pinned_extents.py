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
from pyspark import SparkFiles

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.source import Extent


def pinned_extents(frame_id: str, load: Callable[[], Mapping[TopicPartition, Extent]]) -> dict[TopicPartition, Extent]:
    """Return the extents that the first call for this DataFrame loaded. Of concurrent first calls, one wins."""
    path = Path(SparkFiles.getRootDirectory(), ".exactlog-reads", f"{frame_id}.json")
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=path.parent) as temporary, suppress(FileExistsError):
            temporary.write(msgspec.json.encode(list(load().items())))
            temporary.flush()
            path.hardlink_to(temporary.name)
    return dict(msgspec.json.decode(path.read_bytes(), type=list[tuple[TopicPartition, Extent]]))
