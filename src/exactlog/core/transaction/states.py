"""The states of a transactional id and their legal transitions.

The numbers and names are those of Kafka's `TransactionState`. The transitions are those of KIP-98, plus one from
KIP-890: in transaction version 2, an id without an open transaction can be aborted in order to bump its epoch.
"""

from collections.abc import Mapping
from enum import IntEnum
from functools import cached_property
from types import MappingProxyType
from typing import Final, Self

_OPEN: Final = 1
_PREPARED: Final = frozenset({2, 3})
_COMPLETE: Final = frozenset({4, 5})


class TransactionState(IntEnum):
    """The state of a transactional id. The number is the one stored in the log."""

    EMPTY = 0
    """There has been no transaction since the producer was initialised."""
    ONGOING = 1
    """A transaction is open."""
    PREPARE_COMMIT = 2
    """The outcome is commit, and the markers are being written."""
    PREPARE_ABORT = 3
    """The outcome is abort, and the markers are being written."""
    COMPLETE_COMMIT = 4
    """The last transaction was committed, and all of its markers are written."""
    COMPLETE_ABORT = 5
    """The last transaction was aborted, and all of its markers are written."""
    DEAD = 6
    """The id has expired. It is stored as a tombstone, so this state is never visible."""
    PREPARE_EPOCH_FENCE = 7
    """The epoch was bumped so that the coordinator can abort the open transaction. This state is never stored."""

    is_prepared: bool
    """Whether the outcome is decided but not all markers are written."""
    is_complete: bool
    """Whether the last transaction has ended."""
    is_open: bool
    """Whether the transaction is ongoing or prepared, so that its partitions still need markers."""

    def __new__(cls, number: int) -> Self:
        """Create a member. The flags are plain attributes because they are much faster to read than properties."""
        member = int.__new__(cls, number)
        member._value_ = number
        member.is_prepared = number in _PREPARED
        member.is_complete = number in _COMPLETE
        member.is_open = number == _OPEN or member.is_prepared
        return member

    @cached_property
    def kafka_name(self) -> str:
        """The name as Kafka spells it, such as `PrepareCommit`."""
        return "".join(word.capitalize() for word in self.name.split("_"))


# Every transaction uses these. Looking up a member through its class takes four times as long.
EMPTY: Final = TransactionState.EMPTY
ONGOING: Final = TransactionState.ONGOING
PREPARE_COMMIT: Final = TransactionState.PREPARE_COMMIT
PREPARE_ABORT: Final = TransactionState.PREPARE_ABORT
COMPLETE_COMMIT: Final = TransactionState.COMPLETE_COMMIT
COMPLETE_ABORT: Final = TransactionState.COMPLETE_ABORT
DEAD: Final = TransactionState.DEAD
PREPARE_EPOCH_FENCE: Final = TransactionState.PREPARE_EPOCH_FENCE

TRANSITIONS: Final[Mapping[TransactionState, frozenset[TransactionState]]] = MappingProxyType(
    {
        EMPTY: frozenset({EMPTY, ONGOING, PREPARE_ABORT, DEAD}),
        ONGOING: frozenset({ONGOING, PREPARE_COMMIT, PREPARE_ABORT, PREPARE_EPOCH_FENCE}),
        PREPARE_COMMIT: frozenset({COMPLETE_COMMIT}),
        PREPARE_ABORT: frozenset({COMPLETE_ABORT}),
        COMPLETE_COMMIT: frozenset({EMPTY, ONGOING, PREPARE_ABORT, DEAD}),
        COMPLETE_ABORT: frozenset({EMPTY, ONGOING, PREPARE_ABORT, DEAD}),
        PREPARE_EPOCH_FENCE: frozenset({PREPARE_ABORT}),
        DEAD: frozenset(),
    }
)
"""The states that may follow each state. docs/contributors/internals.md has the table."""
