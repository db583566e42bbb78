"""The options and steps of `Journal.update`. The caller runs `decide` between the steps, in its own thread."""

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Any, Final, Protocol, TypeAlias, Unpack

from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.conflict import Conflict
from exactlog.core.journal.errors import JournalInputError, Retriable
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.validation import check_integer, check_ordered_items
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.flags import check_flags
from exactlog.journal.append.appender import AppendOptions
from exactlog.journal.encoding.typed_events import TypedEvents
from exactlog.journal.entity import Entity, advance
from exactlog.journal.parts import Fold, Parts

_log = logging.getLogger(__name__)

_BACKOFF_S: Final = 0.005
_BACKOFF_DOUBLINGS_MAX: Final = 8

Decision: TypeAlias = Iterable[object] | None


class UpdateOptions(AppendOptions, total=False):
    """The keyword arguments of `Journal.update`."""

    snapshot_every: int | None
    allow_deleted: bool
    revision: int | None


class _Journal(Protocol):
    key: JournalKey

    async def load_entity(self, fold: Fold) -> tuple[Entity[Any], Expectation]: ...

    @property
    def append(self) -> Callable[..., Awaitable[Appended]]: ...

    async def snapshot(self, state: object, *, seq_nr: int | None) -> int: ...


class Update:
    """One call of `Journal.update`."""

    def __init__(
        self,
        journal: _Journal,
        parts: Parts,
        initial: Callable[[], Any],
        evolve: Callable[[Any, object], Any],
        *,
        snapshot_every: int | None = None,
        allow_deleted: bool = False,
        revision: int | None = None,
        **options: Unpack[AppendOptions],
    ) -> None:
        check_flags(allow_deleted=allow_deleted)
        if snapshot_every is not None:
            check_integer("snapshot_every", snapshot_every, lowest=1)
        self._journal = journal
        self._parts = parts
        self._fold = Fold(initial, evolve, allow_deleted, revision)
        self._snapshot_every = snapshot_every
        self._options = options
        self._conflicts = 0
        self._loaded: tuple[Entity[Any], Expectation] | None = None

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait for this process's earlier updates of the entity, with which this one could only conflict."""
        async with self._parts.update_locks.setdefault(self._journal.key, asyncio.Lock()):
            yield

    async def load(self) -> Any:  # noqa: ANN401  the application's state
        """Return the current state."""
        self._loaded = await self._journal.load_entity(self._fold)
        return self._loaded[0].state

    async def commit(self, events: Decision) -> Entity[Any] | None:
        """Append the events that were decided from the last load. Return None if the caller must load again."""
        assert self._loaded is not None, "the entity is loaded"
        entity, expect = self._loaded
        if events is not None:
            entity.append(*check_ordered_items(events, what="the result of decide"))
        encoded = entity.close()
        if not encoded:
            return entity
        advance(entity, encoded, self._fold, self._parts.codec)  # first, so that no event is stored on which it fails
        self._check_state_is_listed(type(entity.state))
        try:
            entity.appended = await self._journal.append(encoded, expect, **self._options)
        except Conflict as conflict:
            await self._back_off(conflict)
            return None
        if entity.appended.seq_nr == entity.seq_nr:
            await self._snapshot_if_due(entity.state, expect.seq_nr or 0, entity.appended.seq_nr)
        else:  # its event ids repeat an earlier append
            current, _ = await self._journal.load_entity(self._fold)
            entity.state = current.state
            entity.seq_nr = current.seq_nr
        return entity

    def _check_state_is_listed(self, kind: type) -> None:
        codec = self._parts.codec
        if self._snapshot_every and isinstance(codec, TypedEvents) and codec.is_unlisted(kind):
            raise JournalInputError(
                f"cannot update journal {self._journal.key} with snapshot_every: no load could decode its snapshots",
                hint=f"list the state's class in Journals.open(events=[{kind.__name__}, ...])",
            )

    async def _back_off(self, conflict: Conflict) -> None:
        self._conflicts += 1
        if self._conflicts >= self._parts.settings.append_attempts_max:
            raise Retriable(
                f"cannot update journal {self._journal.key}: other writers were first in {self._conflicts} attempts",
                hint="retry later, or route the writes of this entity through one process",
            ) from conflict
        longest_s = _BACKOFF_S * 2 ** min(self._conflicts, _BACKOFF_DOUBLINGS_MAX)
        await asyncio.sleep(random.uniform(0, longest_s))  # noqa: S311  jitter

    async def _snapshot_if_due(self, state: object, loaded_seq_nr: int, seq_nr: int) -> None:
        every = self._snapshot_every
        if every is None or seq_nr // every == loaded_seq_nr // every:
            return
        self._parts.remember_fold(self._journal.key, self._fold)
        try:
            await self._journal.snapshot(state, seq_nr=seq_nr)
        except ExactlogError as error:  # raising it would make the caller repeat a command that has succeeded
            _log.warning(
                "journal %s: event %d is written, but its snapshot failed: %s", self._journal.key, seq_nr, error
            )
