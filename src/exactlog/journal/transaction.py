"""The transaction that an application fills with appends and consumer offsets."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any, TypeVar, Unpack, cast

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.expectation import ANY, Expectation
from exactlog.core.journal.new_actions import NewEvent
from exactlog.core.model.flags import check_flags
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.append.appender import AppendOptions
from exactlog.journal.commit.transactor import PendingAppend, Transaction
from exactlog.journal.entity import Entity
from exactlog.journal.journal import Journal
from exactlog.journal.parts import Fold, Parts

__all__ = ["JournalTransaction", "PendingAppend", "Transaction"]

State = TypeVar("State")


class JournalTransaction(Transaction):
    """Appends and consumer offsets that commit atomically. See `Journals.transaction`."""

    def __init__(self, parts: Parts | None = None) -> None:
        super().__init__()
        self._parts = parts
        self._is_closed = False
        self._entities: list[tuple[Entity[Any], PendingAppend]] = []

    @property
    def has_block(self) -> bool:
        """Whether `Journals.transaction` created it, and commits it."""
        return self._parts is not None

    def close(self) -> None:
        """Reject further writes, because they would never be sent."""
        self._is_closed = True

    def commit_offsets(self, group: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Commit a consumer group's offsets with the transaction. Each is the next offset to read."""
        self._check_open()
        super().commit_offsets(group, offsets)

    def append(
        self,
        journal: Journal,
        events: Iterable[object],
        expect: Expectation | int = ANY,
        **options: Unpack[AppendOptions],
    ) -> PendingAppend:
        """Queue an append. Its result is in `appended` of the returned object after the commit.

        Takes the arguments of `Journal.append`. An append that repeats earlier `event_ids` is left out and gets its
        original result, while the rest of the transaction is written. If that rest has an append without ids, the
        commit raises `EventIdReused`, because that append could be a duplicate.

        Raises:
            JournalInputError: an argument is invalid, or the transaction's block has ended.
        """
        self._check_journal(journal)
        return self.add(journal.key, journal.draft(events, expect, **options))

    @asynccontextmanager
    async def for_writing(
        self,
        journal: Journal,
        initial: Callable[[], State],
        evolve: Callable[[State, object], State],
        *,
        allow_deleted: bool = False,
        revision: int | None = None,
    ) -> AsyncIterator[Entity[State]]:
        """Load an entity as `Journal.for_writing` does, and add its events to this transaction when the block ends.

        The state includes the events that the transaction has queued. The commit raises `Conflict` if an entity that
        gets events has changed since its load. An entity that gets none is not checked.

        Raises:
            JournalInputError: the transaction got other events for this journal while the block was open.
        """
        check_flags(allow_deleted=allow_deleted)
        self._check_journal(journal)
        queued = self._queued_events(journal)
        entity, expect = await journal.load_entity(Fold(initial, evolve, allow_deleted, revision), queued)
        try:
            yield entity
        finally:
            events = entity.close()
        if not events:
            return
        if len(self._queued_events(journal)) != len(queued):
            raise JournalInputError(
                f"cannot write entity {journal.key}: this transaction has appended to it since it was loaded",
                hint="end one block for an entity before you begin the next",
            )
        self._entities.append((entity, self.append(journal, events, expect, **entity.append_options())))

    def on_committed(self) -> None:
        """Give each entity the result of its append."""
        for entity, pending in self._entities:
            entity.appended = pending.appended

    def _queued_events(self, journal: Journal) -> list[NewEvent]:
        return [event for pending in self.appends if pending.key == journal.key for event in pending.draft.events]

    def _check_journal(self, journal: Journal) -> None:
        self._check_open()
        if not isinstance(cast("object", journal), Journal) or (
            self._parts is not None and not journal.belongs_to(self._parts)
        ):
            raise JournalInputError(
                "the first argument of a transaction's write must be a journal of the Journals that began it",
                hint='pass journals["topic", "id"]; a transaction cannot span two Journals',
            )

    def _check_open(self) -> None:
        if self._is_closed:
            raise JournalInputError(
                "cannot write to a transaction after its block has ended or its commit has begun",
                hint="move the call into the block, or begin another transaction",
            )
