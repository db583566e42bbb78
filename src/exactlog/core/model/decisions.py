"""The output of a coordinator's state machine: log records, responses and timer changes that are still to be applied.

A coordinator's `handle` functions read its state and return a `Decision`. The shard runner then appends the records,
replays them into the state and sets the timers. It sends the responses only after all records decided before them are
committed.
"""

from collections.abc import Hashable
from typing import Protocol, TypeAlias

from msgspec import Struct

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId

type Outcome = object
"""A state machine's result for one request. Only the request's waiter knows its class."""
Effect: TypeAlias = object
"""Work that a state machine leaves to its coordinator, such as writing markers."""


class Waiter(Protocol):
    """A request that awaits a response. The state machine only passes it through."""

    def respond(self, outcome: Outcome) -> None:
        """Deliver the outcome of the request. This is called once."""

    def fail(self, error_code: ErrorCode) -> None:
        """Fail the request. This is called instead of `respond` if the coordinator cannot commit its decision."""


class CoordinatorRecord(Protocol):
    """One record of a coordinator's log."""

    def encode_key(self) -> bytes:
        """Encode the key in Kafka's schema."""

    def encode_value(self) -> bytes | None:
        """Encode the value, or return None for a tombstone."""


class UnknownRecord(Struct, frozen=True):
    """A record of a type that exactlog does not know. It is preserved without being parsed."""

    key: bytes
    value: bytes | None

    def encode_key(self) -> bytes:
        return self.key

    def encode_value(self) -> bytes | None:
        return self.value


class PendingResponse(Struct, frozen=True):
    """A response and the request that awaits it."""

    waiter: Waiter
    outcome: Outcome


class SetTimer(Struct, frozen=True):
    """Schedules one call of `time_out(key)` after `delay_ms`, replacing any timer with the same key."""

    key: Hashable
    delay_ms: int


class CancelTimer(Struct, frozen=True):
    """Cancels the timer with this key."""

    key: Hashable


class ProducerIdentity(Struct, frozen=True, gc=False):
    """The producer id and epoch that the batches of a transaction carry."""

    producer_id: ProducerId
    producer_epoch: ProducerEpoch


class Decision(Struct, frozen=True):
    """A set of changes that is applied atomically.

    Attributes:
        records: the records to append to the coordinator's log, in order.
        responses: responses to send after all records decided so far are committed.
        timers: timers to set or cancel.
        producer: the producer whose transaction the records belong to. If None, they take effect immediately.
        immediate_responses: responses to deliver as soon as the decision is applied. Their receivers must wait for the
            commit themselves.
        effects: side effects to run after all records decided so far are committed. They are dropped if that fails.
    """

    records: tuple[CoordinatorRecord, ...] = ()
    responses: tuple[PendingResponse, ...] = ()
    timers: tuple[SetTimer | CancelTimer, ...] = ()
    producer: ProducerIdentity | None = None
    immediate_responses: tuple[PendingResponse, ...] = ()
    effects: tuple[Effect, ...] = ()


NOTHING = Decision()
