"""The interface between a coordinator's pure state machine and the shard runner."""

from collections.abc import Hashable, Iterable
from typing import Protocol

from exactlog.core.model.decisions import CoordinatorRecord, Decision, Waiter
from exactlog.core.model.ids import ProducerId


class Machine(Protocol):
    """The rules and state of one shard.

    The state exists twice. The *head* state includes every decided record, and decisions are based on it. The
    *committed* state includes only records that a round has committed. The runner replays each record onto the head
    state immediately, and onto the committed state after its round.

    A record with a producer id belongs to that producer's transaction, and is pending until the transaction's marker. A
    machine that never decides such records raises `InvariantError` if it gets one, or a marker.
    """

    def restore(self, key: bytes, value: bytes | None, *, producer_id: ProducerId | None = None) -> None:
        """Apply a record to both states while the shard is loading."""

    def restore_marker(self, producer_id: ProducerId, *, is_commit: bool) -> None:
        """Apply a transaction marker to both states while the shard is loading."""

    def replay(self, record: CoordinatorRecord, *, producer_id: ProducerId | None = None) -> None:
        """Apply a decided record to the head state."""

    def replay_committed(self, record: CoordinatorRecord, *, producer_id: ProducerId | None = None) -> None:
        """Apply a committed record to the committed state."""

    def replay_marker(self, producer_id: ProducerId, *, is_commit: bool) -> None:
        """Apply or discard the producer's pending records in the head state."""

    def replay_marker_committed(self, producer_id: ProducerId, *, is_commit: bool) -> None:
        """Apply or discard the producer's pending records in the committed state."""

    def loaded(self, *, now_ms: int) -> Decision:
        """Decide what to do now that the whole log is restored."""

    def time_out(self, key: Hashable, *, now_ms: int) -> Decision:
        """Handle an expired timer."""

    def reset(self, *, now_ms: int) -> Decision:
        """Discard uncommitted decisions by resetting the head state to the committed state."""

    def resign(self) -> Iterable[Waiter]:
        """Give up the shard, and return all waiters that have no response yet."""

    def live_records(self) -> Iterable[CoordinatorRecord]:
        """Yield the records that reproduce the head state, excluding pending transactional records.

        The state may change between two records. Each record must have its key's current value, and no key that was
        live throughout may be missing. Rewriting a live value must not change the effect of open transactions.
        """

    def pending_records(self, live: Iterable[CoordinatorRecord], /) -> Iterable[tuple[ProducerId, CoordinatorRecord]]:
        """Return the records of open transactions that must be repeated after these live records."""
