"""Decides what a processor or a projection does about an error of its handler.

A wrong choice is costly. If a bad input passes for an outage, it is repeated without end. If an outage passes for a bad
input, every input is given up in turn. The first row of `_CASES` that fits an error decides. Its columns differ:

- A processor with retry steps has chosen to let later records pass a failed one, so only `wait_on` holds its partition.
- A processor's handler may write on its own, and a repetition would double a write whose outcome is unknown.
- Some retryable errors last, such as that of a missing topic which a record names. A processor has a dead-letter topic
  for those.
"""

from collections.abc import Callable, Iterator
from enum import Enum, IntEnum, auto
from typing import Final

from exactlog.client.denials import is_denial
from exactlog.client.ports import AuthenticationError
from exactlog.client.transactions import TransactionFailedError
from exactlog.core.journal.errors import Retriable
from exactlog.core.model.errors import ExactlogError, OutcomeUnknownError, UnavailableError


class Reaction(Enum):
    FAIL = auto()
    """The input has failed, and uses one of its attempts."""
    WAIT = auto()
    """The worker repeats the call until the outage ends."""
    STOP = auto()
    """The run ends, because every input would fail."""


class WorkerKind(IntEnum):
    """The columns of `_CASES`."""

    PROCESSOR = 0
    PROCESSOR_WITH_RETRY_STEPS = 1
    PROJECTION = 2


def _members(error: BaseException) -> Iterator[BaseException]:
    """Yield an error, and each error that it holds as a group."""
    yield error
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _members(each)


def _is_outage_without_effect(error: BaseException) -> bool:
    members = list(_members(error))
    has_outage = any(isinstance(each, Retriable | UnavailableError) and each.retryable for each in members)
    return has_outage and not any(isinstance(each, OutcomeUnknownError) for each in members)


def _may_be_outage(error: BaseException) -> bool:
    if isinstance(error, OutcomeUnknownError | TransactionFailedError | AuthenticationError):
        return True
    return isinstance(error, ExactlogError) and error.retryable


_CASES: Final[tuple[tuple[Callable[[BaseException], bool], tuple[Reaction, Reaction, Reaction]], ...]] = (
    (_is_outage_without_effect, (Reaction.WAIT, Reaction.FAIL, Reaction.WAIT)),
    (_may_be_outage, (Reaction.FAIL, Reaction.FAIL, Reaction.WAIT)),
    (is_denial, (Reaction.FAIL, Reaction.FAIL, Reaction.STOP)),
)


def reaction_to(error: BaseException, worker: WorkerKind, wait_on: tuple[type[BaseException], ...] = ()) -> Reaction:
    """Return a worker's reaction to an error. Every worker waits on the types in `wait_on`, also within a group."""
    if any(isinstance(each, wait_on) for each in _members(error)):
        return Reaction.WAIT
    return next((reactions[worker] for fits, reactions in _CASES if fits(error)), Reaction.FAIL)


def interrupts_projection(error: BaseException) -> bool:
    """Return whether a handler's error is passed on as it is, like one that the projection's own request has met."""
    return isinstance(error, ExactlogError) and reaction_to(error, WorkerKind.PROJECTION) is not Reaction.FAIL
