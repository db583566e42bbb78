"""The components that all journals of one `Journals` share."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID
from weakref import WeakValueDictionary

from msgspec import Struct, field

from exactlog.client.ports import Client
from exactlog.concurrency.outage_lock import OutageLock
from exactlog.core.journal.actions import ActionRecord
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.new_actions import Writer
from exactlog.core.model.clock import Clock
from exactlog.journal.append.appender import Appender
from exactlog.journal.encoding.typed_events import EventCodec
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.log.brokers import Connect
from exactlog.journal.log.cohorts import Cohorts
from exactlog.journal.log.shared_requests import Call, SharedRequests
from exactlog.journal.log.topic_guard import TopicGuard
from exactlog.journal.read.reading import EventReader
from exactlog.journal.read.view import ViewLoader
from exactlog.journal.settings import JournalSettings
from exactlog.journal.store_ports import JournalStore

_EARLIER_FOLDS_MAX: Final = 7
_WRITING_ERASURES_MAX: Final = 128
"""With thousands of concurrent requests, the last ones would time out."""


class Fold(NamedTuple):
    """How an application computes an entity's state from its events."""

    initial: Callable[[], Any]
    evolve: Callable[[Any, object], Any]
    allow_deleted: bool
    revision: int | None = None

    def names(self) -> tuple[str, str]:
        """Return the names of the initial state's class and of `evolve`, which a snapshot can record."""
        function = self.evolve if hasattr(self.evolve, "__qualname__") else type(self.evolve)
        return type(self.initial()).__name__, f"{getattr(function, '__module__', '')}.{function.__qualname__}"


class SharedErasures:
    """The work that concurrent erasures share. See `maintenance/erasure.py`.

    Attributes:
        writing: admits the calls that check and write their action.
        completions: removes the bytes for a written action, and returns the number of rewritten appends.
        warned_topics: the topics whose remaining type names have been reported.
    """

    def __init__(
        self, complete: Callable[[Sequence[Call[ActionRecord, int]]], Awaitable[None]], *, deadline_s: float
    ) -> None:
        self.cohorts = Cohorts()
        self.writing = OutageLock(deadline_s, holders_max=_WRITING_ERASURES_MAX)
        self.completions = SharedRequests(complete, is_ordered=True, deadline_s=deadline_s)
        self.warned_topics: set[str] = set()


class Parts(Struct, frozen=True, kw_only=True):
    """The shared components. `Journals.open` creates them."""

    brokers: Connect
    client: Client
    log: ActionLog
    store: JournalStore
    topics: TopicGuard
    views: ViewLoader
    reader: EventReader
    appender: Appender
    codec: EventCodec
    clock: Clock
    writer: Writer
    settings: JournalSettings
    erasures: SharedErasures
    loses_snapshots: bool = False  # the store ends with this process, but the log does not
    has_default_store: bool = False  # the caller has not chosen a store
    replicated_prefixes: tuple[str, ...] = ()  # of the topics that this process replicates into the store
    folds: dict[JournalKey, Fold] = {}  # of the entities that were loaded last, oldest first
    earlier_folds: dict[JournalKey, list[Fold]] = {}  # the other folds that have loaded them, newest first
    # By incarnation, oldest first: the event classes that its loads have lacked, each with its last event's number.
    unlisted: dict[tuple[JournalKey, UUID | None], dict[str, int]] = {}
    varying_folds: set[tuple[str, str]] = set()  # the names of the folds whose unusable snapshots have been reported
    update_locks: WeakValueDictionary[JournalKey, OutageLock] = field(default_factory=WeakValueDictionary)

    @property
    def row_bytes_max(self) -> int | None:
        """The store's size limit for one event or snapshot, if it has one."""
        return getattr(self.store, "row_bytes_max", None)

    def remember_fold(self, key: JournalKey, fold: Fold) -> None:
        """Remember how an entity was loaded, for a later `Journal.snapshot`."""
        if self.folds.get(key, fold) != fold:
            self.earlier_folds[key] = [each for each in self.recent_folds(key) if each != fold][:_EARLIER_FOLDS_MAX]
        self.folds.pop(key, None)
        self.folds[key] = fold
        if len(self.folds) > self.settings.journals_remembered_max:
            oldest = next(iter(self.folds))
            del self.folds[oldest]
            self.earlier_folds.pop(oldest, None)

    def recent_folds(self, key: JournalKey) -> list[Fold]:
        """Return the folds with which this process has last loaded an entity, newest first."""
        return [self.folds[key], *self.earlier_folds.get(key, ())] if key in self.folds else []

    def remember_unlisted(self, key: JournalKey, record_id: UUID | None, name: str, seq_nr: int) -> dict[str, int]:
        """Remember that an entity's state was computed without an event class, for its later snapshots.

        Return the last event of each such name. The caller may raise those numbers.
        """
        names = self.unlisted[key, record_id] = self.unlisted.pop((key, record_id), {})
        names[name] = max(seq_nr, names.get(name, 0))
        if len(self.unlisted) > self.settings.journals_remembered_max:
            del self.unlisted[next(iter(self.unlisted))]
        return names

    def forget_unlisted(self, key: JournalKey, record_id: UUID | None, *, to_seq_nr: int) -> None:
        """Forget the names of the events up to a number, so that no later snapshot gets an erased one."""
        if names := self.unlisted.get((key, record_id)):
            for name in [name for name, seq_nr in names.items() if seq_nr <= to_seq_nr]:
                del names[name]
