"""After any replay, the transaction table's counts and indexes agree with a scan of all entries."""

from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.core.transaction.states import TransactionState
from exactlog.core.transaction.transaction_record import TransactionRecord
from exactlog.core.transaction.transaction_table import DecidedTransactions

WRITTEN = sorted(set(TransactionState) - {TransactionState.DEAD, TransactionState.PREPARE_EPOCH_FENCE})
IDS = st.sampled_from("abc")


@st.composite
def records(draw):
    """Generate a record in any state, because replay trusts the log. Transactional ids never share a producer id."""
    transactional_id = draw(IDS)
    if draw(st.integers(0, 4)) == 0:
        return TransactionRecord(transactional_id, None)
    state = draw(st.sampled_from(WRITTEN))
    count = draw(st.integers(0, 3)) if state.is_open else 0
    entry = TransactionEntry(
        transactional_id=transactional_id,
        producer_id=ProducerId(10 * "abc".index(transactional_id) + draw(st.integers(0, 2))),
        producer_epoch=ProducerEpoch(draw(st.integers(0, 3))),
        timeout_ms=1,
        state=state,
        partitions=tuple(TopicPartition("orders", index) for index in range(count)),
        last_update_ms=0,
    )
    return TransactionRecord(transactional_id, entry)


@given(st.lists(records(), max_size=30))
def test_open_transaction_counts_and_indexes_match_a_full_scan(replayed):
    head, entries = DecidedTransactions(), {}
    for record in replayed:
        head.replay(record)
        if record.entry is None:
            entries.pop(record.transactional_id, None)
        else:
            entries[record.transactional_id] = record.entry
        is_open = {name: entry for name, entry in entries.items() if entry.state.is_open}

        assert {entry.transactional_id: entry for entry in head.entries()} == entries
        assert set(head.open_ids) == set(is_open)
        assert head.open_partitions == sum(len(entry.partitions) for entry in is_open.values())
        for producer_id in range(30):
            owners = [entry for entry in entries.values() if entry.producer_id == producer_id]
            assert [head.by_producer_id(ProducerId(producer_id))] == (owners or [None])
