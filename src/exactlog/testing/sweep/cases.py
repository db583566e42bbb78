"""The cases of a sweep. pytest imports this module while it collects tests, so it must not import the broker."""

from collections.abc import Collection, Iterable
from itertools import product
from typing import Final, NamedTuple

ERROR_BY_REQUEST: Final = {
    "AddPartitionsToTxn": "NOT_COORDINATOR",
    "Produce": "INVALID_RECORD",
    "AddOffsetsToTxn": "NOT_COORDINATOR",
    "TxnOffsetCommit": "ILLEGAL_GENERATION",
    "EndTxn": "NOT_COORDINATOR",
    "OffsetCommit": "REBALANCE_IN_PROGRESS",
}
FAULTS: Final = ("lost_response", "error", "kill_before", "kill_after", "freeze")


class Case(NamedTuple):
    """A fault that strikes the `occurrence`-th request of one kind."""

    fault: str
    request: str
    occurrence: int


def case_id(case: Case | None) -> str:
    return "no_fault" if case is None else f"{case.fault}-{case.request}-{case.occurrence}"


def select_cases(
    *,
    faults: Iterable[str] = FAULTS,
    requests: Iterable[str] = tuple(ERROR_BY_REQUEST),
    occurrences: Iterable[int] | int = 1,
) -> list[Case | None]:
    """Return the cases for the arguments of the marker. The first, None, has no fault. Raises `ValueError`."""
    numbers = [occurrences] if isinstance(occurrences, int) else list(occurrences)
    if any(number < 1 for number in numbers):
        raise ValueError(f"occurrences count from 1, so {numbers} is invalid")
    combinations = product(_known(requests, ERROR_BY_REQUEST), numbers, _known(faults, FAULTS))
    return [None, *(Case(fault, request, number) for request, number, fault in combinations)]


def _known(names: Iterable[str], choices: Collection[str]) -> list[str]:
    listed = [names] if isinstance(names, str) else list(names)
    for name in listed:
        if name not in choices:
            raise ValueError(f"{name!r} is not one of {', '.join(choices)}")
    return listed
