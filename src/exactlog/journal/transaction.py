"""Commits appends to several journals, and consumer offsets, in one Kafka transaction.

Expectations are validated before the commit. For each partition the writer produces its records, waits until the last
stable offset reaches the first of them, and then evaluates them against the committed records before them. At that
point no earlier transaction is open, so readers will reach the same result. All writers visit partitions in sorted
order, so two transactions never wait for each other.

With an embedded broker, a transaction in one partition is instead validated first and appended as one batch.
"""

import asyncio
import logging
import math
import random
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final
from uuid import uuid4

from msgspec import Struct

from exactlog.client.ports import LATEST, IsolationLevel
from exactlog.client.tasks import stop_task
from exactlog.client.transactions import OutcomeUnknownError, ProducerFencedError, TransactionalProducer
from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.append_outcome import Appended, ExpectationFailed, Overtaken, append_outcomes
from exactlog.core.journal.errors import EventIdReused, Fenced, ForkedJournalError, Retriable
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey, LogPosition
from exactlog.core.journal.new_actions import check_event_ids
from exactlog.core.journal.state import JournalState, next_free_seq_nr
from exactlog.core.journal.validation import check_offsets, check_text
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal.appending import Draft
from exactlog.journal.log.brokers import EmbeddedBrokers
from exactlog.journal.parts import Parts
from exactlog.journal.read.view import StateAtOffset
from exactlog.journal.settings import ReadBarrier

_log = logging.getLogger(__name__)

_STABLE_PAUSE_S: Final = 0.005
_QUEUED_MS_MAX: Final = 2_000
"""How long written records wait behind an earlier transaction. They block the readers of their journals meanwhile."""
_END_ATTEMPTS_MAX: Final = 5
_FINISH_PAUSE_S: Final = 0.1


class PendingAppend:
    """An append in a transaction. `appended` holds its result after the commit."""

    def __init__(self, key: JournalKey, draft: Draft) -> None:
        self.key = key
        self.draft = draft
        self.appended: Appended | None = None


