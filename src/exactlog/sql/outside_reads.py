"""Lets a handler that reads through another connection of its engine see the rows of all earlier calls.

The calls of a batch share a transaction, whose rows no other connection sees. Ten orders would each read a stock of
three, and all be sold. The invariant is that a call's writes commit only if no earlier call was uncommitted during
such a read.

So after a read, each call commits alone, until `LONE_CALLS` calls in a row have made none. A read that follows
uncommitted calls makes its own call *stale*. The worker undoes that call, commits the earlier ones, and repeats it.
One repeated call costs less than that many commits, so a read after `LONE_CALLS` calls without one is taken as
rare, and the calls after it share a commit again.

The stale read raises an error instead of running, because the handler might keep its result in a cache. But an error
that leaves an open `Session` rolls back the whole transaction, so that the batch is repeated. A run risks that only
once. Later, such a read runs, and its call is undone when it has returned.
"""

from typing import Final

LONE_CALLS: Final = 16
REPEAT_REASON: Final = "a call has read through another connection"


class StaleReadError(BaseException):
    """Interrupts a stale call. It is not a failure of the call's input.

    It is not an `Exception`, because a handler would take that for a failed read, and might cache its fallback.
    """

    def __init__(self) -> None:
        super().__init__("this read would miss uncommitted rows, so the handler is called again after their commit")


def is_interruption(error: BaseException) -> bool:
    """Return whether an error is a `StaleReadError`, or a group in which all other errors are ordinary exceptions."""
    if isinstance(error, BaseExceptionGroup):
        stale, others = error.split(StaleReadError)
        return stale is not None and isinstance(others, Exception | None)
    return isinstance(error, StaleReadError)


class OutsideReads:
    """The reads of one run.

    Attributes:
        is_call_stale: whether the last call must be undone, whatever it has raised or returned.
    """

    def __init__(self) -> None:
        self.is_call_stale = False
        self._has_uncommitted_calls = False
        self._has_read = False
        self._has_raised = False
        self._has_call_read = False
        self._lone_calls = 0
        self._calls_without_read = 0

    @property
    def needs_lone_commits(self) -> bool:
        return self._lone_calls > 0

    @property
    def needs_savepoint(self) -> bool:
        """Whether the next call may become stale, in a run that has already had its one repeated batch."""
        return self._has_read and self._has_uncommitted_calls

    def begin(self) -> None:
        """Call this before the first call of a transaction."""
        self.is_call_stale = self._has_uncommitted_calls = self._has_call_read = False

    def note_read(self, *, has_open_session: bool) -> None:
        """Raise `StaleReadError` at most once in a call, so that a handler's own loop of retries ends."""
        self._has_read = self._has_call_read = True
        self._lone_calls = LONE_CALLS + 1  # with the running one
        if self._has_uncommitted_calls and not self.is_call_stale:
            self.is_call_stale = True
            if not (has_open_session and self._has_raised):
                self._has_raised = True
                raise StaleReadError

    def end_call(self) -> None:
        """Call this when a handler has returned. Raises `StaleReadError`."""
        if self.is_call_stale:
            raise StaleReadError
        self._has_uncommitted_calls = True
        is_rare_read = self._has_call_read and self._calls_without_read >= LONE_CALLS
        self._lone_calls = 0 if is_rare_read else self._lone_calls - 1
        self._calls_without_read = 0 if self._has_call_read else self._calls_without_read + 1
        self._has_call_read = False
