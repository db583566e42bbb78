"""Runs background tasks synchronously on the calling thread, for use without an event loop."""

import logging
from collections.abc import Callable

from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.fs.interrupts import raise_if_interrupt

_logger = logging.getLogger(__name__)


class InlineBackground:
    """A `Background` that is its own single lane.

    A task that fails with an I/O error is abandoned, because recovery can recreate its output. After a failed sync, the
    continuation does not run.
    """

    def __init__(self, *, on_sync_failed: Callable[[str], None]) -> None:
        self._on_sync_failed = on_sync_failed

    def lane(self) -> InlineBackground:
        return self

    def submit[T](self, work: Callable[[], T], then: Callable[[T | None], None]) -> None:
        """Run `work`, then call `then` with its result, or with None if it failed."""
        try:
            result = work()
        except SyncFailedError as error:
            self._on_sync_failed(str(error))
        except OSError as error:
            raise_if_interrupt(error)
            _logger.error("could not write a checkpoint or an index; recovery will rebuild it: %s", error)
            then(None)
        else:
            then(result)

    async def wait(self) -> None:
        """Return immediately, because no task outlives `submit`."""
