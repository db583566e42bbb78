"""Decides whether the error of a run names something that really happened, and that the job need not outlast."""

from tests.simulation.spark.daemon import SOURCE_FAILURE

_PLAIN = {"plain", "plain-stream", "edited-plain", "pattern-plain"}
_LOSSES = {"kill", "files", "blocks"}


def is_true_cause(error, plan, *, has_struck):
    if plan.overlap and _is_of_overlap(error, plan):
        return True
    if plan.fault == "outage":  # Its run has a short timeout, which a busy machine can also reach before the fault.
        return error.code in {"unavailable", "outcome-unknown"}
    if not has_struck or plan.fault == "restart":
        return False
    if plan.fault == "source-down":
        return SOURCE_FAILURE in str(error)
    return _is_of_changed_shuffle(error, plan)


def is_of_expiry(error):
    return error.code in {"offset-out-of-range", "records-lost"}


def is_of_busy_machine(error):
    """Return whether a stream's planner took over ten seconds to start. Spark has no setting for that limit."""
    return "did not connect to Spark" in str(error)


def _is_of_overlap(error, plan):
    if plan.table_format is not None:
        return error.code in {"export-conflict", "directory-locked"}
    return plan.job in {"plain", "load"} and error.code == "fenced"


def _is_of_changed_shuffle(error, plan):
    """The exactly-once functions must repeat their batch after this error of Spark's, but other jobs may fail."""
    has_changed = plan.fault in _LOSSES and plan.user_shuffle and plan.random_column
    return has_changed and plan.job in {*_PLAIN, "transform"} and error.code == "executor-lost"
