"""Skip or fail a test whose external program is missing."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.peers.toolchain import PeerMissingError


def in_ci() -> bool:
    """Return whether this is continuous integration, where a missing peer must not skip tests."""
    return os.environ.get("CI") == "true"


@contextmanager
def skip_without_peer() -> Iterator[None]:
    """Turn `PeerMissingError` into a skip with the reason, or into a failure in continuous integration."""
    try:
        yield
    except PeerMissingError as missing:
        if in_ci():
            pytest.fail(f"CI=true and a peer is missing: {missing}", pytrace=False)
        pytest.skip(str(missing))


def fail_skip_in_ci(report: pytest.TestReport | pytest.CollectReport) -> None:
    """In continuous integration, turn the report of a skip into a failure that keeps the reason."""
    if in_ci() and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
        report.outcome, report.longrepr = "failed", f"CI=true allows no skip in a full run: {reason}"