class Transaction:
    """The writes that a transaction block has collected. Nothing is sent until the block ends."""

    def __init__(self) -> None:
        self.appends: list[PendingAppend] = []
        self.offsets: dict[str, dict[TopicPartition, Offset]] = {}

    def add(self, key: JournalKey, draft: Draft) -> PendingAppend:
        """Queue an append for the commit."""
        pending = PendingAppend(key, draft)
        self.appends.append(pending)
        return pending

    def commit_offsets(self, group: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Commit a consumer group's offsets with the transaction. Each is the next offset to read."""
        check_text(group, what="a consumer group")
        checked = check_offsets(offsets)
        self.offsets.setdefault(group, {}).update(checked)


class _Numbered(Struct, frozen=True):
    """The appends to one journal, numbered after its known state."""

    key: JournalKey
    known: StateAtOffset
    pending: tuple[PendingAppend, ...]
    appends: tuple[Append, ...]


class _Validated(Struct, frozen=True):
    """The appends to one journal after they were written and their expectations held."""

    key: JournalKey
    known: StateAtOffset
    pending: tuple[PendingAppend, ...]
    results: tuple[Appended, ...]
    records: Sequence[ActionRecord]


class _OvertakenError(Exception):
    """Another writer was first, but the caller's expectations may still hold. The transaction is retried."""


class _ConflictFoundError(Exception):
    """An expectation failed. The `Conflict` is built after the abort, when the journal can be read again."""

    def __init__(self, key: JournalKey, draft: Draft, before: JournalState | None) -> None:
        super().__init__(str(key))
        self.key = key
        self.draft = draft
        self.before = before


class Transactor:
    """Executes transactions, one at a time for each transactional id."""

    def __init__(self, parts: Parts) -> None:
        self._client = parts.client
        self._actions = parts.log
        self._views = parts.views
        self._appender = parts.appender
        self._clock = parts.clock
        self._settings = parts.settings
        # Reads that write marks would look like another writer, so that no cached state could be trusted.
        is_unmarked = parts.settings.barrier is ReadBarrier.END_OFFSET
        self._direct = parts.brokers.direct if isinstance(parts.brokers, EmbeddedBrokers) and is_unmarked else None
        self._producers: dict[str, TransactionalProducer] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._own_id = f"exactlog-journals-{uuid4()}"
        self._finishing: dict[str, asyncio.Task[None]] = {}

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
        if not transaction.appends and not transaction.offsets:
            return
        name = check_text(transactional_id or self._own_id, what="a transactional id")
        by_key = _by_key(transaction.appends)
        for topic in sorted({key.topic for key in by_key}):
            await self._views.topics.prepare_write(topic)
        held: list[asyncio.Lock] = []
        try:
            for lock in (self._locks[name], *map(self._appender.states.lock, sorted(by_key))):
                await lock.acquire()
                held.append(lock)
            if not await self._commit_directly(transaction, by_key, name):
                await self._commit_with_retries(transaction, name)
        finally:
            for lock in held:
                lock.release()

    async def _commit_with_retries(self, transaction: Transaction, name: str) -> None:
        for attempt in range(self._settings.append_attempts_max):
            try:
                await self._attempt(transaction, name)
            except _OvertakenError:
                await asyncio.sleep(random.uniform(0, 0.01 * attempt))  # noqa: S311  jitter
            except ProducerFencedError as error:
                if await self._recover(name):  # a fenced transaction is never committed, so a retry is safe
                    continue
                raise Fenced(f"transactional id {name}: {error}", hint=error.hint) from error
            else:
                return
        raise Retriable(
            "the transaction was not committed: other writers appended first in all "
            f"{self._settings.append_attempts_max} attempts",
            hint="retry later, or reduce the number of concurrent writers of these entities",
        )

    # --- a direct append ----------------------------------------------------------------------------------------------

    async def _commit_directly(
        self, transaction: Transaction, by_key: Mapping[JournalKey, Sequence[PendingAppend]], name: str
    ) -> bool:
        """Validate a transaction and append it as one batch. Return False, with nothing written, if it is unsuitable.

        A journal's state is current if only direct appends follow it, because those update the cached states.
        """
        direct = self._direct
        if direct is None or transaction.offsets or any(pending.draft.has_ids for pending in transaction.appends):
            return False
        producer = await self._producer(name)
        states = {}
        for key in by_key:
            known = self._appender.states.get(key, seen_within_s=math.inf)
            is_usable = known is not None and _is_current(known, direct.own_offsets(known.topic_partition))
            states[key] = known if known is not None and is_usable else await self._appender.load(key)
        # Nothing is awaited from here to the append, so no other writer can come first.
        topic_partition, *others = {known.topic_partition for known in states.values()}
        own = direct.own_offsets(topic_partition)
        if own is None or others or not all(_is_current(known, own) for known in states.values()):
            return False
        now_ms, offset, validated = self._clock.now_ms(), own.stop, []
        try:
            for key, known in states.items():
                one = self._numbered(key, by_key[key], known)
                validated.append(_outcomes(one, known.state, range(offset, offset + len(one.appends)), now_ms))
                offset += len(one.appends)
        except _ConflictFoundError as found:
            raise await self._appender.conflict(found.key, found.draft, found.before) from None
        actions = [record for one in validated for record in one.records]
        records = [encode_action(record.key, record.action, timestamp_ms=now_ms) for record in actions]
        append = direct.append(topic_partition, records, name, producer.identity)
        try:
            if append is None or not await append.wait():
                return False
        except BaseException:
            direct.disown(topic_partition)
            raise
        self._on_committed(validated)
        for record in actions:
            self._actions.note_written(topic_partition, record)
        return True

    # --- one attempt --------------------------------------------------------------------------------------------------

    async def _attempt(self, transaction: Transaction, name: str) -> None:
        numbered: list[_Numbered] = []
        repeated: list[tuple[PendingAppend, Appended]] = []
        for key, pending in _by_key(transaction.appends).items():
            check_event_ids([event for one in pending if one.draft.has_ids for event in one.draft.events])
            view, new = await self._views.load(key), []
            for one in pending:
                if (original := await self._appender.find_original(key, one.draft, view)) is None:
                    new.append(one)
                else:
                    repeated.append((one, original))
            if new:
                numbered.append(self._numbered(key, new, self._appender.remember(key, view)))
        if repeated and (unidentified := [one for one in transaction.appends if not one.draft.has_ids]):
            raise EventIdReused(
                f"the transaction was not committed: its append to journal {repeated[0][0].key} repeats earlier event "
                f"ids, so its append without ids to journal {unidentified[0].key} may already be written too",
                hint="give every append of a transaction event_ids, so that a retry writes each of them once",
            )
        if numbered or transaction.offsets:
            await self._commit(transaction, numbered, name)
        for one, original in repeated:
            one.appended = original

    async def _commit(self, transaction: Transaction, numbered: Sequence[_Numbered], name: str) -> None:
        producer = await self._producer(name)
        # Wait for earlier transactions before writing too. Records that sit behind a dead writer's transaction would
        # block the readers of their journals until that transaction times out.
        ends = {one.known.topic_partition: one.known.offset + 1 for one in numbered}
        for topic_partition, end in ends.items():
            if not await self._becomes_stable(topic_partition, end, wait_ms=self._settings.no_progress_ms):
                raise Retriable(
                    f"the transaction was not committed: an earlier transaction on {topic_partition} was still open "
                    f"after {self._settings.no_progress_ms} ms",
                    hint="`exactlog txn list` shows the open transaction; retry when it has ended",
                )
        await producer.begin()
        try:
            validated = await self._write_and_validate(producer, numbered)
            for group, offsets in transaction.offsets.items():
                await producer.send_offsets(group, offsets)
        except _ConflictFoundError as found:
            await self._abort(name)
            raise await self._appender.conflict(found.key, found.draft, found.before) from None
        except BaseException:
            await self._abort(name)
            raise
        await self._end(name, is_committed=True)
        self._on_committed(validated)

    def _on_committed(self, validated: Sequence[_Validated]) -> None:
        for one in validated:
            self._appender.states.put(one.key, one.known)
            for pending, appended in zip(one.pending, one.results, strict=True):
                pending.appended = appended

    async def _producer(self, name: str) -> TransactionalProducer:
        producer = self._producers.get(name)
        if producer is None:
            producer = self._client.transactional_producer(name, timeout_ms=self._settings.transaction_timeout_ms)
            await producer.init()  # also ends a transaction that the previous producer left open
            if name in self._finishing:
                await stop_task(self._finishing.pop(name))
            self._producers[name] = producer
        return producer

    async def _recover(self, name: str) -> bool:
        """Handle a fenced producer. Return True if its id expired or timed out, and False if another one has the id."""
        producer = self._producers.pop(name, None)
        if name == self._own_id:  # no other process knows this id
            return True
        if producer is None or not await producer.recover():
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
        """Commit or abort, and repeat the request while its outcome is unknown.

        A producer that fails is handed to `_finish`, except a fenced one, which `_recover` needs.
        """
        producer = self._producers[name]
        for attempt in range(_END_ATTEMPTS_MAX):
            try:
                await (producer.commit() if is_committed else producer.abort())
            except ProducerFencedError:
                raise
            except BaseException as error:
                if isinstance(error, OutcomeUnknownError) and not error.is_final and attempt < _END_ATTEMPTS_MAX - 1:
                    continue
                del self._producers[name]
                # A commit that is reported as failed must never succeed later. An unknown or cancelled one may.
                may_commit = is_committed and isinstance(error, OutcomeUnknownError | asyncio.CancelledError)
                self._finishing[name] = asyncio.create_task(self._finish(producer, is_committed=may_commit))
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

    def _numbered(self, key: JournalKey, pending: Sequence[PendingAppend], known: StateAtOffset) -> _Numbered:
        """Number the appends consecutively after the journal's last event. Raises `Conflict`."""
        state, appends = known.state, []
        for one in pending:
            append = self._appender.numbered(key, one.draft, state)
            appends.append(append)
            last = max(append.range.last, next_free_seq_nr(state) - 1)
            state = JournalState(last)  # no record id: the previous append may start the incarnation
        return _Numbered(key, known, tuple(pending), tuple(appends))

    async def _write_and_validate(
        self, producer: TransactionalProducer, numbered: Sequence[_Numbered]
    ) -> list[_Validated]:
        """Write and validate one partition at a time, in sorted order."""
        validated: list[_Validated] = []
        for topic_partition in sorted({one.known.topic_partition for one in numbered}):
            in_partition = [one for one in numbered if one.known.topic_partition == topic_partition]
            now_ms = self._clock.now_ms()
            actions = [(one.key, append) for one in in_partition for append in one.appends]
            records = [encode_action(key, append, timestamp_ms=now_ms) for key, append in actions]
            produced = await producer.produce(topic_partition.topic, records, partition=topic_partition.partition)
            offsets = [one.offset for one in produced if one.offset is not None]
            first = offsets[0] if offsets else 0
            if offsets != list(range(first, first + len(records))):
                # Other writers' records are interleaved with ours, and their outcome cannot be known yet.
                raise _OvertakenError
            wait_ms = min(_QUEUED_MS_MAX, self._settings.no_progress_ms)
            if not await self._becomes_stable(topic_partition, first, wait_ms=wait_ms):
                raise _OvertakenError  # the next attempt waits before it writes
            for one in in_partition:
                of_key, offsets = offsets[: len(one.appends)], offsets[len(one.appends) :]
                validated.append(await self._validate(one, of_key, first=first, now_ms=now_ms))
        return validated

    async def _becomes_stable(self, topic_partition: TopicPartition, offset: int, *, wait_ms: int) -> bool:
        """Wait until every transaction that started before this offset has ended. Return False on a timeout."""
        deadline = asyncio.get_running_loop().time() + wait_ms / 1000
        while True:
            listed = await self._client.list_offsets({topic_partition: LATEST}, isolation=IsolationLevel.READ_COMMITTED)
            if (listed[topic_partition].offset or 0) >= offset:
                return True
            if asyncio.get_running_loop().time() > deadline:
                return False
            await asyncio.sleep(_STABLE_PAUSE_S)

    async def _validate(self, one: _Numbered, offsets: Sequence[Offset], *, first: int, now_ms: int) -> _Validated:
        before = await self._views.state_at(one.key, one.known, end=first)
        if before != one.known.state and any(pending.draft.has_ids for pending in one.pending):
            raise _OvertakenError  # the other writer may have used the same ids, which the next attempt checks
        return _outcomes(one, before, offsets, now_ms)


def _outcomes(one: _Numbered, before: JournalState | None, offsets: Sequence[int], now_ms: int) -> _Validated:
    """Evaluate a journal's appends against its state just before them. Raise unless all of them take effect."""
    topic_partition = one.known.topic_partition
    records = [
        ActionRecord(one.key, LogPosition(topic_partition.partition, Offset(offset)), now_ms, append)
        for offset, append in zip(offsets, one.appends, strict=True)
    ]
    results, after = append_outcomes(records, before)
    appended: list[Appended] = []
    for pending, append, result in zip(one.pending, one.appends, results, strict=True):
        match result:
            case Appended():
                appended.append(result)
            case ExpectationFailed() if append.expect != pending.draft.expect and pending.draft.expect.holds(before):
                raise _OvertakenError
            case ExpectationFailed():
                raise _ConflictFoundError(one.key, pending.draft, before)
            case Overtaken(actual=actual):
                raise ForkedJournalError(
                    f"the transaction was not committed: journal {one.key} was already at event {actual}, so an "
                    f"append cannot start at {append.range.first}",
                    hint="omit seq_nr to number the events automatically, or pass an expectation",
                )
    return _Validated(
        one.key, StateAtOffset(topic_partition, offsets[-1], after), one.pending, tuple(appended), records
    )


def _is_current(known: StateAtOffset, own: range | None) -> bool:
    return own is not None and own.start - 1 <= known.offset < own.stop


def _by_key(appends: Sequence[PendingAppend]) -> dict[JournalKey, list[PendingAppend]]:
    by_key: dict[JournalKey, list[PendingAppend]] = {}
    for pending in appends:
        by_key.setdefault(pending.key, []).append(pending)
    return by_key
