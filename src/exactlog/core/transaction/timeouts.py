"""Measures the age of open transactions in elapsed time, so that setting the clock neither ends nor extends one."""

from collections.abc import Iterable

from exactlog.core.transaction.entry import TransactionEntry


class TransactionTimeouts:
    """Converts a transaction's stored start time to monotonic time at the first check that sees it."""

    def __init__(self) -> None:
        self._began_ms: dict[tuple[str, int], int] = {}
        self._checked_ms: int | None = None

    def check(self, ongoing: Iterable[TransactionEntry], *, now_ms: int, monotonic_ms: int) -> list[TransactionEntry]:
        """Return the transactions that have exceeded their timeout. Pass all ongoing ones."""
        began_ms: dict[tuple[str, int], int] = {}
        late = []
        for entry in ongoing:
            key = entry.transactional_id, entry.start_time_ms
            estimate_ms = monotonic_ms - max(0, now_ms - entry.start_time_ms)
            if self._checked_ms is not None:  # A transaction that the previous check did not see began after it.
                estimate_ms = max(estimate_ms, self._checked_ms)
            began_ms[key] = self._began_ms.get(key, estimate_ms)
            if began_ms[key] + entry.timeout_ms < monotonic_ms:
                late.append(entry)
        self._began_ms = began_ms
        self._checked_ms = monotonic_ms
        return late
