"""Requests that wait until the previous transaction is decided and its markers are written.

They resume in arrival order. An EndTxn that arrives after a waiting request waits too.
"""

from collections.abc import Iterator

from msgspec import Struct

from exactlog.core.model.decisions import Waiter
from exactlog.core.model.limits import DEFERRED_REQUEST_MS_MAX, DEFERRED_REQUESTS_PER_TRANSACTION_MAX
from exactlog.core.transaction.draft import Draft
from exactlog.core.transaction.requests import AddPartitionsRequest, EndRequest
from exactlog.core.transaction.timer_keys import DeferralTimer


class DeferredRequest(Struct, frozen=True):
    request: AddPartitionsRequest | EndRequest
    waiter: Waiter


class DeferredRequests:
    """The waiting requests of all transactional ids. They are not persisted.

    Attributes:
        by_id: for each transactional id with waiting requests, those requests by arrival number.
    """

    def __init__(self) -> None:
        self.by_id: dict[str, dict[int, DeferredRequest]] = {}
        self._count = 0

    def defer(self, request: AddPartitionsRequest | EndRequest, waiter: Waiter, draft: Draft) -> bool:
        """Queue a request and start its timeout. Return False if the queue of its transactional id is full."""
        of_id = self.by_id.setdefault(request.transactional_id, {})
        if len(of_id) >= DEFERRED_REQUESTS_PER_TRANSACTION_MAX:
            return False
        self._count += 1
        of_id[self._count] = DeferredRequest(request, waiter)
        draft.set_timer(DeferralTimer(request.transactional_id, self._count), DEFERRED_REQUEST_MS_MAX)
        return True

    def pop(self, key: DeferralTimer) -> DeferredRequest | None:
        """Remove and return the request with this timer key, or None if it has already left the queue."""
        of_id = self.by_id.get(key.transactional_id, {})
        deferred = of_id.pop(key.number, None)
        if not of_id:
            self.by_id.pop(key.transactional_id, None)
        return deferred

    def pop_oldest(self, transactional_id: str, draft: Draft) -> DeferredRequest | None:
        """Remove and return the oldest request of a transactional id, or None if it has none."""
        number = next(iter(self.by_id.get(transactional_id, ())), None)
        if number is None:
            return None
        key = DeferralTimer(transactional_id, number)
        draft.cancel_timer(key)
        return self.pop(key)

    def pop_all(self, transactional_id: str, draft: Draft) -> list[DeferredRequest]:
        """Remove and return all requests of a transactional id, in order."""
        of_id = self.by_id.pop(transactional_id, {})
        for number in of_id:
            draft.cancel_timer(DeferralTimer(transactional_id, number))
        return list(of_id.values())

    def transactional_ids(self) -> list[str]:
        """Return the ids that have waiting requests."""
        return list(self.by_id)

    def __iter__(self) -> Iterator[DeferredRequest]:
        for of_id in self.by_id.values():
            yield from of_id.values()
