"""Adding partitions to a transaction, and waiting for the previous transaction's markers."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.limits import DEFERRED_REQUESTS_PER_TRANSACTION_MAX
from exactlog.core.transaction.requests import AddPartitionsRequest
from tests.support.transaction_runtime import BILLS, ID, ORDERS, START_MS, TransactionRuntime, identity


def prepared(runtime, *, version=2, is_commit=True):
    """Prepare a transaction without writing its markers, and return the identity for the next one."""
    producer = runtime.producer()
    runtime.add(producer)
    ended = runtime.end(producer, is_commit=is_commit, version=version)
    return identity(ended) if version >= 2 else producer


# --- partitions -------------------------------------------------------------------------------------------------


def test_first_partition_begins_a_transaction():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.advance(500)

    assert runtime.add(producer).error_code is ErrorCode.NONE
    assert (runtime.state(), runtime.entry().start_time_ms) == ("Ongoing", START_MS + 500)


def test_adding_partitions_keeps_the_start_time():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer, ORDERS)
    runtime.advance(500)
    runtime.add(producer, BILLS, ORDERS)

    assert runtime.entry().partitions == (BILLS, ORDERS)
    assert runtime.entry().start_time_ms == START_MS


def test_adding_a_known_partition_writes_no_record():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer, ORDERS, BILLS)
    log = list(runtime.log)

    assert runtime.add(producer, BILLS).error_code is ErrorCode.NONE
    assert runtime.log == log


def test_adding_a_known_partition_is_answered_after_the_commit():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.commits_at_once = False
    runtime.add(producer)
    again = runtime.add(producer)

    assert not again.is_done
    runtime.commit()
    assert again.error_code is ErrorCode.NONE


def test_waiter_that_awaits_the_commit_itself_is_answered_immediately():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.commits_at_once = False

    assert runtime.add(producer, responds_before_commit=True).error_code is ErrorCode.NONE
    assert runtime.add(producer, responds_before_commit=True).error_code is ErrorCode.NONE
    assert runtime.add((9, 9), responds_before_commit=True).error_code is ErrorCode.INVALID_PRODUCER_ID_MAPPING
    assert len(runtime.log) == 1


def test_next_transaction_starts_without_the_previous_partitions():
    runtime = TransactionRuntime()
    producer = runtime.run_transaction(runtime.producer())
    runtime.add(producer, BILLS)

    assert runtime.entry().partitions == (BILLS,)


def test_verification_adds_nothing():
    runtime = TransactionRuntime()
    producer = runtime.producer()

    assert runtime.add(producer, verify_only=True).error_code is ErrorCode.TRANSACTION_ABORTABLE
    runtime.add(producer, ORDERS)
    assert runtime.add(producer, ORDERS, verify_only=True).error_code is ErrorCode.NONE
    assert runtime.add(producer, ORDERS, BILLS, verify_only=True).error_code is ErrorCode.TRANSACTION_ABORTABLE
    assert runtime.entry().partitions == (ORDERS,)


# --- waiting for markers ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("is_commit", [True, False])
def test_add_to_a_prepared_transaction_waits_for_its_markers(version, is_commit):
    runtime = TransactionRuntime()
    producer = prepared(runtime, version=version, is_commit=is_commit)
    waiting = runtime.add(producer, BILLS)

    assert not waiting.is_done
    runtime.write_markers()
    assert waiting.error_code is ErrorCode.NONE
    assert (runtime.state(), runtime.entry().partitions) == ("Ongoing", (BILLS,))


def test_deferred_requests_resume_in_order_in_the_completing_decision():
    runtime = TransactionRuntime()
    producer = prepared(runtime)
    waiting = [
        runtime.add(producer, BILLS),
        runtime.add(producer, ORDERS, verify_only=True),
        runtime.add(producer, ORDERS, responds_before_commit=True),
        runtime.add(producer, ORDERS, verify_only=True),
    ]
    runtime.commits_at_once = False

    decision = runtime.markers_written(runtime.effects.pop())

    states = [record.entry.state.kafka_name for record in decision.records]
    assert states == ["CompleteCommit", "Ongoing", "Ongoing"]
    assert [each.is_done for each in waiting] == [False, False, True, False]
    runtime.commit()
    assert [each.error_code for each in waiting] == [
        ErrorCode.NONE,
        ErrorCode.TRANSACTION_ABORTABLE,
        ErrorCode.NONE,
        ErrorCode.NONE,
    ]


def test_deferred_request_times_out_with_a_retriable_error_and_writes_nothing():
    runtime = TransactionRuntime()
    producer = prepared(runtime)
    waiting = [runtime.add(producer, BILLS), runtime.add(producer, BILLS, responds_before_commit=True)]

    runtime.advance(99)
    assert not any(each.is_done for each in waiting)
    runtime.advance(1)
    assert [each.error_code for each in waiting] == [ErrorCode.CONCURRENT_TRANSACTIONS] * 2
    runtime.write_markers()
    assert runtime.state() == "CompleteCommit"


def test_resumed_request_has_its_timer_cancelled():
    runtime = TransactionRuntime()
    producer = prepared(runtime)
    runtime.add(producer, BILLS)
    due = len(runtime.due)
    runtime.write_markers()

    assert len(runtime.due) == due - 1
    runtime.advance(200)


def test_request_with_the_next_producer_id_is_deferred():
    runtime = TransactionRuntime()
    producer = runtime.last_epoch()
    runtime.add(producer)
    following = identity(runtime.end(producer))
    waiting = runtime.add(following, BILLS)

    assert following == (2, 0)
    assert runtime.entry().producer_id == 1
    assert not waiting.is_done
    runtime.write_markers()
    assert waiting.error_code is ErrorCode.NONE
    assert runtime.shard.find_by_producer(2).partitions == (BILLS,)
    assert runtime.shard.find_by_producer(1) is None


def test_late_request_of_the_prepared_transaction_is_not_deferred():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)
    runtime.end(producer)

    assert runtime.add(producer, BILLS).error_code is ErrorCode.PRODUCER_FENCED


def test_deferred_requests_per_transaction_are_limited():
    runtime = TransactionRuntime()
    producer = prepared(runtime)
    waiting = [runtime.add(producer) for _ in range(DEFERRED_REQUESTS_PER_TRANSACTION_MAX + 1)]

    assert [each.is_done for each in waiting] == [False] * DEFERRED_REQUESTS_PER_TRANSACTION_MAX + [True]
    assert waiting[-1].error_code is ErrorCode.CONCURRENT_TRANSACTIONS


# --- limits -----------------------------------------------------------------------------------------------------


def test_partitions_per_transaction_are_limited():
    runtime = TransactionRuntime(partitions_per_transaction_max=2)
    producer = runtime.producer()
    runtime.add(producer, ORDERS, BILLS)
    log = list(runtime.log)

    assert runtime.add(producer, TopicPartition("t", 0)).error_code is ErrorCode.TRANSACTION_ABORTABLE
    assert runtime.add(producer, BILLS).error_code is ErrorCode.NONE
    assert runtime.log == log
    assert runtime.end(producer).error_code is ErrorCode.NONE


def test_open_transactions_are_limited():
    runtime = TransactionRuntime(open_transactions_max=1)
    first, second = runtime.producer("a"), runtime.producer("b")
    runtime.add(first, transactional_id="a")

    assert runtime.add(second, transactional_id="b").error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    assert runtime.add(first, BILLS, transactional_id="a").error_code is ErrorCode.NONE
    runtime.end(first, transactional_id="a")
    assert runtime.add(second, transactional_id="b").error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    runtime.write_markers()
    assert runtime.add(second, transactional_id="b").error_code is ErrorCode.NONE


def test_partitions_of_all_open_transactions_are_limited():
    runtime = TransactionRuntime(open_partitions_max=3)
    first, second = runtime.producer("a"), runtime.producer("b")
    runtime.add(first, ORDERS, BILLS, transactional_id="a")

    assert runtime.add(second, ORDERS, BILLS, transactional_id="b").error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    assert runtime.add(second, ORDERS, transactional_id="b").error_code is ErrorCode.NONE
    assert runtime.add(first, ORDERS, BILLS, transactional_id="a").error_code is ErrorCode.NONE
    runtime.end(first, transactional_id="a")
    runtime.write_markers()
    assert runtime.add(second, ORDERS, BILLS, transactional_id="b").error_code is ErrorCode.NONE


def test_request_waiting_for_its_own_markers_is_not_rejected_by_the_limits():
    runtime = TransactionRuntime(open_transactions_max=1, open_partitions_max=1)
    waiting = runtime.add(prepared(runtime), BILLS)
    runtime.write_markers()

    assert waiting.error_code is ErrorCode.NONE


@pytest.mark.parametrize("limit", ["open_transactions_max", "open_partitions_max"])
def test_exceeded_limit_names_the_limit_that_rejected_a_transaction(limit):
    runtime = TransactionRuntime(**{limit: 1})
    runtime.add(runtime.producer("a"), transactional_id="a")
    error = runtime.add(runtime.producer("b"), transactional_id="b").error_code

    assert " 1 " in runtime.shard.exceeded_limit("b", error, partition_count=1)


def test_exceeded_limit_is_none_while_a_request_only_waits_for_markers():
    runtime = TransactionRuntime(open_partitions_max=1)
    prepared(runtime)
    transactional_id = runtime.entry().transactional_id

    assert runtime.shard.exceeded_limit(transactional_id, ErrorCode.CONCURRENT_TRANSACTIONS, partition_count=1) is None


# --- writes that need not wait ----------------------------------------------------------------------------------


def add_without_waiting(runtime, producer, *partitions, verify_only=False):
    request = AddPartitionsRequest(
        transactional_id=ID,
        producer_id=producer[0],
        producer_epoch=producer[1],
        partitions=partitions or (ORDERS,),
        verify_only=verify_only,
    )
    return runtime.shard.add_without_waiting(request, now_ms=runtime.now_ms)


def test_write_without_waiting_gets_the_records_that_add_partitions_decides():
    runtime = TransactionRuntime()
    producer = runtime.producer()

    for partitions in [(ORDERS,), (ORDERS, BILLS)]:
        before = runtime.entry()
        (record,) = add_without_waiting(runtime, producer, *partitions)
        assert runtime.entry() is before
        runtime.add(producer, *partitions)
        assert record.entry == runtime.entry()


def test_write_is_verified_only_between_the_add_of_its_partition_and_the_end():
    runtime = TransactionRuntime()
    producer_id, epoch = producer = runtime.producer()

    assert add_without_waiting(runtime, producer, verify_only=True) is None
    runtime.add(producer, ORDERS)
    assert add_without_waiting(runtime, producer, verify_only=True) == ()
    assert add_without_waiting(runtime, (producer_id + 1, epoch)) is None
    assert add_without_waiting(runtime, (producer_id, epoch + 1)) is None
    assert add_without_waiting(runtime, producer, BILLS, ORDERS, verify_only=True) is None
    runtime.shard.expect_end(ID)
    assert add_without_waiting(runtime, producer) is None


def test_write_waits_until_the_complete_record_of_protocol_1_is_committed():
    runtime = TransactionRuntime()
    producer = prepared(runtime, version=1)
    runtime.commits_at_once = False

    assert add_without_waiting(runtime, producer) is None
    runtime.write_markers()
    assert add_without_waiting(runtime, producer) is None
    runtime.commit()
    assert add_without_waiting(runtime, producer)
