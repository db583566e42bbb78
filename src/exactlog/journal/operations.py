"""Operations on open journals: lookup by key, transactions, subscriptions and maintenance."""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import asynccontextmanager
from datetime import date
from typing import Unpack, cast
from uuid import UUID

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.validation import check_integer, check_key, check_text, check_topic, names_of
from exactlog.core.model.flags import check_flags
from exactlog.journal.commit.open_blocks import check_lone_write, transaction_block
from exactlog.journal.commit.transaction_key import TransactionKey
from exactlog.journal.commit.transactor import Transaction, Transactor
from exactlog.journal.journal import Journal
from exactlog.journal.log.store_binding import LostOffsets
from exactlog.journal.maintenance.expiry_erasure import erasable_partitions, erase_expired
from exactlog.journal.maintenance.log_acceptance import accept_log
from exactlog.journal.maintenance.purge_expired import expiry_cutoff_ms, purge_expired, purge_unreplicated
from exactlog.journal.maintenance.snapshot_copy import copy_snapshots
from exactlog.journal.maintenance.topic_copy import CopiedTopic, copy_topic
from exactlog.journal.metrics import JournalMetrics
from exactlog.journal.parts import Parts
from exactlog.journal.projections.projection import Projection, ProjectionOptions
from exactlog.journal.projections.target import Handler
from exactlog.journal.scans.event_feed import EventFeed, SubscribedEvent
from exactlog.journal.scans.queries import TaggedEvent, journal_ids, tagged_events
from exactlog.journal.scans.subscription import Subscription
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.store_url import opened_store
from exactlog.journal.transaction import JournalTransaction as JournalTransaction  # noqa: PLC0414  part of this API

_log = logging.getLogger(__name__)


