"""The committed table finds the open and the newest ids without a scan of the others."""

from exactlog.core.transaction import transaction_table
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.core.transaction.states import TransactionState
from exactlog.core.transaction.transaction_record import TransactionRecord
from exactlog.core.transaction.transaction_table import CommittedTransactions


def change(table, number, *, at_ms, state=TransactionState.EMPTY):
    entry = TransactionEntry(
        transactional_id=str(number),
        producer_id=number,
        producer_epoch=0,
        timeout_ms=1,
        state=state,
        last_update_ms=at_ms,
    )
    table.replay(TransactionRecord(entry.transactional_id, entry))


def numbers(table):
    return {int(entry.transactional_id) for entry in table.open_and_recent()}


def test_old_ids_are_ranked_once_whatever_their_order_in_the_log(monkeypatch):
    table, ranked = CommittedTransactions(), []
    for number in reversed(range(3_000)):
        change(table, number, at_ms=number, state=TransactionState.ONGOING if number == 7 else TransactionState.EMPTY)
    assert numbers(table) == {7, *range(2_000, 3_000)}

    monkeypatch.setattr(transaction_table, "_last_update_ms", lambda each: ranked.append(each) or each.last_update_ms)
    change(table, 5, at_ms=4_000)
    change(table, 6, at_ms=4_000)
    table.replay(TransactionRecord("2999", None))

    assert numbers(table) == {5, 6, 7, *range(2_001, 2_999)}
    assert (len(ranked), len(table)) == (1_002, 2_999)
