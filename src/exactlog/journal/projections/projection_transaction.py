"""The transaction that the handler of a projection without a database writes to."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, TypeVar, Unpack
from uuid import UUID

from exactlog.client.blocking_loop import BlockingWrapper
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.events import NO_HEADERS
from exactlog.core.journal.expectation import ANY, Expectation
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.validation import check_function, check_headers, check_text, check_topic
from exactlog.core.model.flags import check_flags
from exactlog.core.record.batch_builder import NewRecord
from exactlog.journal.append.appender import AppendOptions
from exactlog.journal.commit.transactor import PendingAppend
from exactlog.journal.journal import Journal
from exactlog.journal.parts import Fold, Parts
from exactlog.journal.transaction import JournalTransaction
from exactlog.journal.update import UpdateOptions, decide_here

State = TypeVar("State")
Result = TypeVar("Result")


class ProjectionTransaction(JournalTransaction):
    """Records and appends that commit together with a projection's position.

    In an async handler, `update` and `for_writing` need `await` and `async with`. In a plain handler, they block.
    After a conflict, the projection calls the handler again.
    """

    def __init__(self, parts: Parts | None = None) -> None:
        super().__init__(parts)
        self._loop = _running_loop()

    def append(
        self,
        journal: Journal | BlockingWrapper[Journal],
        events: Iterable[object],
        expect: Expectation | int = ANY,
        *,
        idempotency_key: str | UUID | None = None,
        **options: Unpack[AppendOptions],
    ) -> PendingAppend:
        """See `JournalTransaction.append`. The journal may be a blocking one."""
        return super().append(_unwrapped(journal), events, expect, idempotency_key=idempotency_key, **options)

    def for_writing(
        self,
        journal: Journal | BlockingWrapper[Journal],
        initial: Callable[[], State],
        evolve: Callable[[State, object], State],
        *,
        allow_deleted: bool = False,
        revision: int | None = None,
    ) -> Any:  # noqa: ANN401  it depends on the kind of handler
        """See `JournalTransaction.for_writing`. The state includes the appends of the batch's earlier events."""
        check_flags(allow_deleted=allow_deleted)
        journal = _unwrapped(journal)
        if _running_loop() is not None:
            return super().for_writing(journal, initial, evolve, allow_deleted=allow_deleted, revision=revision)
        return self._wait(self.begin_writing(journal, Fold(initial, evolve, allow_deleted, revision)))

    def update(
        self,
        journal: Journal | BlockingWrapper[Journal],
        initial: Callable[[], State],
        evolve: Callable[[State, object], State],
        decide: Callable[[State], Any],
        **options: Unpack[UpdateOptions],
    ) -> Any:  # noqa: ANN401  it depends on the kind of handler
        """See `JournalTransaction.update`. The state includes the appends of the batch's earlier events."""
        journal = _unwrapped(journal)
        if _running_loop() is not None:
            return super().update(journal, initial, evolve, decide, **options)
        check_function(decide, what="decide", hint="pass a plain function of a state, or make the handler async")
        entity, queue = self._wait(self.begin_update(journal, initial, evolve, decide, options))
        if queue is not None:
            queue(decide_here(decide, entity.state))
        return entity

    def produce(
        self,
        topic: str,
        value: bytes | str | None,
        *,
        key: bytes | str | None = None,
        headers: Mapping[str, str] = NO_HEADERS,
    ) -> None:
        """Queue a plain Kafka record. Its key selects the partition, and text is encoded as UTF-8.

        Raises:
            JournalInputError: an argument is invalid, or the handler has already returned.
        """
        self._check_open()
        encoded = tuple((name, text.encode()) for name, text in check_headers(headers).items())
        record = NewRecord(_bytes_of(value, what="value"), _bytes_of(key, what="key"), encoded)
        self.records.setdefault((check_topic(topic), None), []).append(record)

    def note_repeat(self, key: JournalKey, idempotency_key: str | None) -> None:
        """Allow other writes without keys, because the position shows that they are new. This is internal."""

    def before_commit(self, written: Sequence[PendingAppend]) -> None:
        """Allow a key to recur, because a batch has the writes of many events. This is internal to the library."""

    def _wait(self, work: Coroutine[Any, Any, Result]) -> Result:
        assert self._loop is not None, "a projection creates its transactions on the event loop"
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _unwrapped(journal: Journal | BlockingWrapper[Journal]) -> Journal:
    return journal.original if isinstance(journal, BlockingWrapper) else journal


def _bytes_of(value: object, *, what: str) -> bytes | None:
    if isinstance(value, str):
        return check_text(f"a record's {what}", value).encode()
    if isinstance(value, bytes | None):
        return value
    raise JournalInputError(
        f"a record's {what} must be bytes, a str or None, not {type(value).__name__}",
        hint="encode it first, for example with json.dumps",
    )
