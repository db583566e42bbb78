"""Commits a transaction that stays in one partition as a direct append: one batch, one request and one sync.

The writer validates the appends against the states that it knows, which may be out of date. With each journal it sends
the offset up to which it knows that journal, and the broker appends only if none has been written since. Writers of
different journals therefore never conflict. If the caller left the numbering of a journal open, the broker instead
moves its events behind those of the other writers. That is how concurrent `eventsourcing` saves get their notification
ids.

The invariant is that an outdated state never decides a result. The broker's check ensures that for a success. A failure
sends nothing, so the writer must check it itself: a caller may rightly expect event 8 while the cache still ends at 7.
The writer therefore loads the current states before it reports a conflict.

The broker remembers the journals' last offsets only for a recent range of the log, its *window*, and rejects a state
from before it. An offset also means nothing in a restored log. So each request carries the broker's *log token*, which
changes whenever the log may have been replaced. After a change, the writer checks the log and drops its cached states.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.direct_appends import DirectlyAppended, DirectWriter, Outdated
from exactlog.client.produced import ProducerIdentity
from exactlog.client.wire.record_distributor import batch_bytes_bound
from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.conflict import Conflict
from exactlog.core.journal.errors import ForkedJournalError, JournalInputError
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.renumbering import append_in
from exactlog.core.journal.state import JournalState
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.produce import NO_LOG_TOKEN, NO_NUMBER, DirectConditions, KeyCondition
from exactlog.journal.commit.pending_appends import (
    ConflictFoundError,
    Numbered,
    PendingAppend,
    Validated,
    check,
    number,
    validate,
)
from exactlog.journal.log.brokers import EmbeddedBrokers
from exactlog.journal.parts import Parts
from exactlog.journal.read.view import StateAtOffset

_ATTEMPTS_MAX: Final = 6
"""After this many, a transaction takes over, because it also succeeds among other kinds of writers."""
_FOREVER_S: Final = float("inf")

_Appends = Mapping[JournalKey, Sequence[PendingAppend]]


class _Window(Struct):
    """The broker's last report about a partition. See `Outdated`."""

    log_token: int = NO_LOG_TOKEN
    start: int = 0


