"""The interface through which the contract tests access a store, and their shared fixtures."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol
from uuid import uuid4

import pytest

from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.rows import Step
from exactlog.journal.store_ports import JournalStore

SEGMENT_SIZES = (2, 3, 10_000, 2**31 - 1)
"""The minimum, a small odd size, kafka-journal's default, and the maximum."""


class OpenedStore(Protocol):
    """An open store with raw access to its rows, so that tests can simulate crashes and other writers."""

    @property
    def store(self) -> JournalStore:
        """The store."""

    async def carry_out(self, key: JournalKey, steps: Sequence[Step]) -> None:
        """Execute arbitrary steps, without planning them."""

    async def stored_events(self, key: JournalKey) -> Sequence[tuple[int, int]]:
        """Return (sequence number, segment) for every row of a journal, of any incarnation, in ascending order."""


class StoreOpener(Protocol):
    """Opens a store that gives new journals this segment size. The store may already hold other topics."""

    def __call__(self, segment_size: int) -> AbstractAsyncContextManager[OpenedStore]:
        """Return a context manager that opens and closes the store."""


class Opened:
    """The fixtures that all cases share."""

    @pytest.fixture
    def open_store(self) -> StoreOpener:
        """Return the `StoreOpener` of the store under test. Subclasses must override this."""
        raise NotImplementedError

    @pytest.fixture(params=SEGMENT_SIZES)
    def segment_size(self, request: pytest.FixtureRequest) -> int:
        """Return the segment size for new journals."""
        return int(request.param)

    @pytest.fixture
    async def opened(self, open_store: StoreOpener, segment_size: int) -> AsyncIterator[OpenedStore]:
        """Open the store under test."""
        async with open_store(segment_size) as opened:
            yield opened

    @pytest.fixture
    def topic(self) -> str:
        """Return a topic name that no other test uses."""
        return f"cases-{uuid4()}"

    @pytest.fixture
    def key(self, topic: str) -> JournalKey:
        """Return a journal key that no other test uses."""
        return JournalKey(topic, "entity-1")
