"""Indexes a history by transaction, value and partition for the checks.

Line numbers of the history serve as logical time: an event on an earlier line happened earlier.
"""

from collections.abc import Iterable, Iterator
from enum import Enum

import msgspec

from exactlog.testing.checker.logs import LogView, State, StoredRecord, by_value, view_log
from exactlog.testing.history import NEVER, History, HistoryError, Operation
from exactlog.testing.history_format import (
    NOT_SAID,
    Batch,
    Begin,
    End,
    Init,
    Initialised,
    LogRead,
    Place,
    Poll,
    Polled,
    ReadLog,
    Send,
    SendOffsets,
    Sent,
)

OFFSETS_TOPIC = "__consumer_offsets"


class Verdict(Enum):
    """The outcome of a transaction, as far as it is known."""

    COMMITTED = "committed"
    ABORTED = "aborted, or never ended"
    UNKNOWN = "not known"


class Transaction(msgspec.Struct):
    """A transaction and its operations.

    Attributes:
        begun: the line of its `begin` event.
        sends: the operations that wrote its records.
        offsets: the operations that sent its consumer offsets.
        ends: the commit and abort requests.
        closed: the line by which it had certainly ended, or `NEVER` if it may still be open.
        declared: the outcome according to the responses that its client received.
        verdict: `declared`, or if that is unknown, the outcome inferred from logs and polls.
    """

    begin: Begin
    begun: int
    sends: list[Operation] = []
    offsets: list[Operation] = []
    ends: list[Operation] = []
    closed: int = NEVER
    declared: Verdict = Verdict.UNKNOWN
    verdict: Verdict = Verdict.UNKNOWN

    @property
    def name(self) -> str:
        return self.begin.transaction

    @property
    def commit_requested(self) -> int:
        """The line of the first commit request, or `NEVER`."""
        return min((end.began for end in self.ends if _is_commit(end)), default=NEVER)

    def touches(self, topic_partition: Place) -> bool:
        """Return True if the transaction may have written to the partition."""
        if topic_partition.topic == OFFSETS_TOPIC:
            return bool(self.offsets)
        return any(partition_of(send) == topic_partition for send in self.sends)

    def may_end_with(self, marker: Batch) -> bool:
        """Return True if the marker's producer id and epoch match this transaction."""
        epoch = self.begin.producer_epoch
        own = {epoch + 1} if self.begin.transaction_version >= 2 else {epoch, epoch + 1}  # fencing adds 1
        return marker.producer_id == self.begin.producer_id and marker.producer_epoch in own


class Value(msgspec.Struct, frozen=True):
    """A value that a producer sent.

    Attributes:
        send: the operation that sent it.
        request: that operation's request.
        index: its index in `request.values`.
        transaction: its transaction, if any.
    """

    send: Operation
    request: Send
    index: int
    transaction: Transaction | None

    @property
    def text(self) -> str:
        return self.request.values[self.index]

    @property
    def topic_partition(self) -> Place:
        return Place(self.request.topic, self.request.partition)

    @property
    def offset(self) -> int:
        """The acknowledged offset, or -1 if the client received none."""
        sent = self.send.outcome
        known = isinstance(sent, Sent) and sent.base_offset != NOT_SAID
        return sent.base_offset + self.index if isinstance(sent, Sent) and known else NOT_SAID

    @property
    def must_survive(self) -> bool:
        """True if the value must never be lost: it was acknowledged, and its transaction, if any, committed."""
        return self.send.has_succeeded and (self.transaction is None or self.transaction.verdict is Verdict.COMMITTED)


class Facts(msgspec.Struct):
    """The indexed history that the checks take as input."""

    history: History
    transactions: dict[str, Transaction]
    values: dict[str, Value]
    views: dict[Place, LogView]
    stored: dict[str, list[tuple[LogView, StoredRecord]]]

    def polls(self) -> Iterator[tuple[Operation, Poll, Polled]]:
        """Yield every successful poll."""
        for operation in self.history.operations:
            if isinstance(operation.request, Poll) and isinstance(operation.outcome, Polled):
                yield operation, operation.request, operation.outcome

    def inits(self) -> Iterator[tuple[Operation, Init, Initialised]]:
        """Yield every successful producer initialization."""
        yield from _inits(self.history)


def gather(history: History) -> Facts:
    """Index a history.

    Raises:
        HistoryError: a transaction never began or began twice, or a value was sent twice.
    """
    transactions = _transactions(history)
    values = _values(history, transactions)
    views = _views(history, transactions, values)
    facts = Facts(history, transactions, values, views, by_value(views.values()))
    _infer_verdicts(facts)
    return facts


def partition_of(operation: Operation) -> Place:
    """Return the partition of a send, poll or log read."""
    request = operation.request
    assert isinstance(request, Send | Poll | ReadLog)
    return Place(request.topic, request.partition)


def is_newer(init: Initialised, began: int, transaction: Transaction) -> bool:
    """Return True if `init`, requested at line `began`, belongs to a later producer than the transaction."""
    begin = transaction.begin
    if NOT_SAID in {begin.producer_id, begin.producer_epoch} or init.producer_id != begin.producer_id:
        return began > transaction.begun
    return init.producer_epoch > begin.producer_epoch


