"""An event store with optimistic concurrency, built on a Kafka-compatible log and a replicated database.

    async with Journals.open("kafka://127.0.0.1:9092", store="sqlite:///journals.db") as journals:
        journal = journals["orders", "order-7"]
        await journal.append([{"placed": 3}], NO_STREAM)
        async for record in journal.read():
            ...

A *journal* is the event stream of one entity. Writers add *actions* to a topic, a replicator applies them to a *store*,
and a read merges the store with the unreplicated tail of the topic. The names below are imported lazily.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from exactlog.core.journal.append_outcome import Appended
    from exactlog.core.journal.conflict import Conflict
    from exactlog.core.journal.errors import (
        EventIdReused,
        Fenced,
        ForkedJournalError,
        HeadLost,
        JournalDeleted,
        JournalError,
        JournalInputError,
        NotYetReplicated,
        Repartitioned,
        Retriable,
        SnapshotMissing,
        StoreMismatch,
        UnreplicatedRecordsLost,
    )
    from exactlog.core.journal.expectation import ANY, EXISTS, NO_STREAM, Expectation
    from exactlog.core.journal.keys import LogPosition
    from exactlog.journal.event_record import Envelope, EventRecord, Snapshot
    from exactlog.journal.journal import Journal
    from exactlog.journal.journals import Journals
    from exactlog.journal.replication.replicator import Replicator, ReplicatorSettings
    from exactlog.journal.settings import JournalSettings, ReadBarrier
    from exactlog.journal.subscription import SubscribedEvent
    from exactlog.journal.typed_events import EventCodec, TypedEvents

__all__ = [
    "ANY",
    "EXISTS",
    "NO_STREAM",
    "Appended",
    "Conflict",
    "Envelope",
    "EventCodec",
    "EventIdReused",
    "EventRecord",
    "Expectation",
    "Fenced",
    "ForkedJournalError",
    "HeadLost",
    "Journal",
    "JournalDeleted",
    "JournalError",
    "JournalInputError",
    "JournalSettings",
    "Journals",
    "LogPosition",
    "NotYetReplicated",
    "ReadBarrier",
    "Repartitioned",
    "Replicator",
    "ReplicatorSettings",
    "Retriable",
    "Snapshot",
    "SnapshotMissing",
    "StoreMismatch",
    "SubscribedEvent",
    "TypedEvents",
    "UnreplicatedRecordsLost",
]

_HOMES = {
    "exactlog.core.journal.conflict": ("Conflict",),
    "exactlog.core.journal.errors": (
        "Fenced",
        "ForkedJournalError",
        "HeadLost",
        "JournalDeleted",
        "JournalError",
        "JournalInputError",
        "NotYetReplicated",
        "Repartitioned",
        "Retriable",
        "UnreplicatedRecordsLost",
        "SnapshotMissing",
        "StoreMismatch",
        "EventIdReused",
    ),
    "exactlog.core.journal.expectation": ("ANY", "EXISTS", "NO_STREAM", "Expectation"),
    "exactlog.core.journal.append_outcome": ("Appended",),
    "exactlog.core.journal.keys": ("LogPosition",),
    "exactlog.journal.event_record": ("Envelope", "EventRecord", "Snapshot"),
    "exactlog.journal.journal": ("Journal",),
    "exactlog.journal.journals": ("Journals",),
    "exactlog.journal.replication.replicator": ("Replicator", "ReplicatorSettings"),
    "exactlog.journal.settings": ("JournalSettings", "ReadBarrier"),
    "exactlog.journal.subscription": ("SubscribedEvent",),
    "exactlog.journal.typed_events": ("EventCodec", "TypedEvents"),
}
_HOME_OF = {name: home for home, names in _HOMES.items() for name in names}


def __getattr__(name: str) -> object:
    if name not in _HOME_OF:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module  # noqa: PLC0415  lazy import

    return getattr(import_module(_HOME_OF[name]), name)
