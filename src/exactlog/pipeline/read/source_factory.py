"""Chooses the source for a read's options."""

from collections.abc import Collection

from exactlog.pipeline.read.backup_source import BackupSource
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.schema import COLUMN_NAMES


def open_source(options: ReadOptions, columns: Collection[str] = COLUMN_NAMES) -> BrokerSource | PathSource:
    """Create the source for the requested columns. It opens no file or connection until it is used."""
    if options.reads_backup:
        return BackupSource(options, columns)
    return BrokerSource(options) if options.path is None else PathSource(options, columns)
