"""While an EndTxn is expected but not yet executed, later requests for its id wait for the next transaction."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.transaction import deferred_requests as parking
from exactlog.core.transaction.requests import EndRequest
from tests.support.transaction_runtime import BILLS, ID, ORDERS, TransactionRuntime, identity


def end_that_was_expected(runtime, producer, *, is_commit=True, version=1):
    """Execute the expected EndTxn."""
    producer_id, epoch = producer
    request = EndRequest(
        transactional_id=ID,
        producer_id=producer_id,
        producer_epoch=epoch,
        is_commit=is_commit,
        transaction_version=version,
    )
    return runtime.decide(lambda waiting: runtime.shard.end([(request, waiting)], now_ms=runtime.now_ms), "end")


def queue_end(runtime, producer):
    """Queue an EndTxn after the deferred requests."""
    producer_id, epoch = producer
    request = EndRequest(
        transactional_id=ID, producer_id=producer_id, producer_epoch=epoch, is_commit=True, transaction_version=1
    )
    return runtime.decide(lambda waiting: runtime.shard.queue_end(request, waiting, now_ms=runtime.now_ms), "queue")


@pytest.fixture
def runtime():
    return TransactionRuntime()


@pytest.fixture
def producer(runtime):
    """A producer with an open transaction whose EndTxn is expected."""
    producer = runtime.producer()
    runtime.add(producer, ORDERS, transaction_version=1)
    runtime.shard.expect_end(ID)
    return producer


@pytest.mark.parametrize("partition", [ORDERS, BILLS], ids=["one it has", "another one"])
@pytest.mark.parametrize("is_commit", [True, False], ids=["commit", "abort"])
def test_add_after_an_expected_end_begins_the_next_transaction(runtime, producer, partition, is_commit):
    behind = runtime.add(producer, partition, transaction_version=1)
    assert not behind.is_done

    assert end_that_was_expected(runtime, producer, is_commit=is_commit).error_code is ErrorCode.NONE
    assert not behind.is_done
    (ended,) = runtime.write_markers()

    assert ended.partitions == (ORDERS,)
    assert behind.error_code is ErrorCode.NONE
    assert runtime.entry().partitions == (partition,)
    assert runtime.state() == "Ongoing"


def test_add_at_the_next_epoch_waits_for_the_expected_end(runtime):
    producer = runtime.producer()
    runtime.add(producer, ORDERS)
    runtime.shard.expect_end(ID)
    following = (producer[0], producer[1] + 1)
    behind = runtime.add(following, BILLS)

    ended = end_that_was_expected(runtime, producer, version=2)
    runtime.write_markers()

    assert identity(ended) == following
    assert behind.error_code is ErrorCode.NONE
    assert runtime.entry().partitions == (BILLS,)


def test_rejected_end_resumes_the_deferred_requests(runtime, producer):
    behind = runtime.add(producer, BILLS, transaction_version=1)

    rejected = end_that_was_expected(runtime, (producer[0], producer[1] + 7))

    assert rejected.error_code is ErrorCode.PRODUCER_FENCED
    assert behind.error_code is ErrorCode.NONE
    assert runtime.entry().partitions == (BILLS, ORDERS)


def test_deferred_requests_wait_for_the_last_of_several_expected_ends(runtime, producer):
    runtime.shard.expect_end(ID)
    behind = runtime.add(producer, BILLS, transaction_version=1)

    end_that_was_expected(runtime, producer)
    runtime.write_markers()
    assert not behind.is_done
    end_that_was_expected(runtime, producer)  # a retry

    assert behind.error_code is ErrorCode.NONE
    assert runtime.entry().partitions == (BILLS,)


def test_queued_end_covers_earlier_requests_and_defers_later_ones(runtime, producer):
    assert ID not in runtime.shard.ids_with_deferred_requests
    second = runtime.add(producer, BILLS, transaction_version=1)
    assert ID in runtime.shard.ids_with_deferred_requests
    end = queue_end(runtime, producer)
    third = runtime.add(producer, ORDERS, transaction_version=1)

    end_that_was_expected(runtime, producer)
    assert not end.is_done
    runtime.write_markers()

    assert (second.error_code, end.error_code, third.is_done) == (ErrorCode.NONE, ErrorCode.NONE, False)
    assert end_that_was_expected(runtime, producer).error_code is ErrorCode.NONE
    (ended,) = runtime.write_markers()
    assert ended.partitions == (BILLS,)
    assert third.error_code is ErrorCode.NONE
    assert runtime.entry().partitions == (ORDERS,)
    assert ID not in runtime.shard.ids_with_deferred_requests


def test_queued_end_times_out_like_other_deferred_requests(runtime, producer):
    runtime.add(producer, BILLS, transaction_version=1)
    end = queue_end(runtime, producer)

    runtime.advance(101)

    assert end.error_code is ErrorCode.CONCURRENT_TRANSACTIONS


def test_queued_end_fails_when_a_group_commit_fails(runtime, producer):
    runtime.add(producer, BILLS, transaction_version=1)
    end = queue_end(runtime, producer)

    runtime.fail_round()

    assert end.error_code is ErrorCode.NOT_COORDINATOR


def test_queued_end_is_rejected_at_the_deferred_request_limit(runtime, producer, monkeypatch):
    monkeypatch.setattr(parking, "DEFERRED_REQUESTS_PER_TRANSACTION_MAX", 1)
    runtime.add(producer, BILLS, transaction_version=1)

    assert queue_end(runtime, producer).error_code is ErrorCode.CONCURRENT_TRANSACTIONS


def test_add_after_an_expected_end_times_out(runtime, producer):
    behind = runtime.add(producer, BILLS, transaction_version=1)

    runtime.advance(101)

    assert behind.error_code is ErrorCode.CONCURRENT_TRANSACTIONS


def test_failed_group_commit_fails_deferred_requests_but_keeps_the_expected_end(runtime, producer):
    behind = runtime.add(producer, BILLS, transaction_version=1)

    runtime.fail_round()
    assert behind.error_code is ErrorCode.NOT_COORDINATOR
    again = runtime.add(producer, BILLS, transaction_version=1)
    assert not again.is_done
    end_that_was_expected(runtime, producer)
    runtime.write_markers()

    assert again.error_code is ErrorCode.NONE


def test_id_is_settled_when_its_own_records_are_committed():
    runtime = TransactionRuntime(commits_at_once=False)
    assert runtime.shard.is_settled(ID)
    initialised = runtime.init(ID)
    assert not runtime.shard.is_settled(ID)
    assert runtime.shard.is_settled("another")
    runtime.commit()
    assert runtime.shard.is_settled(ID)
    producer = identity(initialised)

    runtime.add(producer, ORDERS)
    assert not runtime.shard.is_settled(ID)
    runtime.commit()
    assert runtime.shard.is_settled(ID)