class DirectCommitter:
    """Executes direct commits. The caller holds the locks of the transactional id and the journals."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._appender = parts.appender
        self._views = parts.views
        self._writers: dict[str, DirectWriter] = {}
        self._windows: dict[TopicPartition, _Window] = {}

    def is_used_in(self, topic_partition: TopicPartition) -> bool:
        """Return whether the partition's broker is known to accept direct appends."""
        return topic_partition in self._windows

    async def commit(self, appends: _Appends, name: str, producer: ProducerIdentity) -> list[Validated] | None:
        """Commit the appends. Return None, with nothing written, if they need a transaction. Raises as `Transactor`."""
        writer = self._writer(name)
        topic_partition = await self._partition_of(appends)
        if topic_partition is None:
            return None
        if topic_partition not in self._windows and not await writer.is_available(topic_partition):
            return None
        window = self._windows.setdefault(topic_partition, _Window())
        since = window.start  # every state must include the actions before this offset
        for _ in range(_ATTEMPTS_MAX):
            # Another commit can learn of a new token during the awaits below. With that token, the broker would accept
            # states that came from the old log.
            log_token = window.log_token
            now_ms = self._parts.clock.now_ms()
            numbered = await self._number(appends, topic_partition, since)
            records = [encode_action(one.key, each, timestamp_ms=now_ms) for one in numbered for each in one.appends]
            limit = self._parts.topics.batch_bytes_max(topic_partition.topic)
            if limit is not None and batch_bytes_bound(records) > limit:
                return None  # a transaction can use several batches, and its abort leaves no outcome unknown
            conditions = DirectConditions(
                producer_id=producer.producer_id,
                producer_epoch=producer.producer_epoch,
                log_token=log_token,
                keys=tuple(map(_condition, numbered)),
            )
            result = await writer.append(topic_partition, records, conditions)
            if result is None:
                return None
            if isinstance(result, DirectlyAppended):
                window.start = max(window.start, result.window_start)
                return self._on_appended(numbered, result, now_ms)
            await self._catch_up(topic_partition, next(iter(appends)), result)
            since = result.end_offset
        return None

    def _writer(self, name: str) -> DirectWriter:
        writer = self._writers.get(name)
        if writer is None:
            brokers = self._parts.brokers
            source = brokers.direct if isinstance(brokers, EmbeddedBrokers) else self._parts.client
            writer = self._writers[name] = source.direct_writer(name)
        return writer

    async def _partition_of(self, appends: _Appends) -> TopicPartition | None:
        """Return the one partition of the journals, or None if they are in several."""
        log = self._parts.log
        found = {log.known_partition_of(key) or await log.partition_of(key) for key in appends}
        return found.pop() if len(found) == 1 else None

    async def _number(self, appends: _Appends, topic_partition: TopicPartition, since: int) -> list[Numbered]:
        """Number and validate the appends. A rejection counts only if the states that caused it are up to date."""
        try:
            return await self._number_since(appends, topic_partition, since)
        except ConflictFoundError, Conflict, ForkedJournalError, JournalInputError:
            since = await self._parts.log.end(topic_partition)
        try:
            return await self._number_since(appends, topic_partition, since)
        except ConflictFoundError as found:
            raise await self._appender.conflict(found.key, found.draft, found.before) from None

    async def _number_since(self, appends: _Appends, topic_partition: TopicPartition, since: int) -> list[Numbered]:
        numbered = []
        for key, pending in appends.items():
            one = number(self._appender, key, pending, await self._state(key, pending, topic_partition, since))
            check(one)
            numbered.append(one)
        return numbered

    async def _state(
        self, key: JournalKey, pending: Sequence[PendingAppend], topic_partition: TopicPartition, since: int
    ) -> StateAtOffset:
        """Return a state that includes the actions before `since`, without a request if possible."""
        known = self._appender.states.get(key, seen_within_s=_FOREVER_S)
        if (
            known is not None
            and known.offset + 1 >= since
            and (_may_be_renumbered(pending, known.state) or not self._views.is_known_outdated(key, known))
        ):
            return known
        known = await self._views.recent(key, topic_partition)
        return known if known is not None and known.offset + 1 >= since else await self._appender.load(key)

    async def _catch_up(self, topic_partition: TopicPartition, key: JournalKey, outdated: Outdated) -> None:
        """Prepare the next attempt, after the broker has rejected one."""
        window = self._windows[topic_partition]
        if outdated.log_token != window.log_token:
            await self._parts.topics.verify(topic_partition.topic)
            await self._parts.log.partition_of(key)  # raises if partitions were added
            self._appender.states.forget(topic_partition)
        window.log_token, window.start = outdated.log_token, outdated.window_start
        if outdated.has_open_transaction:
            await self._parts.log.transactions.wait_until_stable(
                topic_partition, outdated.end_offset, wait_ms=self._parts.settings.no_progress_ms
            )

    def _on_appended(self, numbered: Sequence[Numbered], result: DirectlyAppended, now_ms: int) -> list[Validated]:
        """Compute the results. A journal's `shift` is the amount by which the broker has raised its events' numbers."""
        last_offset = result.offset + sum(len(one.appends) for one in numbered) - 1
        committed, offset = [], result.offset
        for index, one in enumerate(numbered):
            if result.stored:
                shift = append_in(result.stored[offset - result.offset]).range.first - one.appends[0].range.first
            else:
                shift = result.shifts[index]
            validated = validate(one, one.known.state, range(offset, offset + len(one.appends)), now_ms)
            offset += len(one.appends)
            state, results = validated.known.state, validated.results
            if shift:  # the head cache fetches these records, because they differ from the ones that were sent
                assert state is not None, "an append leaves a state"
                state = replace(state, seq_nr=state.seq_nr + shift)
                results = tuple(Appended(each.seq_nr + shift, each.partition, each.offset) for each in results)
            else:
                for record in validated.records:
                    self._parts.log.note_written(one.known.topic_partition, record)
            # The rest of the batch belongs to other journals, so this state also holds at the end of the batch.
            known = StateAtOffset(one.known.topic_partition, last_offset, state)
            committed.append(Validated(one.key, known, one.pending, results, () if shift else validated.records))
        return committed


def _may_be_renumbered(pending: Sequence[PendingAppend], state: JournalState | None) -> bool:
    """Return whether the appends continue an incarnation, and the caller accepts any numbers for them."""
    return (
        state is not None
        and not state.is_reset
        and all(each.draft.expect.is_any and not each.loads for each in pending)
        and all(event.seq_nr is None for each in pending for event in each.draft.events)
    )


def _condition(one: Numbered) -> KeyCondition:
    return KeyCondition(
        key=one.key.id.encode(),
        unchanged_since=one.known.offset + 1,
        first_number=one.appends[0].range.first if _may_be_renumbered(one.pending, one.known.state) else NO_NUMBER,
        last_number=one.appends[-1].range.last,
    )
