"""The number at which a relay's scans of PostgreSQL's table start.

A long transaction keeps every published row in the index, so scans from the lowest number would be quadratic. A plain
cursor would skip a row that commits late with a low number. So the start comes with exceptions: the transactions that
were open when it advanced, each with the start that held before. The invariant is:

    Each row below the start is deleted, or belongs to an exception and is not below that one's own start.

A scan evaluates the exceptions in its own snapshot, so it goes back as soon as it could see such a row. No open
transaction delays the start, whether it reads, writes or sends.
"""
# ruff: noqa: S608  only constants and numbers are formatted into the statements

from collections.abc import Callable
from typing import Any, Final

from exactlog.eos.outbox.outbox_format import ROWS

ADVANCE_MIN: Final = 1_000
"""Passing fewer numbers would not be worth the query."""


class ScanStart:
    """It is 0 until `advance` is called.

    Attributes:
        number: the start, without the exceptions.
    """

    def __init__(self, query: Callable[[str], list[Any]]) -> None:
        self._query = query
        self.reset()

    def reset(self) -> None:
        self.number = self._assigned = 0
        self._exceptions: dict[int, int] = {}

    def expression(self) -> str:
        cases = "".join(
            f", CASE WHEN txid_visible_in_snapshot({transaction}, txid_current_snapshot()) THEN {number} END"
            for transaction, number in self._exceptions.items()
        )
        return f"(SELECT least({self.number}{cases}))" if self.number else "0"

    def advance(self, assigned: int) -> None:
        """Move toward a number that the sequence has assigned.

        The caller must have committed a write since it saw that number. A snapshot lists only the open transactions
        that are older than a finished one, so that write makes it list all that can hold a lower number.
        """
        if assigned >= self.number + ADVANCE_MIN:
            self._assigned = assigned
            self._move()

    def forget_ended(self) -> None:
        """Drop the exceptions whose transactions have ended, because each makes every scan go back."""
        if self._exceptions:
            self._move()

    def _move(self) -> None:
        [(first, transactions)] = self._query(
            f"SELECT (SELECT number FROM {ROWS} WHERE number >= {self.expression()} ORDER BY number LIMIT 1), "
            "ARRAY(SELECT txid_snapshot_xip(txid_current_snapshot()))"
        )
        starts = {each: self._exceptions.get(each, self.number) for each in transactions}
        self.number = self._assigned + 1 if first is None else min(first, self._assigned + 1)
        self._exceptions = {each: start for each, start in starts.items() if start < self.number}
