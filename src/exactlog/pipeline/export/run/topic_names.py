"""Lists the topics of a log without reading their partitions, so that a corrupt or offline one does not matter."""

from pathlib import Path

from exactlog.backup.archive_location import ArchiveLocation
from exactlog.backup.location import open_store
from exactlog.backup.reader import BackupReader
from exactlog.client.ports import ClientSettings
from exactlog.core.deltalog.log_path import parse_partition_directory_name
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.topic_name import is_internal
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.storage.catalog.catalog import CATALOG_NAME
from exactlog.storage.deltalog.table_reader import find_tables, open_table

_SETTINGS = ClientSettings(client_id="exactlog-export", deadline_ms=20_000)


def topic_names(options: ReadOptions) -> list[str]:
    """Return the sorted names of all topics except internal ones.

    Raises:
        UnavailableError: no broker responds.
        NotFoundError: the path is neither a data directory nor a backup.
    """
    if options.reads_backup:
        backup = BackupReader(open_store(options.path or ""))
        if (archive := ArchiveLocation(backup.store)).exists:
            return [archive.choose()[0].plan.topic]
        names = backup.choose(cut=options.backup_cut, time_ms=options.backup_time_ms).topics
    elif options.connection is None:
        names = _names_in(Path(options.path or ""))
    else:
        with ClientThread(options.connection, _SETTINGS) as thread:
            names = {topic.name for topic in thread.run(lambda client: client.list_topics()) if not topic.is_internal}
    return sorted(name for name in names if not is_internal(name))


def _names_in(path: Path) -> set[str]:
    if not (path / CATALOG_NAME).is_file():
        raise NotFoundError(f"{path} is not a data directory")
    parsed = {directory: parse_partition_directory_name(directory.name) for directory in find_tables(path)}
    # A long topic name is hashed in the name of its directory.
    return {name.topic or open_table(each).metadata.topic for each, name in parsed.items() if name is not None}
