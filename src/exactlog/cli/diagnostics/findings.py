"""The results of `exactlog doctor`."""

from enum import Enum

from msgspec import Struct


class Verdict(Enum):
    """The outcome of a check."""

    OK = "ok"
    WARN = "warn"
    FAIL = "fail"


class Finding(Struct, frozen=True):
    """The result of one check.

    Attributes:
        check: the check's short name, which is stable across releases.
        verdict: the outcome.
        message: the observation.
        why: why it matters. Empty if the check passed.
        hint: what to do. Empty if the check passed.
    """

    check: str
    verdict: Verdict
    message: str
    why: str = ""
    hint: str = ""


def ok(check: str, message: str) -> Finding:
    """Report a check that passed."""
    return Finding(check, Verdict.OK, message)


def warn(check: str, message: str, *, why: str, hint: str) -> Finding:
    """Report a problem that does not prevent a broker from working."""
    return Finding(check, Verdict.WARN, message, why, hint)


def fail(check: str, message: str, *, why: str, hint: str) -> Finding:
    """Report a problem that would make a broker or a client fail."""
    return Finding(check, Verdict.FAIL, message, why, hint)
