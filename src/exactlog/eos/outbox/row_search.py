"""Finds the rows that only the broker rejects, by *trials*.

A trial is a transaction that always aborts, so it needs no mark and no new producer. Its failed records are tried again
in smaller groups, because only a row that fails alone is certain to be at fault. That is the slow part, so the rows
that are likely to pass come first: other topics, small rows, and rows that the broker has not blamed.
"""

from collections import defaultdict
from collections.abc import Callable
from itertools import batched
from math import ceil
from time import monotonic
from typing import Final

from exactlog.eos.outbox.marked_log import TopicRejectedError
from exactlog.eos.outbox.tables import Row
from exactlog.eos.runtime.interruptions import OutputRejectedError

type Verdicts = dict[int, OutputRejectedError | None]
type Trial = Callable[[list[Row]], tuple[set[int], dict[int, OutputRejectedError]]]

RUN_S: Final = 2.0
_SUSPECT_GROUPS: Final = 32


class RowSearch:
    """A search that continues over several calls, so that it ends although each has a time limit.

    Attributes:
        verdicts: by the number of each settled row, its rejection, or None if the broker has accepted it.
    """

    def __init__(self) -> None:
        self.verdicts: Verdicts = {}
        self._known: set[int] = set()
        self._unblamed: list[list[int]] = []  # stacks of groups
        self._suspects: list[list[int]] = []

    @property
    def is_finished(self) -> bool:
        return not self._unblamed and not self._suspects

    def run(self, rows: list[Row], try_out: Trial) -> None:
        """Search these rows for about `RUN_S`, and forget all others. `try_out` is like `MarkedLog.try_out`."""
        by_number = {row[0]: row for row in rows}
        new: dict[str, list[int]] = defaultdict(list)
        for row in sorted((row for row in rows if row[0] not in self._known), key=lambda row: len(row[4] or b"")):
            new[row[2]].append(row[0])
        self._known = set(by_number)
        self.verdicts = {number: each for number, each in self.verdicts.items() if number in by_number}
        fresh, deadline = list(new.values()), monotonic() + RUN_S
        has_settled = False
        try:
            while (stack := fresh or self._unblamed or self._suspects) and (not has_settled or monotonic() < deadline):
                group = [by_number[each] for each in stack[-1] if each in by_number and each not in self.verdicts]
                accepted, rejected = try_out(group) if group else (set(), {})
                stack.pop()  # an error has left it there for the next call
                has_settled |= self._note(group, accepted, rejected, rows)
        finally:
            self._unblamed += fresh

    def _note(
        self, group: list[Row], accepted: set[int], rejected: dict[int, OutputRejectedError], rows: list[Row]
    ) -> bool:
        """Note a trial's result, and return whether it has settled a row."""
        numbers = [row[0] for row in group]
        if len(group) == 1 and rejected:
            is_of_topic = isinstance(rejected[0], TopicRejectedError)
            numbers = [row[0] for row in rows if row[2] == group[0][2]] if is_of_topic else numbers
            self.verdicts |= dict.fromkeys(numbers, rejected[0])
            return True
        self.verdicts |= {numbers[index]: None for index in accepted}
        others = [each for index, each in enumerate(numbers) if index not in accepted and index not in rejected]
        self._unblamed += _split(others, 2)
        self._suspects += _split([numbers[index] for index in sorted(rejected)], _SUSPECT_GROUPS)
        return bool(accepted)


def _split(numbers: list[int], count: int) -> list[list[int]]:
    """Return up to `count` groups for a stack, so the first numbers come last."""
    return [list(each) for each in batched(numbers, ceil(len(numbers) / count) or 1, strict=False)][::-1]
