"""Reports what a missing permission hides, because a denial often looks like an ordinary result.

A listing omits the resources that the user may not describe, and a check of unreadable settings finds nothing wrong.
So code that decides from either one must request the resource directly, or warn that it could not.
"""

import logging
from enum import Enum
from time import monotonic
from typing import Final

from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError
from exactlog.core.security.needs import on_topic

RECHECK_S: Final = 60.0
_DENIALS: Final = frozenset(
    {
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    }
)

_warned: Final[set[tuple[str, str]]] = set()


class Visibility(Enum):
    """What a direct request shows of a topic. By name alone, a hidden topic cannot be told from a deleted one."""

    VISIBLE = "visible"
    DELETED = "deleted"
    HIDDEN = "hidden"
    HIDDEN_OR_DELETED = "hidden or deleted"

    @property
    def is_denied(self) -> bool:
        """Whether the user may not describe the topic."""
        return self in {Visibility.HIDDEN, Visibility.HIDDEN_OR_DELETED}

    def explain(self, topic: str, operation: Operation = Operation.READ) -> str:
        """Return the clause that names an unlisted topic, and the permission that its reader needs."""
        state = "was hidden a moment ago" if self is Visibility.VISIBLE else f"is {self.value}"
        return f"topic {topic} {state} (the user needs {on_topic(operation, topic)})"


class SkippedCheck:
    """Tells a long-running worker when to repeat a check that it could not run at its start."""

    def __init__(self) -> None:
        self._skipped_at: float | None = None

    def note(self, *, is_skipped: bool) -> None:
        self._skipped_at = monotonic() if is_skipped else None

    @property
    def is_due(self) -> bool:
        return self._skipped_at is not None and monotonic() - self._skipped_at >= RECHECK_S


def is_denial(error: BaseException) -> bool:
    """Return whether the broker has rejected a request for lack of a permission."""
    return isinstance(error, ExactlogError) and error.kafka_error in _DENIALS


def warn_of_hidden_settings(log: logging.Logger, topic: str, purpose: str) -> None:
    """Warn once in a process that a topic's settings are unreadable. `purpose` follows the word "cannot"."""
    if (topic, purpose) not in _warned:
        _warned.add((topic, purpose))
        log.warning("cannot %s: the user needs %s", purpose, on_topic(Operation.DESCRIBE_CONFIGS, topic))
