"""The topic of one application, and the journals that its recorders keep there.

| journal id | events |
|---|---|
| an aggregate's id | its events: version N has number N + 1, the event's topic is the tag, its state the payload |
| `$notifications` | a copy of all events in commit order; the sequence number is the notification id |
| `$tracking/NAME` | the position in the upstream application NAME: notification N has number N + 1 |
| `$PURPOSE/ID` | an aggregate's records for another purpose, such as `$snapshots/ID` |
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Final

from exactlog.core.journal.events import NO_HEADERS, Event
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, SeqRange, check_range
from exactlog.core.journal.new_actions import NewEvent
from exactlog.core.journal.validation import NAME_BYTES_MAX, check_row_sizes, check_text
from exactlog.journal.append.appender import Draft
from exactlog.journal.blocking import BlockingJournal, BlockingTransaction
from exactlog.journal.event_record import EventRecord
from exactlog.journal.eventsourcing.insert_queue import InsertQueue
from exactlog.journal.eventsourcing.open_logs import LogReference, TopicUse
from exactlog.journal.eventsourcing.persistence_errors import persistence_errors
from exactlog.journal.log.closing import closing as async_closing
from exactlog.journal.read.delete_retry import retry_after_delete

EVENTS: Final = "events"
"""The purpose of the recorder that stores the aggregates' own events."""

NOTIFICATIONS: Final = "$notifications"
RESERVED: Final = "$"
"""The prefix of internal journal ids. An aggregate's id must not start with it."""


class RecordedTopic:
    """Gives recorders access to the journals of an application's topic.

    Args:
        share: the reference to the open log.
        name: the topic's name.
        use: how to prepare the topic.
    """

    def __init__(self, share: LogReference, name: str, use: TopicUse) -> None:
        self.name = name
        self._log_reference = share
        self._use = use
        with persistence_errors():
            share.log.use_topic(name, use)
        self._appender = share.log.journals.original.parts.appender
        self._row_bytes_max = share.log.journals.original.parts.row_bytes_max

    def check_open(self) -> None:
        """Raise `InterfaceError` if the log is closed, or was opened by the parent of this forked process."""
        _ = self._log_reference.log

    def journal(self, key_id: str) -> BlockingJournal:
        """Return a journal of the topic. Its methods raise the errors of `exactlog.journal`.

        Raises:
            InterfaceError: the log is closed.
        """
        return self._log_reference.log.journals[self.name, key_id]

    def key(self, key_id: str) -> JournalKey:
        """Return the key of a journal to write. Raises `JournalInputError` for an invalid id."""
        return JournalKey(self.name, check_text("a journal id", key_id, bytes_max=NAME_BYTES_MAX))

    def draft(self, events: Iterable[NewEvent]) -> Draft:
        """Return an unconditional append of valid events. Raises `JournalInputError` if the store cannot hold one.

        `Journal.draft` does the same for arbitrary objects and options, and is slower.
        """
        draft = Draft(events=tuple(events), headers=NO_HEADERS)
        if self._row_bytes_max is not None:
            check_row_sizes((event.payload for event in draft.events), (), row_bytes_max=self._row_bytes_max)
        return draft

    def new_insert_queue(self) -> InsertQueue:
        """Create the queue for one recorder's inserts."""
        journals = self._log_reference.log.journals
        return InsertQueue(journals.original, journals.loop, self.key(NOTIFICATIONS), self._use.transactional_id)

    @contextmanager
    def transaction(self) -> Iterator[BlockingTransaction]:
        """Commit the block's appends atomically when it ends. Raises the errors of `persistence_errors`."""
        with (
            persistence_errors(),
            self._log_reference.log.journals.transaction(self._use.transactional_id) as transaction,
        ):
            yield transaction

    def events(
        self, key_id: str, *, first: int, last: int | None, limit: int | None = None, tags: Collection[str] = ()
    ) -> list[EventRecord]:
        """Return up to `limit` events of a range. If `tags` is not empty, return only events with one of them.

        Raises the errors of `persistence_errors`.
        """
        found: list[EventRecord] = []
        with persistence_errors(), closing(self.journal(key_id).read(first, last)) as records:
            for record in records:
                if not tags or not record.tags.isdisjoint(tags):
                    found.append(record)
                if len(found) == limit:
                    break
        return found

    def aggregate_events(self, key_id: str, *, first: int, last: int | None, limit: int | None = None) -> list[Event]:
        """Return up to `limit` events of a range, and keep them for the next load. This is internal."""
        with persistence_errors():
            journal = self.journal(key_id)
            key = journal.original.key
            wanted = check_range(first, SEQ_NR_MAX if last is None else last)
            return journal.loop.wait(retry_after_delete(key, partial(self._load, key, wanted, limit)))

    async def _load(self, key: JournalKey, wanted: SeqRange, limit: int | None) -> list[Event]:
        found: list[Event] = []
        view = await self._appender.view_for_command(key)
        async with async_closing(self._appender.recent.read_view(key, view, wanted)) as rows:
            async for row in rows:
                found.append(row.event)
                if len(found) == limit:
                    break
        return found

    def last_number(self, key_id: str) -> int | None:
        """Return a journal's last sequence number, or None. Raises the errors of `persistence_errors`."""
        with persistence_errors():
            return self.journal(key_id).pointer()

    def call_on_commits(self, key_id: str, call: Callable[[], None]) -> Callable[[], None]:
        """See `OpenLog.call_on_commits`."""
        with persistence_errors():
            return self._log_reference.log.call_on_commits(self.name, key_id, call)
