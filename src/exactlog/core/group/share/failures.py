"""The ways in which a share group's record can fail, and the group's policy for failures."""

from enum import IntEnum
from typing import NamedTuple

from msgspec import Struct

from exactlog.core.model.backoff import Backoff


class FailureCause(IntEnum):
    """Why a record will never be accepted. The numbers are stored."""

    REJECTED = 1
    EXHAUSTED = 2
    """It has reached the delivery limit."""
    EXPIRED = 3
    """The log no longer has it, so it gets no dead letter."""


class FailedRange(NamedTuple):
    """Adjacent offsets that failed in the same way."""

    offsets: range
    cause: FailureCause
    delivery_count: int = 0


class FailurePolicy(Struct, frozen=True, kw_only=True):
    """The group settings that apply when an attempt fails."""

    has_dead_letters: bool = False
    backoff_ms: int = 0
    backoff_ms_max: int = 0

    def delay_ms(self, delivery_count: int) -> int:
        """Return the delay after this many failed attempts. It doubles, and is never below the first delay."""
        backoff_ms = Backoff(first=self.backoff_ms, longest=max(self.backoff_ms, self.backoff_ms_max))
        return int(backoff_ms.pause_after(delivery_count))
