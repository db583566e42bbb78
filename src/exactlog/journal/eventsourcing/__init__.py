"""A persistence module for the `eventsourcing` library (9.5) that stores an application's events as journals.

    PERSISTENCE_MODULE=exactlog.journal.eventsourcing
    EXACTLOG_URL=kafka://127.0.0.1:9092
    EXACTLOG_STORE_URL=sqlite:///journals.db

It needs the `eventsourcing` extra. The library finds the factory class by inspecting this module, so it must export
exactly one.
"""

from exactlog.core.model.errors import ConfigError
from exactlog.extras import naming_missing_extra, require_supported

with naming_missing_extra():
    require_supported("eventsourcing", ConfigError)
    from exactlog.journal.eventsourcing.factory import JournalFactory as Factory
    from exactlog.journal.eventsourcing.recorded_topic import RecordedTopic
    from exactlog.journal.eventsourcing.recorders import (
        JournalAggregateRecorder,
        JournalApplicationRecorder,
        JournalProcessRecorder,
        JournalTrackingRecorder,
    )
    from exactlog.journal.eventsourcing.subscription import JournalSubscription

__all__ = [
    "Factory",
    "JournalAggregateRecorder",
    "JournalApplicationRecorder",
    "JournalProcessRecorder",
    "JournalSubscription",
    "JournalTrackingRecorder",
    "RecordedTopic",
]
