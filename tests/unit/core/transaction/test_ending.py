"""EndTxn in both protocol versions, and completion after the markers are written."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.transaction.requests import EndRequest
from tests.support.group_runtime import Waiting
from tests.support.transaction_runtime import BILLS, ORDERS, TransactionRuntime, identity

NOBODY = (-1, -1)


def told(waiting):
    return waiting.error_code, waiting.outcome.producer_id, waiting.outcome.producer_epoch


# --- ending a transaction ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(("version", "epoch"), [(1, 0), (2, 1)])
@pytest.mark.parametrize("is_commit", [True, False])
def test_end_prepares_then_writes_markers_then_completes(version, epoch, is_commit):
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer, ORDERS, BILLS)

    runtime.end(producer, is_commit=is_commit, version=version)
    outcome = "Commit" if is_commit else "Abort"
    assert runtime.state() == f"Prepare{outcome}"
    (markers,) = runtime.write_markers()
    assert (markers.producer_id, markers.producer_epoch, markers.is_commit) == (1, epoch, is_commit)
    assert (markers.partitions, markers.transaction_version) == ((BILLS, ORDERS), version)
    assert (runtime.state(), runtime.entry().partitions) == (f"Complete{outcome}", ())


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("is_commit", [True, False])
@pytest.mark.parametrize("epoch", [0, 32_766])
def test_end_with_appended_markers_writes_one_record_with_the_same_result(version, is_commit, epoch):
    in_steps, at_once = TransactionRuntime(), TransactionRuntime()
    for runtime in (in_steps, at_once):
        producer = runtime.last_epoch(epoch)
        runtime.add(producer, ORDERS, BILLS)
    expected = in_steps.end(producer, is_commit=is_commit, version=version)
    appended = []

    def append_markers(effect):
        appended.append(effect)
        return True

    ended = at_once.end(producer, is_commit=is_commit, version=version, append_markers=append_markers)

    assert (told(ended), appended, at_once.effects) == (told(expected), in_steps.write_markers(), [])
    assert at_once.log == [*in_steps.log[:-2], in_steps.log[-1]]


def test_end_is_prepared_if_its_markers_cannot_be_appended():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)

    runtime.end(producer, append_markers=lambda _: False)

    assert (runtime.state(), len(runtime.effects)) == ("PrepareCommit", 1)


def test_ends_in_one_decision_have_the_results_of_separate_decisions():
    """The requests are two commits, an abort whose markers must wait, a retry and a fenced commit."""
    results = []
    for together in (False, True):
        runtime = TransactionRuntime()
        producers = {name: runtime.producer(name) for name in "abc"}
        for name, producer in producers.items():
            runtime.add(producer, transactional_id=name)
        ends = [
            (
                EndRequest(
                    transactional_id=name,
                    producer_id=producers[name][0],
                    producer_epoch=producers[name][1] + ahead,
                    is_commit=name != "c",
                    transaction_version=2,
                ),
                Waiting(name),
            )
            for name, ahead in [("a", 0), ("c", 0), ("b", 0), ("a", 0), ("b", 5)]
        ]
        for request, _ in ends:
            runtime.shard.expect_end(request.transactional_id)
        for part in [ends] if together else [[end] for end in ends]:
            decision = runtime.shard.end(part, append_markers=lambda markers: markers.is_commit, now_ms=runtime.now_ms)
            runtime.carry_out(decision)
        assert [runtime.shard.is_ending(name) for name in "abc"] == [False, False, True]
        results.append(([waiting.outcome for _, waiting in ends], runtime.log, runtime.effects))

    assert results[0] == results[1]
    assert [outcome.error_code.name for outcome in results[1][0]] == ["NONE"] * 4 + ["PRODUCER_FENCED"]


def test_rejected_end_appends_no_markers():
    runtime = TransactionRuntime()

    ended = runtime.end(runtime.producer(), append_markers=lambda _: pytest.fail("no transaction is open"))

    assert ended.error_code is ErrorCode.INVALID_TXN_STATE


def test_transaction_is_open_again_if_the_group_commit_with_its_markers_fails():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)
    runtime.commits_at_once = False
    ended = runtime.end(producer, append_markers=lambda _: True)

    runtime.fail_round()

    assert (ended.error_code, runtime.state(), runtime.effects) == (ErrorCode.NOT_COORDINATOR, "Ongoing", [])


def test_markers_are_not_written_before_the_outcome_is_committed():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)
    runtime.commits_at_once = False
    ended = runtime.end(producer)

    assert (ended.is_done, runtime.effects) == (False, [])
    runtime.commit()
    assert (ended.is_done, len(runtime.effects)) == (True, 1)


def test_version_2_responds_with_the_next_epoch_before_markers_are_written():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)

    assert told(runtime.end(producer)) == (ErrorCode.NONE, 1, 1)
    assert runtime.state() == "PrepareCommit"


def test_version_1_returns_no_producer_id_and_keeps_the_epoch():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)

    assert told(runtime.end(producer, version=1)) == (ErrorCode.NONE, *NOBODY)
    runtime.write_markers()
    assert runtime.add(producer).error_code is ErrorCode.NONE


def test_client_version_can_change_between_transactions():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    for version, epoch in ((1, 0), (2, 1), (1, 1), (1, 1), (2, 2)):
        producer = runtime.run_transaction(producer, version=version)
        assert producer == (1, epoch)


# --- retries ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_commit", [True, False])
def test_retry_gets_the_same_response_and_writes_nothing(is_commit):
    runtime = TransactionRuntime()
    producer = runtime.producer()
    following = runtime.run_transaction(producer, is_commit=is_commit)
    log = list(runtime.log)

    for _ in range(3):
        assert identity(runtime.end(producer, is_commit=is_commit)) == following
        runtime.crash()
    assert runtime.log == log
    assert runtime.effects == []


def test_late_end_does_not_affect_the_next_transaction_in_version_2():
    """KAFKA-17754: a delayed EndTxn ended the next transaction."""
    runtime = TransactionRuntime()
    producer = runtime.producer()
    following = runtime.run_transaction(producer)
    runtime.add(following, BILLS)

    for is_commit in (True, False):
        assert runtime.end(producer, is_commit=is_commit).error_code is ErrorCode.PRODUCER_FENCED
    assert (runtime.state(), runtime.entry().partitions) == ("Ongoing", (BILLS,))


def test_retry_with_the_opposite_outcome_is_rejected():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.run_transaction(producer)

    assert identity(runtime.end(producer)) == (1, 1)
    assert runtime.end(producer, is_commit=False).error_code is ErrorCode.INVALID_TXN_STATE
    assert runtime.effects == []


def test_commit_after_a_timeout_abort_is_fenced():
    """KAFKA-20785: the commit got INVALID_TXN_STATE instead."""
    runtime = TransactionRuntime()
    producer = runtime.producer(timeout_ms=5_000)
    runtime.add(producer)
    runtime.advance(20_001)

    assert runtime.end(producer).error_code is ErrorCode.PRODUCER_FENCED  # also while the markers are being written
    runtime.write_markers()
    assert runtime.end(producer).error_code is ErrorCode.PRODUCER_FENCED
    assert identity(runtime.end(producer, is_commit=False)) == (1, 1)


# --- empty aborts -----------------------------------------------------------------------------------------------


def test_empty_abort_bumps_the_epoch_each_time():
    """KIP-890 requires a new epoch even if no transaction is open."""
    runtime = TransactionRuntime()
    producer = runtime.producer()
    for epoch in (1, 2, 3):
        ended = runtime.end(producer, is_commit=False)
        (markers,) = runtime.write_markers()
        producer = identity(ended)
        assert (producer, markers.partitions, runtime.state()) == ((1, epoch), (), "CompleteAbort")


def test_empty_abort_uses_the_current_time_as_its_start():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.advance(700)
    runtime.end(producer, is_commit=False)

    assert runtime.entry().start_time_ms == runtime.now_ms


def test_empty_abort_right_after_a_commit_does_not_fence_the_producer():
    """KAFKA-18464: the producer fenced itself."""
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)
    following = identity(runtime.end(producer))

    assert runtime.end(following, is_commit=False).error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    runtime.write_markers()
    assert identity(runtime.end(following, is_commit=False)) == (1, 2)


# --- exhausted epochs -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_commit", [True, False])
def test_end_at_the_last_epoch_returns_a_new_producer_id(is_commit):
    runtime = TransactionRuntime()
    producer = runtime.last_epoch()
    runtime.add(producer)
    ended = runtime.end(producer, is_commit=is_commit)

    assert identity(ended) == (2, 0)
    assert (runtime.entry().producer_id, runtime.entry().producer_epoch) == (1, 32_767)
    (markers,) = runtime.write_markers()
    assert (markers.producer_id, markers.producer_epoch) == (1, 32_767)
    assert (runtime.entry().producer_id, runtime.entry().producer_epoch) == (2, 0)
    assert runtime.entry().last_producer_epoch == 32_766


def test_retry_across_a_producer_id_rotation_gets_the_same_response():
    runtime = TransactionRuntime()
    producer = runtime.last_epoch()
    runtime.add(producer)
    runtime.end(producer)

    assert runtime.end(producer).error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    assert runtime.end((2, 0), is_commit=False).error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    runtime.write_markers()
    for _ in range(2):
        assert identity(runtime.end(producer)) == (2, 0)
        assert runtime.end(producer, is_commit=False).error_code is ErrorCode.INVALID_TXN_STATE
        runtime.crash()
    runtime.add((2, 0))
    assert runtime.end(producer).error_code is ErrorCode.INVALID_PRODUCER_ID_MAPPING


@pytest.mark.parametrize("version", [1, 2])
def test_timeout_at_the_last_epoch_and_a_late_abort_end_the_transaction(version):
    """KAFKA-20090: the transaction stayed open forever."""
    runtime = TransactionRuntime(transaction_version=version)
    producer = runtime.last_epoch()
    runtime.add(producer)
    runtime.advance(80_000)
    assert runtime.state() == "PrepareAbort"

    assert runtime.end(producer, is_commit=False, version=version).error_code in {
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.PRODUCER_FENCED,
    }
    runtime.write_markers()
    late = runtime.end(producer, is_commit=False, version=version)
    assert told(late) == ((ErrorCode.NONE, 2, 0) if version == 2 else (ErrorCode.PRODUCER_FENCED, *NOBODY))
    assert runtime.producer()[0] == 2


@pytest.mark.parametrize("is_open", [True, False])
def test_end_that_needs_an_unavailable_producer_id_is_retriable(is_open):
    runtime = TransactionRuntime()
    producer = runtime.last_epoch()
    if is_open:
        runtime.add(producer)
    runtime.is_out_of_ids = True
    state = runtime.state()

    assert told(runtime.end(producer, is_commit=False)) == (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, *NOBODY)
    assert runtime.state() == state


def test_requests_at_the_marker_only_epoch_are_fenced():
    runtime = TransactionRuntime(transaction_version=1)
    runtime.add(runtime.last_epoch())
    runtime.fence()
    runtime.write_markers()
    producer = (1, 32_767)
    assert (runtime.entry().producer_id, runtime.entry().producer_epoch) == producer

    assert runtime.add(producer).error_code is ErrorCode.PRODUCER_FENCED
    for version in (1, 2):
        assert runtime.end(producer, is_commit=False, version=version).error_code is ErrorCode.PRODUCER_FENCED


# --- markers ----------------------------------------------------------------------------------------------------


def test_markers_reported_twice_change_nothing():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)
    runtime.end(producer)
    (markers,) = runtime.write_markers()

    assert runtime.markers_written(markers).records == ()
    runtime.add((1, 1))
    assert runtime.markers_written(markers).records == ()
    assert runtime.state() == "Ongoing"


def test_markers_of_an_earlier_transaction_do_not_complete_a_later_one():
    runtime = TransactionRuntime()
    producer = runtime.producer()
    runtime.add(producer)
    runtime.end(producer)
    (markers,) = runtime.write_markers()
    runtime.add((1, 1))
    runtime.end((1, 1))

    assert runtime.markers_written(markers).records == ()
    assert runtime.state() == "PrepareCommit"


def test_markers_of_an_unknown_transactional_id_are_ignored():
    runtime = TransactionRuntime()
    runtime.add(runtime.producer())
    runtime.end((1, 0))
    (markers,) = runtime.effects
    runtime.log.clear()
    runtime.crash()

    assert runtime.markers_written(markers).records == ()
