"""Commits appends to several journals, and consumer offsets, in one Kafka transaction.

A Kafka transaction alone does not make the appends atomic. Each append carries an expectation, such as "the last event
is 7", which the broker does not evaluate. Readers do, and they ignore an append whose expectation fails. If another
writer's event 8 lands just before a transfer's debit, a commit would make readers drop the debit and keep the credit.

The invariant is that a transaction commits only if every reader will apply all of its appends. For each partition:

1. The writer produces its records, which fixes their offsets.
2. It waits until every transaction before them has ended. Until then, an earlier record could still be committed or
   aborted, and so change the state that the appends meet.
3. It evaluates its appends against the committed records before them, as a reader will.

If an append would be ignored, the writer aborts. It raises `Conflict` if the caller's own expectation has failed.
Otherwise it was only *overtaken*: another writer has used the numbers that it chose, so it starts again with new ones.
All writers visit partitions in sorted order, so two transactions never wait for each other in step 2.

On an exactlog broker, a transaction in one partition is instead one direct append; see `direct_commits.py`.
"""

import asyncio
import logging
import random
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from typing import Final
from uuid import uuid4

from exactlog.client.produced import ProducerIdentity
from exactlog.client.transactions import OutcomeUnknownError, ProducerFencedError, TransactionalProducer
from exactlog.concurrency.cancellation import END_GRACE_S, note_possible_commit, run_to_end
from exactlog.concurrency.forks import call_in_each_child
from exactlog.concurrency.held_tasks import start_task
from exactlog.concurrency.outage_lock import OutageLock
from exactlog.concurrency.tasks import stop_task
from exactlog.core.journal.actions import Action, Mark
from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.errors import EventIdReused, Fenced, HeadLost, JournalBusyError, JournalDeleted
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.new_actions import check_event_ids
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.state import JournalState
from exactlog.core.journal.validation import check_offsets, check_text
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.journal.append.appender import Draft
from exactlog.journal.commit.direct_commits import DirectCommitter
from exactlog.journal.commit.pending_appends import (
    ConflictFoundError,
    Numbered,
    OvertakenError,
    Validated,
    by_key,
    number,
    outdated_draft,
    validate,
)
from exactlog.journal.commit.pending_appends import PendingAppend as PendingAppend  # noqa: PLC0414  part of this API
from exactlog.journal.commit.transaction_key import TransactionKey
from exactlog.journal.parts import Parts
from exactlog.journal.read.view import JournalView, StateAtOffset
from exactlog.journal.settings import ReadBarrier

_log = logging.getLogger(__name__)

_QUEUED_MS_MAX: Final = 2_000
"""How long written records wait behind an earlier transaction. They block the readers of their journals meanwhile."""
_COMMIT_ATTEMPTS_MAX: Final = 2
"""In an outage, each attempt takes the client's whole deadline."""
_FINISH_PAUSE_S: Final = 0.1


