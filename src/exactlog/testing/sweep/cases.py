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
SCENARIOS: Final = ("restart", "stall", "aborted_input", "after_handler")
"""The faults that have one case each, instead of one for each request."""


class CaseFailedError(Exception):
    """The workers did not consume the topics as they must."""


class Case(NamedTuple):
    """A fault that strikes the `occurrence`-th request of one kind. A scenario has no request."""

    fault: str
    request: str = ""
    occurrence: int = 1


def case_id(case: Case | None) -> str:
    if case is None:
        return "no_fault"
    return f"{case.fault}-{case.request}-{case.occurrence}" if case.request else case.fault


def select_cases(
    *,
    faults: Iterable[str] | None = None,
    requests: Iterable[str] | None = None,
    occurrences: Iterable[int] | int = 1,
) -> list[Case | None]:
    """Return the cases for the arguments of the marker. The first, None, has no fault. Raises `ValueError`."""
    numbers = [occurrences] if isinstance(occurrences, int) else list(occurrences)
    if any(number < 1 for number in numbers):
        raise ValueError(f"occurrences count from 1, so {numbers} is invalid")
    if faults is None:
        is_narrowed = requests is not None or 1 not in numbers
        faults = FAULTS if is_narrowed else FAULTS + SCENARIOS
    names = _known(faults, FAULTS + SCENARIOS)
    kinds = _known(ERROR_BY_REQUEST if requests is None else requests, ERROR_BY_REQUEST)
    return [
        None,
        *(Case(fault, request, number) for request, number, fault in product(kinds, numbers, names) if fault in FAULTS),
        *(Case(fault) for fault in names if fault in SCENARIOS),
    ]


def _known(names: Iterable[str], choices: Collection[str]) -> list[str]:
    listed = [names] if isinstance(names, str) else list(names)
    for name in listed:
        if name not in choices:
            raise ValueError(f"{name!r} is not one of {', '.join(choices)}")
    return listed