class OpenJournals:
    """The operations of an open `Journals`.

    Attributes:
        metrics: counters of reads and appends.
        parts: the shared components, for modules that build on the journal.
    """

    def __init__(self, parts: Parts, metrics: JournalMetrics) -> None:
        self.metrics = metrics
        self.parts = parts
        self._transactor = Transactor(parts)

    async def _close(self) -> None:
        self.parts.appender.recent.close()
        await self.parts.topics.close()
        await self._transactor.close()

    def __getitem__(self, key: tuple[str, str | int | UUID]) -> Journal:
        """Return the journal with this topic and id."""
        return Journal(check_key(key), self.parts)

    @asynccontextmanager
    async def transaction(
        self, transactional_id: str | None = None, *, idempotency_key: str | UUID | None = None
    ) -> AsyncIterator[JournalTransaction]:
        """Collect appends and consumer offsets, and commit them atomically when the block ends.

        If the block raises, nothing is written. A write in the block that bypasses the transaction commits on its own,
        with a `RuntimeWarning`.

        Args:
            transactional_id: a Kafka transactional id, which fences its previous user. By default each `Journals` has a
                random one.
            idempotency_key: identifies the request. If a journal of the block has this key, no event is written, and
                each write gets its first result.

        Raises:
            Conflict: an expectation failed. Nothing was committed.
            EventIdReused: an earlier transaction has used the key for other writes. Nothing was committed.
            AlreadyCommitted: an earlier transaction with the key caught an error of `decide` and committed, and this
                one decided differently.
            Fenced: another producer took the transactional id. Nothing was committed.
            Retriable: other writers were first in every attempt, or an earlier transaction is still open. Nothing was
                committed.
            OutcomeUnknownError: the transaction may have been committed.
        """
        _check_transactional_id(transactional_id)
        transaction = JournalTransaction(self.parts)
        if idempotency_key is not None:
            transaction.key = TransactionKey(self.parts, idempotency_key)
        try:
            with transaction_block(self.parts, task=asyncio.current_task()):
                yield transaction
        except Exception as error:
            if transaction.key is not None:
                transaction.key.check_uncaught(error)
            raise
        finally:
            transaction.close()
        transaction.check_updates_ended()
        if transaction.key is not None:
            transaction.key.seal()
        if transaction.appends:
            can_double = not all(pending.draft.is_idempotent for pending in transaction.appends)
            check_lone_write(self.parts, can_double=can_double)
        await self._transactor.execute(transaction, transactional_id)

    async def commit(self, transaction: Transaction, transactional_id: str | None = None) -> None:
        """Commit writes that were collected without a block. Arguments and errors are those of `transaction`."""
        if isinstance(transaction, JournalTransaction) and transaction.has_block:
            raise JournalInputError(
                "a transaction commits when its block ends, so calling commit would write it twice",
                hint="remove the call",
            )
        if any(pending.appended is not None for pending in transaction.appends):
            raise JournalInputError("the transaction is already committed", hint="collect new writes in a new one")
        if isinstance(transaction, JournalTransaction):
            transaction.close()
            transaction.check_updates_ended()
        await self._transactor.execute(transaction, transactional_id)

    def ids(self, topic: str) -> AsyncIterator[str]:
        """Yield the id of each journal of a topic once, in no particular order. A missing topic has none.

        A journal is listed until it is purged, even if all its events are deleted. Raises the errors of a `Journal`.
        """
        return journal_ids(self.parts, topic)

    def read_tagged(self, topic: str, tag: str) -> AsyncIterator[TaggedEvent]:
        """Yield a topic's events that have a tag and are not deleted, oldest first.

        The events of a partition are in log order, and partitions are interleaved by timestamp. All matching events are
        held in memory to sort them. Raises the errors of `Journal.read`.
        """
        return tagged_events(self.parts, topic, tag)

    async def subscribe(
        self,
        topic: str,
        from_position: int = 0,
        *,
        after: str | None = None,
        types: Collection[type] = (),
        tags: Collection[str] = (),
        follow: bool = True,
        erasures: bool = False,
    ) -> AsyncIterator[SubscribedEvent]:
        """Yield the events of all journals of a single-partition topic, in log order.

        Events that were purged before the subscription started are left out, as are appends whose expectation failed.
        Events removed by `Journal.delete` are still delivered, unless they were erased.

        Args:
            topic: a topic with one partition.
            from_position: the first offset to deliver.
            after: the `cursor` of the last event that was processed. Use it instead of `from_position` to resume.
            types: deliver only events of these classes, which must be listed in `events`. Empty means all.
            tags: deliver only events with one of these tags. Empty means all.
            follow: wait for new events at the end of the topic.
            erasures: also deliver an `Erased` event for each purge and erasure, whatever `types` and `tags` are.

        Raises:
            JournalInputError: the topic has several partitions, or the position is invalid or not in this topic.
            CursorMismatch: the topic was recreated or restored since the cursor was taken, or ends before the position.
            HeadLost: records that the subscription needs were deleted.
            UnreadableEventError: a selected event does not match its class. The error's `cursor` resumes after it.
        """
        check_flags(follow=follow, erasures=erasures)
        feed = EventFeed(self.parts.codec, types, tags, is_strict=False)
        subscription = Subscription(
            self.parts, topic, feed, from_position=from_position, after=after, erasures=erasures
        )
        async for event in subscription.events(is_followed=follow):
            yield event

    def projection(self, name: str, topic: str, handle: Handler, **options: Unpack[ProjectionOptions]) -> Projection:
        """Define a projection, which applies each event of a topic exactly once. `Projection` has the arguments."""
        return Projection(self.parts, self.metrics.registry, name, topic, handle, **options)

    async def purge_expired(
        self,
        topics: Iterable[str] | None = None,
        *,
        today: date | None = None,
        erase: bool = False,
        allow_remnants: bool = False,
    ) -> int:
        """Write a purge for each journal whose time to live is over, and return their number.

        Args:
            topics: the topics to search. None means those in the store and those that this object has used.
            today: act as if this UTC day had ended, to test expiry. The current date means now, and a future one
                purges live journals, with a warning.
            erase: also erase these journals as `Journal.erase` does. The next such call completes an interrupted one.
            allow_remnants: see `Journal.erase`.
        """
        check_flags(erase=erase, allow_remnants=allow_remnants)
        cutoff_ms = expiry_cutoff_ms(today, now_ms=self.parts.clock.now_ms())
        if topics is None:
            names = sorted(await self.parts.store.topics() | await self.parts.topics.remaining_names())
            if not names:
                _log.warning("no journal was purged, because the store is empty; name the topics to search the log")
        else:
            names = sorted(map(check_topic, names_of(topics, what="topics")))
        partitions = []
        if erase:
            for name in names:
                partitions += await erasable_partitions(self.parts, name, allow_remnants=allow_remnants)
        purged = await purge_unreplicated(self.parts, names, cutoff_ms=cutoff_ms, erase=erase)
        count = await purge_expired(self.parts, topics=names, cutoff_ms=cutoff_ms, purged=purged, erase=erase)
        for topic_partition in partitions:
            await erase_expired(self.parts, topic_partition)
        return len(purged) + count

    async def accept_log(self, topic: str, *, dry_run: bool = False, allow_gaps: bool = False) -> list[LostOffsets]:
        """Declare that the store continues with this topic as it is now, and return the offsets that are given up.

        This clears `HeadLost` by moving the pointers past the records that the log has deleted. The events in those
        records are lost for good, and so are later appends that expected them, which the result lists in `ignored`.
        Snapshots of these events are deleted. It also clears a `StoreMismatch` that is caused only by another topic
        id, after comparing the topic's records with the store. With `dry_run` it only returns the result.

        Processes on this store continue, and views keep the effects of lost events until a rebuild. Stop the processes
        that use another store, because they cannot see the decision. After `allow_gaps`, aggregates can lack versions
        and notification ids are reused, so copy the remaining events into a new application and rebuild its followers.

        Raises:
            NotFoundError: the topic does not exist.
            StoreMismatch: the store holds records that the log lacks. Only a new store resolves that.
            UnsupportedError: the topic belongs to an `eventsourcing` application, and `allow_gaps` is not set.
        """
        check_flags(dry_run=dry_run, allow_gaps=allow_gaps)
        parts = self.parts
        async with parts.brokers() as client:  # the shared client rejects a topic with another id
            return await accept_log(
                client, parts.store, topic, now_ms=parts.clock.now_ms(), is_dry_run=dry_run, allow_gaps=allow_gaps
            )

    async def copy(
        self, source: str, target: str, *, partitions: int | None = None, to: OpenJournals | None = None
    ) -> CopiedTopic:
        """Copy a topic's journals, snapshots and settings into a new topic. Stop the writers first.

        A trimmed partition is read from the store into memory, and its deleted events are copied as erased. After a
        failure, delete the target and copy again.

        Args:
            source: the topic to copy. It is not changed.
            target: a topic that is missing or empty.
            partitions: the target's partition count. The default is the source's.
            to: the open journals of the target, if it has another log or store.

        Raises:
            JournalInputError: the target has records, or another partition count.
            NotFoundError: the source does not exist.
            HeadLost: the source has deleted records that the store lacks.
            Retriable: the source is still being written to.
        """
        if partitions is not None:
            check_integer("partitions", partitions, lowest=1)
        if not isinstance(cast("object", to), OpenJournals | None):
            raise JournalInputError(f"to must be an open Journals, not {type(to).__name__}")
        return await copy_topic(self.parts, check_topic(source), (to or self).parts, check_topic(target), partitions)

    async def copy_snapshots(self, topic: str, source: str | JournalStore) -> int:
        """Copy a topic's snapshots from a store that these journals' store replaces, and return their number.

        Use it after a restore of the log. Snapshots of lost, purged or erased events are skipped, and so are those that
        this store already has.

        Two cases need a backup of the store from before the restored cut. If the topic is trimmed, use that backup as
        the new store. If a snapshot that an entity needs was deleted since, the call warns; copy from the backup too.

        Raises:
            NotFoundError: the topic does not exist.
            StoreMismatch: the source was filled from another topic, or it is unknown which events the log has lost.
            HeadLost: the topic has deleted records that this store lacks.
        """
        if not (isinstance(source, str) or hasattr(source, "head")):
            raise JournalInputError(f'source must be a URL such as "sqlite:///FILE", not {type(source).__name__}')
        async with opened_store(source) as opened:
            return await copy_snapshots(self.parts, check_topic(topic), opened)


def _check_transactional_id(transactional_id: object) -> None:
    if transactional_id is not None and not check_text("a transactional id", transactional_id):
        raise JournalInputError(
            "the transactional id is empty, so it would fence no writer", hint="pass a name, or None"
        )
