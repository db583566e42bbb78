"""Reads, writes and exports topics with Apache Spark.

Spark and Arrow are optional dependencies (`pip install '.[spark]'` in a clone). Each name is imported on first use, so
this package can be imported without them.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from exactlog.pipeline.connection import Connection
    from exactlog.pipeline.data_source import ExactlogDataSource
    from exactlog.pipeline.errors import explain
    from exactlog.pipeline.event_journal.compact import compact_store
    from exactlog.pipeline.event_journal.driver import ReplicationSettings
    from exactlog.pipeline.event_journal.export import export_journals
    from exactlog.pipeline.event_journal.purge import purge_expired
    from exactlog.pipeline.event_journal.replicate import replicate_journals
    from exactlog.pipeline.event_journal.verify import verify_store
    from exactlog.pipeline.exactly_once import exactly_once_sink, write_exactly_once
    from exactlog.pipeline.export.delta import export_delta
    from exactlog.pipeline.export.parquet import export_parquet
    from exactlog.pipeline.jobs.clean_wal import clean_regions
    from exactlog.pipeline.jobs.compact_log import compact_log
    from exactlog.pipeline.jobs.tables import profile, register_tables
    from exactlog.pipeline.jobs.topic_copy import copy_topics
    from exactlog.pipeline.jobs.verify_log import verify_log
    from exactlog.pipeline.spark.spark_session import register, session

__all__ = [
    "Connection",
    "ExactlogDataSource",
    "ReplicationSettings",
    "clean_regions",
    "compact_log",
    "compact_store",
    "copy_topics",
    "exactly_once_sink",
    "explain",
    "export_delta",
    "export_journals",
    "export_parquet",
    "profile",
    "purge_expired",
    "register",
    "register_tables",
    "replicate_journals",
    "session",
    "verify_log",
    "verify_store",
    "write_exactly_once",
]

_MODULES = {
    "ExactlogDataSource": "exactlog.pipeline.data_source",
    "ReplicationSettings": "exactlog.pipeline.event_journal.driver",
    "clean_regions": "exactlog.pipeline.jobs.clean_wal",
    "Connection": "exactlog.pipeline.connection",
    "compact_log": "exactlog.pipeline.jobs.compact_log",
    "compact_store": "exactlog.pipeline.event_journal.compact",
    "copy_topics": "exactlog.pipeline.jobs.topic_copy",
    "exactly_once_sink": "exactlog.pipeline.exactly_once",
    "explain": "exactlog.pipeline.errors",
    "export_delta": "exactlog.pipeline.export.delta",
    "export_journals": "exactlog.pipeline.event_journal.export",
    "export_parquet": "exactlog.pipeline.export.parquet",
    "profile": "exactlog.pipeline.jobs.tables",
    "purge_expired": "exactlog.pipeline.event_journal.purge",
    "register": "exactlog.pipeline.spark.spark_session",
    "register_tables": "exactlog.pipeline.jobs.tables",
    "replicate_journals": "exactlog.pipeline.event_journal.replicate",
    "session": "exactlog.pipeline.spark.spark_session",
    "verify_log": "exactlog.pipeline.jobs.verify_log",
    "verify_store": "exactlog.pipeline.event_journal.verify",
    "write_exactly_once": "exactlog.pipeline.exactly_once",
}


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415  keeps the package import fast

    return getattr(import_module(_MODULES[name]), name)
