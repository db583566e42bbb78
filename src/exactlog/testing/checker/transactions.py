"""Checks of transaction atomicity, markers, fencing, epochs and sequence numbers."""

from collections.abc import Iterator

from exactlog.testing.checker.facts import Facts, Transaction, Verdict, is_newer
from exactlog.testing.checker.findings import Finding, Kind
from exactlog.testing.checker.logs import LogView, LoneMarker, State, TransactionRange
from exactlog.testing.history import NEVER, Operation
from exactlog.testing.history_format import NOT_SAID, Batch, End

_SEQUENCES = 2**31  # sequence numbers wrap around to 0


def torn_transactions(facts: Facts) -> Iterator[Finding]:
    """Check that read_committed sees either all records of a transaction or none."""
    for transaction in facts.transactions.values():
        seen, unseen = _parts(facts, transaction)
        if seen and unseen:
            what = f"visible: {_some(seen)}; not visible: {_some(unseen)}"
            yield Finding(Kind.TORN_TRANSACTION, _named(transaction), what, _lines_of(transaction))


def _parts(facts: Facts, transaction: Transaction) -> tuple[list[str], list[str]]:
    seen, unseen = [], []
    for send in transaction.sends:
        for text in getattr(send.request, "values", ()):
            value = facts.values[text]
            view = facts.views.get(value.topic_partition)
            if view is None:
                continue
            states = [found.state for at, found in facts.stored.get(text, ()) if at is view]
            where = f"{text!r} in {value.topic_partition}"
            if any(state.is_visible for state in states):
                seen.append(where)
            elif states:
                if State.ABORTED in states:
                    unseen.append(where)
            elif send.has_succeeded and send.ended < view.began and value.offset >= view.start:
                unseen.append(where)
    return seen, unseen


def contradicting_ends(facts: Facts) -> Iterator[Finding]:
    """Check that a transaction's commit and abort did not both succeed."""
    for transaction in facts.transactions.values():
        done = [end for end in transaction.ends if end.has_succeeded]
        ways = {end.request.is_commit for end in done if isinstance(end.request, End)}
        if len(ways) > 1:
            lines = tuple(end.ended for end in done)
            yield Finding(
                Kind.CONTRADICTING_ENDS, _named(transaction), "both its commit and its abort succeeded", lines
            )


def fenced_producers(facts: Facts) -> Iterator[Finding]:
    """Check that a producer cannot write or commit after a newer one with its transactional id has initialized."""
    for operation, init, initialised in facts.inits():
        for transaction in facts.transactions.values():
            is_earlier = (
                transaction.begin.transactional_id == init.transactional_id
                and transaction.begun < operation.ended
                and is_newer(initialised, operation.began, transaction)
            )
            if is_earlier:
                yield from _after(operation, transaction)


def _after(init: Operation, transaction: Transaction) -> Iterator[Finding]:
    for done in (*transaction.sends, *transaction.offsets):
        if done.has_succeeded and done.began > init.ended:
            what = f"a write succeeded after a newer producer had begun in line {init.ended}"
            yield Finding(Kind.FENCED_WRITE, _named(transaction), what, (init.ended, done.ended))
    commits = [end for end in transaction.ends if isinstance(end.request, End) and end.request.is_commit]
    if commits and commits[0].began > init.ended and any(end.has_succeeded for end in commits):
        what = f"its commit succeeded after a newer producer had begun in line {init.ended}"
        yield Finding(Kind.FENCED_COMMIT, _named(transaction), what, (init.ended, commits[0].began))


# --- markers --------------------------------------------------------------------------------------------------------


def missing_markers(facts: Facts) -> Iterator[Finding]:
    """Check that an ended transaction has a marker in each partition, before its producer's next transaction."""
    for view in facts.views.values():
        for txn_range in view.txn_ranges:
            first, *more = txn_range.transactions or [""]
            where = f"{view.topic_partition}@{txn_range.first_offset}"
            if more:
                what = f"no marker ends transaction {first} before {more[0]} begins"
                yield Finding(Kind.MISSING_MARKER, where, what, (view.ended,))
            transaction = facts.transactions.get(first)
            is_over = transaction is not None and (transaction.closed < view.began or _is_decided(transaction))
            if txn_range.marker is None and view.is_final and is_over:
                yield Finding(Kind.MISSING_MARKER, where, f"no marker ends transaction {first}", (view.ended,))


def _is_decided(transaction: Transaction) -> bool:
    """Return True if the outcome was inferred although the client never received it."""
    return transaction.declared is Verdict.UNKNOWN and transaction.verdict is not Verdict.UNKNOWN


def extra_markers(facts: Facts) -> Iterator[Finding]:
    """Check that a transaction has only one marker in a partition.

    A marker that ends no records is valid in two cases: none of the transaction's records reached the partition, or a
    new coordinator or leader rewrote a marker because it could not know that it was already written.
    """
    for view in facts.views.values():
        ended = {name for txn_range in view.txn_ranges for name in txn_range.transactions}
        empty = [
            transaction
            for transaction in facts.transactions.values()
            if transaction.name not in ended and transaction.touches(view.topic_partition)
        ]
        for lone in view.lone_markers:
            if _is_written_again(lone):
                continue
            own = next((transaction for transaction in empty if transaction.may_end_with(lone.marker)), None)
            if own is not None:
                empty.remove(own)
            elif _is_extra(lone, facts):
                yield _extra_marker(view, lone)


