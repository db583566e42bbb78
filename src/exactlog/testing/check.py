"""Checks a recorded history of client operations against Kafka's guarantees.

    report = check.history("history.jsonl")
    assert report.is_clean, report

Each check takes the indexed history (`Facts`) and yields findings. The checks accept what Kafka allows. A commit with
an unknown outcome may commit or abort, but must be atomic. A fenced producer is rejected. A read_uncommitted consumer
sees aborted records. A transaction may be empty or span a restart.

The checks assume that topics are not compacted and that the broker is configured to keep every acknowledged write.
"""

from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

from exactlog.testing.checker import offsets as check_offsets
from exactlog.testing.checker import reads as check_reads
from exactlog.testing.checker import records as check_records
from exactlog.testing.checker import transactions as check_transactions
from exactlog.testing.checker.facts import Facts, gather
from exactlog.testing.checker.findings import Finding, Kind, Report
from exactlog.testing.history import History, load
from exactlog.testing.history_format import HistoryError

__all__ = ["CHECKS", "Finding", "HistoryError", "Kind", "Report", "events", "history"]

CHECKS: Final[tuple[Callable[[Facts], Iterator[Finding]], ...]] = (
    check_reads.aborted_reads,
    check_records.lost_writes,
    check_transactions.torn_transactions,
    check_records.duplicates,
    check_records.phantom_records,
    check_records.refused_writes,
    check_records.wrong_offsets,
    check_records.reordered_records,
    check_records.replay_differences,
    check_records.offsets_of_batches,
    check_transactions.contradicting_ends,
    check_transactions.fenced_producers,
    check_transactions.missing_markers,
    check_transactions.extra_markers,
    check_transactions.wrong_markers,
    check_transactions.epochs_and_sequences,
    check_reads.unstable_reads,
    check_reads.skipped_records,
    check_reads.nonmonotonic_reads,
    check_reads.values_read,
    check_reads.offsets_going_back,
    check_reads.stable_offsets,
    check_reads.aborted_lists,
    check_reads.aborted_list_order,
    check_offsets.group_offsets,
    check_offsets.copies,
)
"""All checks, with the easiest findings to understand first."""


def history(path: str | Path, *, allow: Collection[Kind] = ()) -> Report:
    """Check the history in a file.

    Args:
        allow: kinds of findings to ignore. Apache Kafka needs `Kind.ABORTED_LIST_UNSORTED`.

    Raises:
        HistoryError: the file is malformed or inconsistent, for example because a value was sent twice or an outcome
            has no request.
        OSError: the file cannot be read.
    """
    return events(load(path), allow=allow)


def events(joined: History, *, allow: Collection[Kind] = ()) -> Report:
    """Check a history that is already in memory. Raises `HistoryError` if it is inconsistent."""
    facts = gather(joined)
    return Report(tuple(finding for check in CHECKS for finding in check(facts) if finding.kind not in allow))
