"""Wrappers around a response slot that drop, replace or delay the response for an injected fault."""

from collections.abc import Callable, Sequence
from typing import Final

from exactlog.broker.request_context import ResponseSlot
from exactlog.broker.services import BrokerServices
from exactlog.core.codec.wire_types import Buffer
from exactlog.network import RequestSource

CLOSED_BY_FAULT: Final = "ordered-fault"
"""The reason recorded when an injected fault closes a connection."""


class DroppedResponse:
    """Closes the connection instead of sending the response."""

    def __init__(self, connection: RequestSource) -> None:
        self._connection = connection

    def send(self, parts: Sequence[Buffer]) -> None:  # noqa: ARG002  they do not leave
        self.skip()

    def skip(self) -> None:
        self._connection.close(CLOSED_BY_FAULT)


class ReplacedResponse(DroppedResponse):
    """Sends a different response. If the request has none (acks=0), it closes the connection, as Kafka does."""

    def __init__(self, connection: RequestSource, send_other: Callable[[], None]) -> None:
        super().__init__(connection)
        self._send_other = send_other

    def send(self, parts: Sequence[Buffer]) -> None:  # noqa: ARG002  others leave
        self._send_other()


class DelayedResponse:
    """Holds the response until a deadline on the broker's clock, or until it is released."""

    def __init__(
        self,
        slot: ResponseSlot,
        broker: BrokerServices,
        *,
        delay_ms: int,
        on_released: Callable[[DelayedResponse], object],
    ) -> None:
        self._slot = slot
        self._broker = broker
        self._due_ms = broker.clock.monotonic_ms() + delay_ms
        self._on_released = on_released
        self._deliver: Callable[[], None] | None = None

    def send(self, parts: Sequence[Buffer]) -> None:
        """Send the response at the deadline."""
        self._deliver_when_due(lambda: self._slot.send(parts))

    def skip(self) -> None:
        """Complete the request without a response at the deadline."""
        self._deliver_when_due(self._slot.skip)

    def release(self) -> None:
        """End the delay early."""
        self._due_ms = 0
        if self._deliver is not None:
            self._deliver_when_due(self._deliver)

    def _deliver_when_due(self, deliver: Callable[[], None]) -> None:
        self._deliver = deliver
        left_ms = self._due_ms - self._broker.clock.monotonic_ms()
        if left_ms > 0:
            self._broker.timers.set(self, left_ms, self._fire)
        else:
            self._broker.timers.cancel(self)
            self._fire()

    def _fire(self) -> None:
        self._on_released(self)
        if self._deliver is not None:
            self._deliver()