def _inits(history: History) -> Iterator[tuple[Operation, Init, Initialised]]:
    for operation in history.operations:
        if isinstance(operation.request, Init) and isinstance(operation.outcome, Initialised):
            yield operation, operation.request, operation.outcome


# --- transactions ---------------------------------------------------------------------------------------------------


def _transactions(history: History) -> dict[str, Transaction]:
    found: dict[str, Transaction] = {}
    for begun in history.begun:
        name = begun.begin.transaction
        if name in found:
            raise HistoryError(f"line {begun.line}: transaction {name} already began in line {found[name].begun}")
        found[name] = Transaction(begun.begin, begun.line)
    for operation in history.operations:
        match operation.request:
            case Send(transaction=str(name)):
                _find(found, name, operation).sends.append(operation)
            case SendOffsets(transaction=str(name)):
                _find(found, name, operation).offsets.append(operation)
            case End(transaction=name):
                _find(found, name, operation).ends.append(operation)
            case _:
                pass
    inits = list(_inits(history))
    for transaction in found.values():
        transaction.closed = _closed(transaction, inits)
        transaction.declared = transaction.verdict = _declared(transaction)
    return found


def _find(transactions: dict[str, Transaction], name: str, operation: Operation) -> Transaction:
    transaction = transactions.get(name)
    if transaction is None or transaction.begun > operation.began:
        raise HistoryError(f"line {operation.began}: transaction {name} has not begun")
    return transaction


def _closed(transaction: Transaction, inits: Iterable[tuple[Operation, Init, Initialised]]) -> int:
    ended = (end.ended for end in transaction.ends if end.has_succeeded)
    taken_over = (
        operation.ended
        for operation, init, initialised in inits
        if init.transactional_id == transaction.begin.transactional_id
        and operation.ended > transaction.begun
        and is_newer(initialised, operation.began, transaction)
    )
    return min((*ended, *taken_over), default=NEVER)


def _declared(transaction: Transaction) -> Verdict:
    first = next((end for end in transaction.ends if end.has_succeeded), None)
    if first is not None:
        return Verdict.COMMITTED if _is_commit(first) else Verdict.ABORTED
    may_commit = any(_is_commit(end) and end.is_unknown for end in transaction.ends)
    return Verdict.UNKNOWN if may_commit else Verdict.ABORTED


def _is_commit(end: Operation) -> bool:
    return isinstance(end.request, End) and end.request.is_commit


def _infer_verdicts(facts: Facts) -> None:
    """Infer the outcomes that clients never received from markers and read_committed polls."""
    committed, aborted = _observed_ends(facts)
    for transaction in facts.transactions.values():
        if transaction.declared is Verdict.UNKNOWN:
            if transaction.name in committed:
                transaction.verdict = Verdict.COMMITTED
            elif transaction.name in aborted:
                transaction.verdict = Verdict.ABORTED


def _observed_ends(facts: Facts) -> tuple[set[str], set[str]]:
    committed, aborted = set(), set()
    for view in facts.views.values():
        for txn_range in view.txn_ranges:
            if txn_range.state is State.COMMITTED:
                committed.update(txn_range.transactions)
            elif txn_range.state is State.ABORTED:
                aborted.update(txn_range.transactions)
    for _, poll, polled in facts.polls():
        if poll.is_committed:
            values = (facts.values.get(value) for _, value in polled.records if value is not None)
            committed.update(value.transaction.name for value in values if value and value.transaction)
    return committed, aborted


# --- values and logs ------------------------------------------------------------------------------------------------


def _values(history: History, transactions: dict[str, Transaction]) -> dict[str, Value]:
    found: dict[str, Value] = {}
    for operation in history.operations:
        request = operation.request
        if not isinstance(request, Send):
            continue
        if request.sources and len(request.sources) != len(request.values):
            raise HistoryError(f"line {operation.began}: {len(request.values)} values, {len(request.sources)} sources")
        transaction = None if request.transaction is None else transactions[request.transaction]
        for index, text in enumerate(request.values):
            if text in found:
                raise HistoryError(f"line {operation.began}: {text!r} was sent in line {found[text].send.began} too")
            found[text] = Value(operation, request, index, transaction)
    return found


def _views(history: History, transactions: dict[str, Transaction], values: dict[str, Value]) -> dict[Place, LogView]:
    sole_owner: dict[tuple[int, int], str | None] = {}  # None if several transactions share a producer id and epoch
    for transaction in transactions.values():
        if transaction.begin.producer_id != NOT_SAID:
            key = (transaction.begin.producer_id, transaction.begin.producer_epoch)
            sole_owner[key] = None if key in sole_owner else transaction.name

    def transaction_of(batch: Batch) -> str | None:
        for text in batch.values:
            value = None if text is None else values.get(text)
            if value is not None:
                return None if value.transaction is None else value.transaction.name
        return sole_owner.get((batch.producer_id, batch.producer_epoch))

    reads: dict[Place, list[Operation]] = {}
    for operation in history.operations:
        if isinstance(operation.outcome, LogRead):
            reads.setdefault(partition_of(operation), []).append(operation)
    return {
        topic_partition: view_log(topic_partition, operations, transaction_of)
        for topic_partition, operations in reads.items()
    }
