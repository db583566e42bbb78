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

from exactlog.testing.checker import offsets, reads, records, transactions
from exactlog.testing.checker.facts import Facts, gather
from exactlog.testing.checker.findings import Finding, Kind, Report
from exactlog.testing.history import History, load
from exactlog.testing.history_format import HistoryError

__all__ = ["CHECKS", "Finding", "HistoryError", "Kind", "Report", "events", "history"]

CHECKS: Final[tuple[Callable[[Facts], Iterator[Finding]], ...]] = (
    reads.aborted_reads,
    records.lost_writes,
    transactions.torn_transactions,
    records.duplicates,
    records.phantom_records,
    records.rejected_writes,
    records.wrong_offsets,
    records.reordered_records,
    records.replay_differences,
    records.offsets_of_batches,
    transactions.contradicting_ends,
    transactions.fenced_producers,
    transactions.missing_markers,
    transactions.extra_markers,
    transactions.wrong_markers,
    transactions.epochs_and_sequences,
    reads.unstable_reads,
    reads.skipped_records,
    reads.nonmonotonic_reads,
    reads.values_read,
    reads.offsets_going_back,
    reads.stable_offsets,
    reads.aborted_lists,
    reads.aborted_list_order,
    offsets.group_offsets,
    offsets.copies,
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