class Transaction:
    """The writes that a transaction block has collected. Nothing is sent until the block ends."""

    def __init__(self) -> None:
        self.appends: list[PendingAppend] = []
        self.offsets: dict[str, dict[TopicPartition, Offset]] = {}
        self.records: dict[tuple[str, int | None], list[NewRecord]] = {}  # plain records, by topic and partition
        self.repeats: list[JournalKey] = []  # the journals whose update was left out, because it is already stored
        self.key: TransactionKey | None = None

    @property
    def has_only_appends(self) -> bool:
        """Whether it has neither consumer offsets nor plain records. This is internal."""
        return not self.offsets and not self.records

    def note_repeat(self, key: JournalKey, idempotency_key: str | None) -> None:  # noqa: ARG002
        """Record a write that is left out, because it is already stored. This is internal to the library."""
        self.repeats.append(key)

    def before_commit(self, written: Sequence[PendingAppend]) -> None:
        """Let a subclass check the appends that are not left out. This is internal to the library."""

    def on_committed(self) -> None:
        """Let a subclass pass on the results of the appends."""

    async def after_commit(self) -> None:
        """Let a subclass do more work, when the journals are no longer locked."""

    def add(self, key: JournalKey, draft: Draft) -> PendingAppend:
        """Queue an append for the commit. This is internal."""
        pending = PendingAppend(key, draft)
        self.appends.append(pending)
        return pending

    def commit_offsets(self, group: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Commit a consumer group's offsets with the transaction. Each is the next offset to read."""
        check_text("a consumer group", group)
        checked = check_offsets(offsets)
        self.offsets.setdefault(group, {}).update(checked)


class Transactor:
    """Executes transactions, one at a time for each transactional id."""

    def __init__(self, parts: Parts) -> None:
        self._client = parts.client
        self._actions = parts.log
        self._open = parts.log.transactions
        self._views = parts.views
        self._appender = parts.appender
        self._clock = parts.clock
        self._settings = parts.settings
        # The broker rejects a direct append if its journal has a newer record. If each read writes a mark, it has one.
        is_unmarked = parts.settings.barrier is ReadBarrier.END_OFFSET
        self._direct = DirectCommitter(parts) if is_unmarked else None
        self._producers: dict[str, TransactionalProducer] = {}
        self._locks: defaultdict[str, OutageLock] = defaultdict(lambda: OutageLock(parts.client.deadline_s))
        self._finishing: dict[str, asyncio.Task[None]] = {}
        self._held: set[str] = set()
        call_in_each_child(self._forget_producers)

    def _forget_producers(self) -> None:
        self._producers.clear()

    async def hold(self, name: str) -> None:
        """Take a transactional id now, and never take it back once it is lost.

        A projection reads its position next, and writes the output that follows it. If it loses the id, another worker
        may write that output. Taking the id back would write it twice, so `execute` raises `Fenced` instead.
        """
        await self._producer(name)
        self._held.add(name)

    async def holds(self, name: str) -> bool:
        """Return whether no other producer has taken an id since this object did, and the id has not expired."""
        producer = self._producers.get(name)
        found = (await self._client.describe_transactions([name])).get(name)
        return (
            producer is not None
            and found is not None
            and producer.identity == ProducerIdentity(found.producer_id, found.producer_epoch)
        )

    async def close(self) -> None:
        """Stop trying to end failed transactions. The broker aborts them when they time out."""
        while self._finishing:
            await stop_task(self._finishing.popitem()[1])

    async def execute(self, transaction: Transaction, transactional_id: str | None) -> None:
        """Commit a transaction, retrying when other writers are first.

        Raises:
            Conflict: an expectation failed. The error describes the first one.
            ForkedJournalError: explicit sequence numbers were already used.
            Fenced: another producer took the transactional id.
            Retriable: other writers were first in every attempt, or an earlier transaction is still open.
            OutcomeUnknownError: the transaction may have been committed.
        """
        if not transaction.appends and transaction.has_only_appends:
            return
        name = check_text("a transactional id", transactional_id or self._open.own_id)
        if transaction.repeats:
            _check_all_idempotent(transaction, transaction.repeats[0])
        grouped = by_key(transaction.appends)
        for topic in sorted({key.topic for key in grouped}):
            await self._views.topics.prepare_write(topic)
        try:
            await self._commit_in_turn(transaction, grouped, name)
            await transaction.after_commit()
        except asyncio.CancelledError as cancellation:
            note_possible_commit(cancellation)
            raise

    async def _commit_in_turn(
        self, transaction: Transaction, grouped: Mapping[JournalKey, Sequence[PendingAppend]], name: str
    ) -> None:
        async with self._locks[name].turn(), AsyncExitStack() as held:
            for key in sorted(grouped):  # in one order, so that two transactions cannot deadlock
                await held.enter_async_context(self._appender.states.lock(key))
            if not await self._commit_directly(transaction, grouped, name):
                await self._commit_with_retries(transaction, name)
            transaction.on_committed()

    async def _commit_with_retries(self, transaction: Transaction, name: str) -> None:
        for attempt in range(self._settings.append_attempts_max):
            try:
                await self._attempt(transaction, name, is_retry=attempt > 0)
            except OvertakenError, JournalDeleted:  # a delete can interrupt the search for stored ids and keys
                await asyncio.sleep(random.uniform(0, 0.01 * attempt))  # noqa: S311  jitter
            except ProducerFencedError as error:
                if await self._recover(name):  # a fenced transaction is never committed, so a retry is safe
                    continue
                raise Fenced(f"transactional id {name}: {error}", hint=error.hint) from error
            else:
                return
        raise JournalBusyError(
            "the transaction was not committed: other writers appended first in all "
            f"{self._settings.append_attempts_max} attempts",
            hint="retry later, or reduce the number of concurrent writers of these entities",
        )

    # --- a direct append ----------------------------------------------------------------------------------------------

    async def _commit_directly(
        self, transaction: Transaction, grouped: Mapping[JournalKey, Sequence[PendingAppend]], name: str
    ) -> bool:
        """Commit a transaction as one direct append. Return False, with nothing written, if it is unsuitable."""
        if self._direct is None or transaction.repeats or not transaction.has_only_appends:
            return False
        # Ids and keys must be looked up in the stored events, which a direct append does not read.
        if any(one.draft.has_ids or one.command is not None for one in transaction.appends):
            return False
        if transaction.key is not None and not transaction.key.is_known_to_be_new:
            return False
        transaction.before_commit(transaction.appends)
        identity = (await self._producer(name)).identity
        assert identity is not None, "the producer is initialized"
        committed = await self._direct.commit(grouped, name, identity)
        if committed is not None:
            self._on_committed(committed)
        return committed is not None

    # --- one attempt --------------------------------------------------------------------------------------------------

    async def _attempt(self, transaction: Transaction, name: str, *, is_retry: bool) -> None:
        views = {key: await self._views.load(key) for key in by_key(transaction.appends)}
        numbered: list[Numbered] = []
        repeated = [] if transaction.key is None else await transaction.key.first_results(views)
        if not repeated:
            numbered, repeated = await self._number_new(transaction, views)
        if numbered or not transaction.has_only_appends:
            await self._commit(transaction, numbered, name, is_retry=is_retry)
        for one, original in repeated:
            one.appended = original

    async def _number_new(
        self, transaction: Transaction, views: Mapping[JournalKey, JournalView]
    ) -> tuple[list[Numbered], list[tuple[PendingAppend, Appended]]]:
        """Return the appends to write, and those whose own ids or key are already stored, with their first results."""
        numbered: list[Numbered] = []
        repeated: list[tuple[PendingAppend, Appended]] = []
        for key, pending in by_key(transaction.appends).items():
            check_event_ids([event for one in pending if one.draft.has_ids for event in one.draft.events])
            view, new = views[key], []
            if pending[0].is_update and not pending[0].draft.expect.holds(view.state):
                # The other writer may have executed the same command, which the caller's next attempt finds.
                raise await self._appender.conflict(key, pending[0].draft, view.state)
            for one in pending:
                if one.command is not None and (
                    first := await self._appender.event_ids.find_command(key, one.command, view)
                ):
                    transaction.note_repeat(key, one.command.key)
                    repeated.append((one, Appended(first.last, *first.position)))
                elif (original := await self._appender.find_original(key, one.draft, view)) is not None:
                    transaction.repeats.append(key)
                    repeated.append((one, original))
                else:
                    new.append(one)
            if (outdated := outdated_draft(new, view.state)) is not None:
                raise await self._appender.conflict(key, outdated, view.state)
            if new:
                await self._appender.reject_if_stale(key, new[0].draft, view.state)
                numbered.append(number(self._appender, key, new, self._appender.remember(key, view)))
        if transaction.repeats:
            _check_all_idempotent(transaction, transaction.repeats[0])
        return numbered, repeated

    async def _commit(
        self, transaction: Transaction, numbered: Sequence[Numbered], name: str, *, is_retry: bool
    ) -> None:
        producer = await self._producer(name)
        # Wait for earlier transactions before writing too. Records that sit behind a dead writer's transaction would
        # block the readers of their journals until that transaction times out.
        ends = {one.known.topic_partition: one.known.offset + 1 for one in numbered}
        for topic_partition, end in ends.items():
            await self._open.wait_until_stable(topic_partition, end, wait_ms=self._settings.no_progress_ms)
        await producer.begin()
        try:
            validated = await self._write_and_validate(producer, numbered, is_retry=is_retry)
            transaction.before_commit([pending for one in numbered for pending in one.pending])
            for (topic, partition), records in transaction.records.items():
                await producer.produce(topic, records, partition=partition)
            for group, offsets in transaction.offsets.items():
                await producer.send_offsets(group, offsets)
        except ConflictFoundError as found:
            await self._abort(name)
            raise await self._appender.conflict(found.key, found.draft, found.before) from None
        except HeadLost as error:
            # A trim has deleted records that the validation needs. The next attempt finds them in the store, or else
            # reports the loss.
            await self._abort(name)
            raise OvertakenError from error
        except BaseException as error:
            await run_to_end(self._abort(name), grace_s=END_GRACE_S, after=error)
            raise
        await self._end(name, is_committed=True)
        self._on_committed(validated)

    def _on_committed(self, validated: Sequence[Validated]) -> None:
        for one in validated:
            self._appender.states.put(one.key, one.known)
            for record in one.records:
                self._appender.recent.add_own(record, one.known.state)
            self._views.topics.seen(one.known.topic_partition, one.known.offset + 1)
            for pending, appended in zip(one.pending, one.results, strict=True):
                pending.appended = appended

    async def _producer(self, name: str) -> TransactionalProducer:
        producer = self._producers.get(name)
        if producer is None:
            if name in self._held:
                raise Fenced(f"transactional id {name} was given up after a failure")
            producer = self._client.transactional_producer(name, timeout_ms=self._settings.transaction_timeout_ms)
            await producer.init()  # also ends a transaction that the previous producer left open
            if name in self._finishing:
                await stop_task(self._finishing.pop(name))
            self._producers[name] = producer
        return producer

    async def _recover(self, name: str) -> bool:
        """Handle a fenced producer. Return True if its id expired or timed out, and False if another one has the id."""
        producer = self._producers.pop(name, None)
        if name == self._open.own_id:  # no other process knows this id
            return True
        if producer is None or name in self._held or not await producer.recover():
            return False
        self._producers[name] = producer
        return True

    async def _abort(self, name: str) -> None:
        """Abort without hiding the error that caused it. If the abort fails, the transaction stays uncommitted."""
        try:
            await self._end(name, is_committed=False)
        except ProducerFencedError:
            _log.debug("transactional id %s: the coordinator has already aborted the transaction", name)
        except ExactlogError as error:
            _log.warning("transactional id %s: the abort failed and will be retried: %s", name, error)

    async def _end(self, name: str, *, is_committed: bool) -> None:
        """Commit or abort. Repeat a commit whose outcome is unknown, because the caller's result depends on it.

        A producer that fails is handed to `_finish`, except a fenced one, which `_recover` needs.
        """
        producer = self._producers[name]
        for attempts_left in reversed(range(_COMMIT_ATTEMPTS_MAX if is_committed else 1)):
            try:
                await (producer.commit() if is_committed else producer.abort())
            except ProducerFencedError:
                raise
            except BaseException as error:
                if isinstance(error, OutcomeUnknownError) and not error.is_final and attempts_left:
                    continue
                del self._producers[name]
                # A commit that is reported as failed must never succeed later. An unknown or cancelled one may.
                may_commit = is_committed and isinstance(error, OutcomeUnknownError | asyncio.CancelledError)
                self._finishing[name] = start_task(self._finish(producer, is_committed=may_commit))
                raise
            else:
                return

    async def _finish(self, producer: TransactionalProducer, *, is_committed: bool) -> None:
        """Keep trying to end a transaction in the background, because it blocks its journals while it is open."""
        now = asyncio.get_running_loop().time
        deadline = now() + self._settings.transaction_timeout_ms / 1000  # by then the broker has aborted it
        while now() < deadline:
            await asyncio.sleep(_FINISH_PAUSE_S)
            try:
                await (producer.commit() if is_committed else producer.abort())
            except ProducerFencedError:
                return
            except OutcomeUnknownError as error:
                if error.is_final:
                    return
            except ExactlogError as error:
                _log.debug("cannot end a failed transaction yet: %s", error)
                is_committed = False
            else:
                return

    async def _write_and_validate(
        self, producer: TransactionalProducer, numbered: Sequence[Numbered], *, is_retry: bool
    ) -> list[Validated]:
        """Write and validate one partition at a time, in sorted order."""
        validated: list[Validated] = []
        for topic_partition in sorted({one.known.topic_partition for one in numbered}):
            in_partition = [one for one in numbered if one.known.topic_partition == topic_partition]
            if is_retry and self._direct is not None and self._direct.is_used_in(topic_partition):
                validated += await self._write_behind_mark(producer, topic_partition, in_partition)
                continue
            now_ms = self._clock.now_ms()
            offsets = await self._write(producer, topic_partition, _actions_of(in_partition), now_ms)
            await self._wait_for_earlier_transactions(topic_partition, offsets[0])
            for one, of_key in _with_offsets(in_partition, offsets):
                validated.append(validate(one, await self._state_before(one, offsets[0]), of_key, now_ms))
        return validated

    async def _write_behind_mark(
        self, producer: TransactionalProducer, topic_partition: TopicPartition, numbered: Sequence[Numbered]
    ) -> list[Validated]:
        """Open the transaction with a mark, and number its appends only then.

        Direct appends are so fast that one could land between the load and the write of every attempt. The broker
        rejects them while a transaction is open, so a mark, which changes no journal, keeps them out.
        """
        now_ms = self._clock.now_ms()
        (mark,) = await self._write(producer, topic_partition, [(numbered[0].key, Mark(id=str(uuid4())))], now_ms)
        await self._wait_for_earlier_transactions(topic_partition, mark)
        current = []
        for one in numbered:
            known = StateAtOffset(topic_partition, mark, await self._state_before(one, mark))
            current.append(number(self._appender, one.key, one.pending, known))
        offsets = await self._write(producer, topic_partition, _actions_of(current), now_ms)
        # The mark does not keep out plain appends or other transactions, and the numbers ignore any that came after it.
        between = OffsetRange(mark + 1, offsets[0])
        if await self._actions.has_keys(topic_partition, between, [one.key.id for one in current]):
            raise OvertakenError
        return [validate(one, one.known.state, of_key, now_ms) for one, of_key in _with_offsets(current, offsets)]

    async def _write(
        self,
        producer: TransactionalProducer,
        topic_partition: TopicPartition,
        actions: Sequence[tuple[JournalKey, Action]],
        now_ms: int,
    ) -> range:
        """Write actions in the open transaction, and return their offsets."""
        records = [encode_action(key, action, timestamp_ms=now_ms) for key, action in actions]
        produced = await producer.produce(topic_partition.topic, records, partition=topic_partition.partition)
        offsets = [one.offset for one in produced if one.offset is not None]
        first = offsets[0] if offsets else 0
        if offsets != list(range(first, first + len(records))):
            # Other writers' records are interleaved with ours, and their outcome cannot be known yet.
            raise OvertakenError
        return range(first, first + len(records))

    async def _wait_for_earlier_transactions(self, topic_partition: TopicPartition, first: int) -> None:
        """Wait until no transaction is open before this one's first record."""
        wait_ms = min(_QUEUED_MS_MAX, self._settings.no_progress_ms)
        if not await self._open.becomes_stable(topic_partition, first, wait_ms=wait_ms):
            raise OvertakenError  # the next attempt waits before it writes

    async def _state_before(self, one: Numbered, offset: int) -> JournalState | None:
        """Return the state that a record at this offset meets. No transaction before it may still be open."""
        before = await self._views.state_at(one.key, one.known, end=offset)
        if before != one.known.state and any(pending.draft.is_idempotent for pending in one.pending):
            raise OvertakenError  # the other writer may have used the same ids or key, which the next attempt checks
        return before


def _check_all_idempotent(transaction: Transaction, repeated: JournalKey) -> None:
    """Reject a repeated transaction with an append that would not be recognized, and so would be written twice."""
    for one in transaction.appends:
        if not one.draft.is_idempotent:
            raise EventIdReused(
                f"the transaction was not committed: its append to journal {repeated} repeats earlier event ids or an "
                f"idempotency key, so its append without ids to journal {one.key} may already be written too",
                hint="pass one key for the whole block, as journals.transaction(idempotency_key=...)",
            )


def _actions_of(numbered: Sequence[Numbered]) -> list[tuple[JournalKey, Action]]:
    return [(one.key, append) for one in numbered for append in one.appends]


def _with_offsets(numbered: Sequence[Numbered], offsets: range) -> Iterator[tuple[Numbered, range]]:
    """Pair each journal with the offsets of its appends."""
    for one in numbered:
        yield one, offsets[: len(one.appends)]
        offsets = offsets[len(one.appends) :]
