"""Reads and writes files in the checkpoint directory of a streaming query, with or without a JVM."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol
from urllib.parse import unquote, urlsplit

from exactlog.pipeline.capabilities import checkpoint_package
from exactlog.pipeline.locations import Location
from exactlog.storage.fs.sync import sync_descriptor
from exactlog.user_paths import is_present

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


class CheckpointFiles(Protocol):
    """The files of a checkpoint, by their relative paths."""

    def read(self, name: str) -> str | None:
        """Return the text of a file, or None if it is missing."""

    def names_in(self, folder: str) -> list[str]:
        """List a folder. A missing one is empty."""

    def write(self, name: str, content: bytes) -> None:
        """Replace a file. After a crash it is whole, but on a remote file system it may be missing."""


def local_checkpoint(location: str | None) -> CheckpointFiles | None:
    """Return the files of a checkpoint location, or None unless it is a local directory."""
    url = urlsplit(location or "")
    if location is None or url.scheme not in {"", "file"}:
        return None
    return _LocalFiles(Path(unquote(url.path) if url.scheme else location))


def checkpoint_of_query(spark: "SparkSession", query_id: str) -> CheckpointFiles | None:
    """Return the files of a query on any file system that Spark supports, or None if the query is not running."""
    query = _running_query(spark, query_id)
    return None if query is None else checkpoint_at(spark, str(query.resolvedCheckpointRoot()))


def run_of_query(spark: "SparkSession", query_id: str) -> str | None:
    """Return the id that a query has until it is restarted, or None if it is not running."""
    query = _running_query(spark, query_id)
    return None if query is None else str(query.runId())


def _running_query(spark: "SparkSession", query_id: str) -> Any:  # noqa: ANN401  a Java object
    """Return a query of any session of the application, or None if it is not running."""
    jvm: Any = spark._jvm  # noqa: SLF001  the session of a micro-batch does not list its query
    session = spark._jsparkSession  # noqa: SLF001
    # With a whole name, Py4J does not search all jars for a class named like each package.
    uuid = getattr(jvm, "java.util.UUID").fromString(query_id)
    return session.sharedState().activeStreamingQueries().get(uuid)


def checkpoint_at(spark: "SparkSession", url: str) -> CheckpointFiles:
    """Return the files of a checkpoint whose location is a URL, or a path on Spark's default file system."""
    jvm: Any = spark._jvm  # noqa: SLF001  no public API exposes Spark's checkpoint file manager
    root = getattr(jvm, "org.apache.hadoop.fs.Path")(url)
    uri = root.toUri()
    if uri.getScheme() == "file":
        return _LocalFiles(Path(uri.getPath()))
    configuration = spark._jsparkSession.sessionState().newHadoopConf()  # noqa: SLF001
    return _SparkFiles(getattr(jvm, f"{checkpoint_package()}.CheckpointFileManager").create(root, configuration), root)


class _LocalFiles:
    def __init__(self, root: Path) -> None:
        self._root = root

    def read(self, name: str) -> str | None:
        path = self._root / name
        with Location(str(path)).errors("read"):
            return path.read_text() if is_present(path) and path.is_file() else None

    def names_in(self, folder: str) -> list[str]:
        path = self._root / folder
        with Location(str(path)).errors("list"):
            return [each.name for each in path.iterdir()] if is_present(path) and path.is_dir() else []

    def write(self, name: str, content: bytes) -> None:
        self._root.mkdir(parents=True, exist_ok=True)
        temporary = self._root / f".{name}.{os.getpid()}.tmp"
        with temporary.open("wb", buffering=0) as file:
            file.write(content)
            sync_descriptor(file.fileno())
        (self._root / f".{name}.crc").unlink(missing_ok=True)  # Hadoop's checksum, if Spark wrote the previous file
        temporary.replace(self._root / name)


class _SparkFiles:
    def __init__(self, manager: Any, root: Any) -> None:  # noqa: ANN401  Java objects
        self._manager = manager
        self._root = root

    def read(self, name: str) -> str | None:
        path = self._root.suffix(f"/{name}")
        if not self._manager.exists(path):
            return None
        stream = self._manager.open(path)
        try:
            return bytes(stream.readAllBytes()).decode()
        finally:
            stream.close()

    def names_in(self, folder: str) -> list[str]:
        path = self._root.suffix(f"/{folder}")
        if not self._manager.exists(path):
            return []
        return [str(status.getPath().getName()) for status in self._manager.list(path)]

    def write(self, name: str, content: bytes) -> None:
        path = self._root.suffix(f"/{name}")
        # Where a rename cannot replace a file, Spark's overwrite keeps the old one and reports no error.
        if self._manager.exists(path):
            self._manager.delete(path)
        self._manager.mkdirs(self._root)
        stream = self._manager.createAtomic(path, False)  # noqa: FBT003  do not overwrite
        stream.write(content)
        stream.close()
