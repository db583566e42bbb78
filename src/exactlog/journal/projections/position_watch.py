"""Lets requests wait until a projection has applied their writes."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.errors import NotYetReplicated, ProjectionFailed, Retriable
from exactlog.core.journal.keys import LogPosition
from exactlog.core.journal.projection_format import HEADER_KEY, decode_set_aside, progress_of
from exactlog.journal.projections.definition import Definition
from exactlog.journal.projections.target import Target, checked_header

_POLL_S: Final = 0.02


class PositionWatch:
    """Polls the stored positions while a caller waits. All callers share one connection and each poll."""

    def __init__(self, definition: Definition, new_target: Callable[[], Target]) -> None:
        self._name = definition.name
        self._topic = definition.topic
        self._new_target = new_target
        self._target: Target | None = None
        self._callers = 0
        self._lock = asyncio.Lock()
        self._entries: dict[str, str] = {}
        self._outage: Retriable | None = None
        self._next_poll_at = 0.0
        self._polls = 0  # the number that have started
        self._entries_poll = 0  # the one that returned the entries

    async def wait_for(self, written: Appended | LogPosition, timeout_s: float) -> None:
        """See `Projection.wait_for`."""
        target = self._target = self._target or self._new_target()
        self._callers += 1
        earlier_polls = self._polls  # they may show the positions from before a rebuild
        try:
            async with asyncio.timeout(timeout_s):
                await self._poll(target)
                while self._entries_poll <= earlier_polls or not self._is_applied(written):
                    await asyncio.sleep(_POLL_S)
                    await self._poll(target)
        except TimeoutError:
            raise NotYetReplicated(
                f"projection {self._name} has not applied offset {written.offset} of partition {written.partition} "
                f"within {timeout_s:g} s",
                hint="the write is stored, so do not repeat it; check that a worker runs, and its status()",
            ) from self._outage
        finally:
            self._callers -= 1
            if not self._callers:
                self._target = None
                self._entries = {}
                self._next_poll_at = 0.0
                await target.aclose()

    async def _poll(self, target: Target) -> None:
        async with self._lock:
            if time.monotonic() < self._next_poll_at:
                return
            self._polls += 1
            try:
                self._entries = await target.entries()
                self._entries_poll = self._polls
                self._outage = None
            except Retriable as error:
                self._outage = error
            self._next_poll_at = time.monotonic() + _POLL_S

    def _is_applied(self, written: Appended | LogPosition) -> bool:
        if HEADER_KEY not in self._entries:
            return False
        checked_header(self._entries[HEADER_KEY], name=self._name, topic=self._topic)
        progress = progress_of(self._entries, written.partition)
        if progress is None or progress.position.offset <= written.offset:
            return False
        for failed in decode_set_aside(self._entries):
            if (failed.partition, failed.offset) == (written.partition, written.offset):
                raise ProjectionFailed(
                    f"projection {self._name} has set aside event {failed.seq_nr} of journal {failed.key_id!r}",
                    hint="the write is stored; fix the handler and call retry_set_aside()",
                    event=failed,
                )
        return True
