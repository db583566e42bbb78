"""The transaction that an application fills with appends and consumer offsets."""

from collections.abc import Iterable, Mapping
from typing import Unpack, cast

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.expectation import ANY, Expectation
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.append.appender import AppendOptions
from exactlog.journal.commit.transactor import PendingAppend, Transaction
from exactlog.journal.journal import Journal
from exactlog.journal.parts import Parts

__all__ = ["JournalTransaction", "PendingAppend", "Transaction"]


class JournalTransaction(Transaction):
    """Appends and consumer offsets that commit atomically. See `Journals.transaction`."""

    def __init__(self, parts: Parts | None = None) -> None:
        super().__init__()
        self._parts = parts
        self._is_closed = False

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
        self._check_open()
        if not isinstance(cast("object", journal), Journal) or (
            self._parts is not None and not journal.belongs_to(self._parts)
        ):
            raise JournalInputError(
                "the first argument of a transaction's append must be a journal of the Journals that began it",
                hint='pass journals["topic", "id"]; a transaction cannot span two Journals',
            )
        return self.add(journal.key, journal.draft(events, expect, **options))

    def _check_open(self) -> None:
        if self._is_closed:
            raise JournalInputError(
                "cannot write to a transaction after its block has ended or its commit has begun",
                hint="move the call into the block, or begin another transaction",
            )
