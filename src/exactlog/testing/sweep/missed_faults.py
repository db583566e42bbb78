"""Fails a sweep in which no fault struck.

With xdist, the cases of one sweep run in several processes. So each skipped case notes its sweep in its report, and the
process that gets all the reports counts them.
"""

from collections import Counter
from collections.abc import Generator
from typing import Any, Final

import pytest

from exactlog.testing.sweep.cases import Case, case_id

_ATTRIBUTE: Final = "exactlog_missed_fault"


def note_missed_fault(report: pytest.TestReport, case: Case, *, fault_count: int, reason: str) -> None:
    """Mark the report of a skipped case. Each combination of a test's other parameters is a sweep of its own."""
    before, _, after = report.nodeid.rpartition(case_id(case))
    setattr(report, _ATTRIBUTE, (before + after, fault_count, reason))


class MissedFaults:
    """A pytest plugin that turns a sweep's last case into a failure if all of its faults were skipped."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()

    @pytest.hookimpl(hookwrapper=True)  # a wrapper precedes the plugins that count and print the report
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> Generator[None, Any]:
        if missed := getattr(report, _ATTRIBUTE, None):
            sweep, fault_count, reason = missed
            self._counts[sweep] += 1
            if self._counts[sweep] == fault_count:
                report.outcome = "failed"
                report.longrepr = (
                    f"No fault struck in any case of this sweep, so it has tested nothing. In this case, {reason}.\n"
                    "Call exactlog_sweep.run(), and choose requests and occurrences that the worker sends."
                )
        yield
