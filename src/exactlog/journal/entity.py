"""`Entity`: the loaded state and the new events of a `for_writing` block."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import partial
from typing import Any

from exactlog.core.journal.append_outcome import Appended, in_topic
from exactlog.core.journal.commands import CommandId
from exactlog.core.journal.errors import JournalInputError, SnapshotMissing
from exactlog.core.journal.events import NO_HEADERS
from exactlog.core.journal.expectation import NO_STREAM, Expectation
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, SeqNr, SeqRange
from exactlog.core.journal.new_actions import NewEvent
from exactlog.journal.append.appender import AppendOptions
from exactlog.journal.append.event_ids import Original
from exactlog.journal.commit.transaction_key import Step
from exactlog.journal.encoding.typed_events import EventCodec
from exactlog.journal.entities.loading import replay
from exactlog.journal.event_record import readable_records
from exactlog.journal.parts import Fold, Parts
from exactlog.journal.read.delete_retry import retry_after_delete
from exactlog.journal.read.view import JournalView


class Entity[State]:
    """A loaded entity and the events to append to it.

    Attributes:
        state: the state when it was loaded. `append` does not update it.
        seq_nr: the last event in `state`, or None if the journal does not exist.
        appended: the result of the append. None until the events are committed, and if nothing was appended.
        metadata: set it to give the append metadata.
        headers: set it to give the append record headers.
        expire_after: set it to give the journal a time to live. Like any append, one without it clears the expiry.
    """

    def __init__(self, state: State, seq_nr: int | None, encode: Callable[[object], NewEvent] | None = None) -> None:
        self.state = state
        self.seq_nr = seq_nr
        self.appended: Appended | None = None
        self.metadata: object = None
        self.headers: Mapping[str, str] = NO_HEADERS
        self.expire_after: ExpireAfter | timedelta | str | int | None = None
        self._encode = encode
        self._events: list[object] = []
        self._encoded: list[NewEvent] = []
        self._is_closed = False

    def __repr__(self) -> str:
        return f"Entity(state={self.state!r}, seq_nr={self.seq_nr})"

    @property
    def events(self) -> tuple[object, ...]:
        """The events that will be appended."""
        return tuple(self._events)

    def append(self, *events: object) -> None:
        """Queue events, one for each argument. They are appended as they are now when the block ends without an error.

        Raises:
            JournalInputError: the block has ended, an argument is a collection of events, or an event would not be read
                back equal. No event of this call is queued.
        """
        if self._is_closed:
            raise JournalInputError(
                "cannot append to an entity after its for_writing block has ended",
                hint="move the call into the block, or load the entity again",
            )
        for event in events:
            if isinstance(event, list | tuple | set | frozenset | Iterator):
                raise JournalInputError(
                    f"an entity's append takes each event as an argument, not a {type(event).__name__} of them",
                    hint="write append(*events); for one event that is a list, write append(Envelope(event))",
                )
        if self._encode is not None:
            self._encoded += [self._encode(event) for event in events]
        self._events += events

    def append_options(self) -> AppendOptions:
        """Return the attributes that are options of the append. This is internal."""
        return AppendOptions(metadata=self.metadata, headers=self.headers, expire_after=self.expire_after)

    def close(self) -> list[NewEvent]:
        """Reject further appends, and return the encoded events. `for_writing` calls this when its block ends.

        This is internal.
        """
        self._is_closed = True
        return self._encoded


async def load_entity(
    key: JournalKey,
    parts: Parts,
    fold: Fold,
    encode: Callable[[object, object], NewEvent],
    command: CommandId | None = None,
    *,
    step: Step | None = None,
) -> tuple[Entity[Any], Expectation]:
    """Return the current entity, and the expectation that an append decided from it must carry.

    `encode` is called with the entity's state and an event. If the journal has the append of `command`, the entity is
    that command's result instead, and has `appended`. The command is looked up in the view that gives the expectation,
    so of two concurrent attempts one gets a conflict. The same holds for `step`, a step of a transaction with a key.

    Raises:
        SnapshotMissing: early events are deleted, and no usable snapshot covers them.
    """

    async def attempt() -> tuple[Entity[Any], Expectation]:
        view = await parts.appender.view_for_command(key)
        found = view.state
        parts.remember_fold(key, fold)
        if step is not None:
            await step.look_up(parts, view)
        if found is None:
            initial = fold.initial()
            return Entity(initial, None, partial(encode, initial)), NO_STREAM
        expect = Expectation(seq_nr=SeqNr(found.seq_nr), record_id=found.record_id)
        original = None if command is None else await parts.appender.find_command(key, command, view)
        if step is not None and step.is_replayed:
            return await _replayed(parts, fold, view, step, encode), expect
        if original is not None:
            return await _first_result(key, parts, fold, view, original), expect
        state = await state_at(key, parts, fold, view, SEQ_NR_MAX)
        return Entity(state, found.seq_nr, partial(encode, state)), expect

    return await retry_after_delete(key, attempt)


async def state_at(key: JournalKey, parts: Parts, fold: Fold, view: JournalView, seq_nr: int) -> object:
    """Return the state after an event of an existing journal."""
    state = None
    async for _, folded in replay(key, parts, fold, view, to_seq_nr=seq_nr):
        state = folded
    return state


async def _earlier_state(
    key: JournalKey, parts: Parts, fold: Fold, view: JournalView, seq_nr: int
) -> tuple[object, int]:
    """Return the state after an event, and that number. If deleted events prevent that, return the current ones."""
    assert view.state is not None
    try:
        return await state_at(key, parts, fold._replace(allow_deleted=False), view, seq_nr), seq_nr
    except SnapshotMissing:
        return await state_at(key, parts, fold, view, SEQ_NR_MAX), view.state.seq_nr


async def _replayed(
    parts: Parts, fold: Fold, view: JournalView, step: Step, encode: Callable[[object, object], NewEvent]
) -> Entity[Any]:
    """Return an update's first result, or else the entity as the step first loaded it, so that its checks pass."""
    if step.is_update and step.original is not None:
        return await _first_result(step.journal, parts, fold, view, step.original)
    state, seq_nr = await _earlier_state(step.journal, parts, fold, view, step.seq_nr_before)
    return Entity(state, seq_nr or None, partial(encode, state))


async def _first_result(
    key: JournalKey, parts: Parts, fold: Fold, view: JournalView, original: Original
) -> Entity[Any]:
    """Return the entity as a command left it."""
    entity = Entity(*await _earlier_state(key, parts, fold, view, original.last))
    numbers = SeqRange(SeqNr(original.first), SeqNr(original.last))
    rows = [row async for row in parts.reader.read_view(key, view, numbers)]
    entity._events = [record.event for record in readable_records(key, rows, parts.codec)]  # noqa: SLF001  it is built here
    entity.appended = in_topic(Appended(original.last, *original.position), key.topic)
    entity.close()
    return entity


def advance(entity: Entity[Any], events: Sequence[NewEvent], fold: Fold, codec: EventCodec) -> None:
    """Apply events that are not written yet to an entity, as a later load will."""
    for event in events:
        entity.state = fold.evolve(entity.state, codec.decode(event.payload))
        entity.seq_nr = event.seq_nr or (entity.seq_nr or 0) + 1