def _is_written_again(lone: LoneMarker) -> bool:
    before = lone.before
    return (
        before is not None
        and (before.producer_epoch, before.marker) == (lone.marker.producer_epoch, lone.marker.marker)
        and (lone.marker.coordinator_epoch > before.coordinator_epoch or lone.marker.leader_epoch > before.leader_epoch)
    )


def _is_extra(lone: LoneMarker, facts: Facts) -> bool:
    known = {transaction.begin.producer_id for transaction in facts.transactions.values()}
    if lone.marker.producer_id in known:
        return True
    # For a producer outside the history, the marker is certainly extra only if each transaction has its own epoch.
    before = lone.before
    return (
        before is not None
        and before.producer_epoch == lone.marker.producer_epoch
        and lone.before_epoch == before.producer_epoch - 1
    )


def _extra_marker(view: LogView, lone: LoneMarker) -> Finding:
    before = (
        "" if lone.before is None else f"; the previous marker ({lone.before.marker}) is at {lone.before.base_offset}"
    )
    what = f"a marker ({lone.marker.marker}) of {_producer(lone.marker)} ends no transaction{before}"
    return Finding(Kind.EXTRA_MARKER, f"{view.topic_partition}@{lone.marker.base_offset}", what, (view.ended,))


def wrong_markers(facts: Facts) -> Iterator[Finding]:
    """Check that a marker matches its transaction's outcome, and that its epoch is not below that of the records."""
    for view in facts.views.values():
        for txn_range in view.txn_ranges:
            marker = txn_range.marker
            if marker is None:
                continue
            where = f"{view.topic_partition}@{marker.base_offset}"
            if marker.producer_epoch < txn_range.producer_epoch:
                what = (
                    f"the marker of {_producer(marker)} is older than its records, of epoch {txn_range.producer_epoch}"
                )
                yield Finding(Kind.WRONG_MARKER, where, what, (view.ended,))
            yield from _contradictions(facts, txn_range, marker, where)


def _contradictions(facts: Facts, txn_range: TransactionRange, marker: Batch, where: str) -> Iterator[Finding]:
    for name in txn_range.transactions:
        transaction = facts.transactions[name]
        wrong = Verdict.ABORTED if txn_range.state is State.COMMITTED else Verdict.COMMITTED
        if transaction.declared is wrong:
            what = f"a marker ({marker.marker}) ends transaction {name}, which was {wrong.value}"
            yield Finding(Kind.WRONG_MARKER, where, what, _lines_of(transaction))


def epochs_and_sequences(facts: Facts) -> Iterator[Finding]:
    """Check that a producer's epoch never decreases in a log, and that its sequence numbers are contiguous."""
    for view in facts.views.values():
        last: dict[int, Batch] = {}  # the last batch of each producer, markers included
        sequences: dict[int, tuple[int, int]] = {}  # each producer's epoch and next sequence number
        for batch in view.batches:
            if batch.producer_id == NOT_SAID:
                continue
            before = last.get(batch.producer_id, batch)
            if batch.producer_epoch < before.producer_epoch:
                what = f"a batch of {_producer(batch)} follows one of epoch {before.producer_epoch}"
                yield Finding(Kind.EPOCH_BACK, f"{view.topic_partition}@{batch.base_offset}", what, (view.ended,))
            last[batch.producer_id] = batch
            yield from _sequence(view, batch, sequences)


def _sequence(view: LogView, batch: Batch, sequences: dict[int, tuple[int, int]]) -> Iterator[Finding]:
    if batch.base_sequence == NOT_SAID or view.topic_partition.topic.startswith("__"):
        return  # the broker's own writes need no sequence number, and Kafka uses arbitrary ones
    count = batch.last_offset - batch.base_offset + 1
    known = sequences.get(batch.producer_id)
    if known is not None:
        epoch, expected = known
        expected = expected if epoch == batch.producer_epoch else 0
        if batch.base_sequence != expected:
            what = f"a batch of {_producer(batch)} has sequence {batch.base_sequence}, but {expected} was expected"
            yield Finding(Kind.SEQUENCE_BROKEN, f"{view.topic_partition}@{batch.base_offset}", what, (view.ended,))
    sequences[batch.producer_id] = (batch.producer_epoch, (batch.base_sequence + count) % _SEQUENCES)


# Formatting


def _named(transaction: Transaction) -> str:
    return f"transaction {transaction.name}"


def _lines_of(transaction: Transaction) -> tuple[int, ...]:
    return (transaction.begun, *(end.ended if end.ended != NEVER else end.began for end in transaction.ends))


def _producer(batch: Batch) -> str:
    return f"producer {batch.producer_id} epoch {batch.producer_epoch}"


def _some(parts: list[str]) -> str:
    return ", ".join(parts[:3]) + (f" and {len(parts) - 3} more" if len(parts) > 3 else "")
