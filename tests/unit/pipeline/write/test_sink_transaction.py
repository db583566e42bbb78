"""Partition ownership within a sink's transaction, and the diagnosis of a transaction that has ended."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.client.transactions import SharedTransaction, TransactionDescription
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.write.batch_record import BatchId
from exactlog.pipeline.write.sink_transaction import (
    SharedPartitionError,
    SinkTransaction,
    TakenOverError,
    TaskOutcome,
    TransactionEndedError,
    TransactionTimedOutError,
    WrittenPartition,
    explain_ended_transaction,
    require_one_writer_each,
)
from exactlog.pipeline.write.write_options import WriteOptions

OPTIONS = WriteOptions(bootstrap="a:1", topic="t", txn_app_id="copy", transaction_timeout_ms=60_000)
SHARED = SharedTransaction("exactlog-sink-copy", 7, 3, 2)
TRANSACTION = SinkTransaction(SHARED, 1_000_000, {})

places = st.builds(TopicPartition, st.sampled_from("ab"), st.integers(0, 3))


@given(st.lists(st.sets(places, max_size=3), max_size=4))
def test_each_partition_has_one_owner(owned):
    outcomes = [
        TaskOutcome(TRANSACTION, BatchId(0, None), tuple(WrittenPartition(place, 1, 0) for place in places_))
        for places_ in owned
    ]
    every = [place for places_ in owned for place in places_]
    if len(set(every)) == len(every):
        assert [written.topic_partition for written in require_one_writer_each(outcomes)] == sorted(every)
    else:
        with pytest.raises(SharedPartitionError):
            require_one_writer_each(outcomes)


def described(state, *, epoch=4):
    return TransactionDescription("exactlog-sink-copy", state, 7, epoch, 60_000, None, (), "a:1")


@pytest.mark.parametrize(
    ("description", "elapsed_ms", "expected"),
    [
        (described("CompleteAbort"), 61_000, TransactionTimedOutError),
        (described("PrepareAbort"), 60_000, TransactionTimedOutError),
        (None, 61_000, TransactionTimedOutError),
        (described("CompleteAbort"), 5_000, TransactionEndedError),
        (described("Empty"), 5_000, TakenOverError),
        (described("Ongoing", epoch=9), 61_000, TakenOverError),
        (described("CompleteCommit", epoch=9), 61_000, TakenOverError),
        (None, 5_000, TakenOverError),
    ],
)
def test_ended_transaction_is_diagnosed_from_state_and_elapsed_time(description, elapsed_ms, expected):
    told = explain_ended_transaction(OPTIONS, TRANSACTION, description, now_ms=1_000_000 + elapsed_ms)
    assert type(told) is expected
    assert "txnAppId copy" in str(told)
    assert told.hint
