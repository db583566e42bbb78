"""The producer id and epoch that InitProducerId returns for a transactional id."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from tests.support.transaction_runtime import BILLS, ORDERS, TransactionRuntime, identity


def at_epoch(epoch, **limits):
    """Build a runtime in which producer 1 is at this epoch and has no open transaction."""
    runtime = TransactionRuntime(**limits)
    runtime.last_epoch(epoch)
    return runtime


# --- ids and epochs ---------------------------------------------------------------------------------------------


def test_new_transactional_id_gets_its_own_producer_id_at_epoch_0():
    runtime = TransactionRuntime()

    assert [runtime.producer("a"), runtime.producer("b")] == [(1, 0), (2, 0)]
    assert runtime.state("a") == "Empty"


def test_init_without_a_producer_id_takes_over_at_the_next_epoch():
    runtime = TransactionRuntime()
    first = runtime.producer()

    assert runtime.producer() == (1, 1)
    assert runtime.add(first).error_code is ErrorCode.PRODUCER_FENCED


def test_response_is_sent_after_the_epoch_is_committed():
    runtime = TransactionRuntime(commits_at_once=False)
    waiting = runtime.init()

    assert not waiting.is_done
    runtime.commit()
    assert identity(waiting) == (1, 0)


def test_init_with_the_current_epoch_returns_the_next_one():  # KIP-360
    runtime = TransactionRuntime()
    producer_id, epoch = runtime.producer()

    assert identity(runtime.init(producer_id=producer_id, epoch=epoch)) == (producer_id, epoch + 1)


def test_retry_with_the_previous_epoch_gets_the_same_response_and_writes_nothing():  # KIP-360
    runtime = TransactionRuntime()
    runtime.producer()
    told = identity(runtime.init(producer_id=1, epoch=0))
    log = list(runtime.log)

    assert [identity(runtime.init(producer_id=1, epoch=0)) for _ in range(3)] == [told] * 3
    assert runtime.log == log


def test_retry_gets_the_same_response_after_a_restart():  # Kafka returns PRODUCER_FENCED
    runtime = TransactionRuntime()
    runtime.producer()
    told = identity(runtime.init(producer_id=1, epoch=0))
    runtime.crash()

    assert identity(runtime.init(producer_id=1, epoch=0)) == told


def test_init_after_a_takeover_is_fenced():  # KIP-360
    runtime = TransactionRuntime()
    producer_id, epoch = runtime.producer()
    runtime.producer()

    assert runtime.init(producer_id=producer_id, epoch=epoch).error_code is ErrorCode.PRODUCER_FENCED


def test_init_of_an_unknown_id_ignores_the_given_producer_id():
    assert identity(TransactionRuntime().init(producer_id=77, epoch=5)) == (1, 0)


# --- exhausted epochs -------------------------------------------------------------------------------------------


def test_last_epoch_of_a_producer_id_is_used():
    assert at_epoch(32_765).producer() == (1, 32_766)


@pytest.mark.parametrize("epoch", [32_766, 32_767])
def test_exhausted_epoch_gets_a_new_producer_id(epoch):
    assert at_epoch(epoch).producer() == (2, 0)


def test_init_with_the_last_epoch_gets_the_same_new_id_on_every_retry():
    runtime = at_epoch(32_766)
    told = identity(runtime.init(producer_id=1, epoch=32_766))

    assert told == (2, 0)
    for _ in range(2):
        assert identity(runtime.init(producer_id=1, epoch=32_766)) == told
        runtime.crash()


def test_retry_that_reached_the_last_epoch_gets_it_again():
    runtime = at_epoch(32_765)
    told = identity(runtime.init(producer_id=1, epoch=32_765))

    assert told == (1, 32_766)
    assert identity(runtime.init(producer_id=1, epoch=32_765)) == told


def test_init_after_a_takeover_that_rotated_the_id_is_fenced():
    runtime = at_epoch(32_766)
    runtime.producer()

    assert runtime.init(producer_id=1, epoch=32_766).error_code is ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("fields", [{}, {"producer_id": 1, "epoch": 32_766}])
def test_init_that_needs_an_unavailable_producer_id_is_retriable(fields):
    runtime = at_epoch(32_766)
    runtime.is_out_of_ids = True
    log = list(runtime.log)

    assert runtime.init(**fields).error_code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert runtime.init("another").error_code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert runtime.log == log


def test_init_after_an_end_that_rotated_the_id_always_returns_the_new_id():
    runtime = at_epoch(32_766)
    runtime.run_transaction((1, 32_766))

    for _ in range(3):
        assert identity(runtime.init(producer_id=1, epoch=32_766)) == (2, 0)
        runtime.crash()


@pytest.mark.parametrize("epoch", [0, 1, 32_765])
def test_previous_producer_id_is_fenced_at_other_epochs(epoch):
    runtime = at_epoch(32_766)
    runtime.init(producer_id=1, epoch=32_766)

    assert runtime.init(producer_id=1, epoch=epoch).error_code is ErrorCode.PRODUCER_FENCED


def test_init_with_the_next_producer_id_is_retriable_until_markers_are_written():
    runtime = at_epoch(32_766)
    runtime.add((1, 32_766))
    assert identity(runtime.end((1, 32_766))) == (2, 0)

    assert runtime.init(producer_id=2, epoch=0).error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    assert runtime.init(producer_id=3, epoch=0).error_code is ErrorCode.PRODUCER_FENCED
    runtime.write_markers()
    assert identity(runtime.init(producer_id=2, epoch=0)) == (2, 1)


# --- an open transaction ----------------------------------------------------------------------------------------


def test_takeover_aborts_the_transaction_and_is_retriable_until_markers_are_written():
    """Otherwise the new epoch could commit records of the old one."""
    runtime = TransactionRuntime()
    old = runtime.producer()
    runtime.add(old, ORDERS, BILLS)

    assert runtime.init().error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    assert runtime.state() == "PrepareAbort"
    assert runtime.init().error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    (markers,) = runtime.write_markers()
    assert (markers.is_commit, set(markers.partitions), markers.producer_epoch) == (False, {ORDERS, BILLS}, 1)
    assert runtime.producer() == (1, 2)
    assert runtime.add(old).error_code is ErrorCode.PRODUCER_FENCED
    assert runtime.end(old).error_code is ErrorCode.PRODUCER_FENCED


@pytest.mark.parametrize("version", [1, 2])
def test_takeover_abort_bumps_the_epoch_once(version):
    """KAFKA-19367: the epoch was bumped twice, and overflowed to a negative value at the maximum."""
    runtime = TransactionRuntime(transaction_version=version)
    runtime.add(runtime.producer())
    runtime.init()
    runtime.write_markers()

    assert (runtime.state(), runtime.entry().producer_epoch) == ("CompleteAbort", 1)


def test_takeover_abort_at_the_last_epoch_rotates_the_producer_id():
    """KAFKA-19367, KAFKA-20090: the last epoch had no successor."""
    runtime = at_epoch(32_766)
    runtime.add((1, 32_766))

    assert runtime.init().error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    (markers,) = runtime.write_markers()
    assert (markers.producer_id, markers.producer_epoch) == (1, 32_767)
    assert (runtime.entry().producer_id, runtime.entry().producer_epoch) == (2, 0)
    assert runtime.producer() == (2, 1)


def test_version_1_rotates_the_producer_id_on_the_next_init():
    runtime = at_epoch(32_766, transaction_version=1)
    runtime.add((1, 32_766))
    runtime.init()
    runtime.write_markers()

    assert (runtime.entry().producer_id, runtime.entry().producer_epoch) == (1, 32_767)
    assert runtime.init(producer_id=1, epoch=32_766).error_code is ErrorCode.PRODUCER_FENCED
    assert runtime.producer() == (2, 0)


def test_takeover_abort_waits_for_an_available_producer_id():
    runtime = at_epoch(32_766)
    runtime.add((1, 32_766))
    runtime.is_out_of_ids = True

    assert runtime.init().error_code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert runtime.state() == "Ongoing"


@pytest.mark.parametrize("version", [1, 2])
def test_init_during_the_producers_own_prepared_end_succeeds_later(version):
    """The only producer of an id must not be fenced by its own transaction."""
    runtime = TransactionRuntime()
    producer_id, epoch = runtime.producer()
    runtime.add((producer_id, epoch))
    runtime.end((producer_id, epoch), version=version)

    assert runtime.init(producer_id=producer_id, epoch=epoch).error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    runtime.write_markers()
    assert identity(runtime.init(producer_id=producer_id, epoch=epoch)) == (producer_id, 1)


def test_failed_group_commits_consume_no_epochs():  # KAFKA-9666
    runtime = TransactionRuntime()
    runtime.add(runtime.producer())
    runtime.commits_at_once = False

    for _ in range(40):
        waiting = runtime.init()
        runtime.fail_round()
        assert waiting.error_code is ErrorCode.NOT_COORDINATOR
    assert (runtime.state(), runtime.entry().producer_epoch) == ("Ongoing", 0)


# --- timeouts and limits ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(("asked_ms", "holds_ms"), [(1, 1_000), (999, 1_000), (1_000, 1_000), (900_000, 900_000)])
def test_short_timeout_is_raised_to_the_minimum(asked_ms, holds_ms):
    runtime = TransactionRuntime()
    runtime.producer(timeout_ms=asked_ms)

    assert runtime.entry().timeout_ms == holds_ms


@pytest.mark.parametrize("asked_ms", [0, -1, 900_001, 2**31 - 1])
def test_out_of_range_timeout_is_rejected(asked_ms):
    runtime = TransactionRuntime()

    assert runtime.init(timeout_ms=asked_ms).error_code is ErrorCode.INVALID_TRANSACTION_TIMEOUT
    assert runtime.entry() is None


@pytest.mark.parametrize(("asked_ms", "holds_ms"), [(0, 1_000), (-1, 1_000), (5_000, 5_000), (900_001, 900_000)])
def test_out_of_range_timeout_is_clamped_if_configured(asked_ms, holds_ms):
    runtime = TransactionRuntime(clamps_timeout=True)
    runtime.producer(timeout_ms=asked_ms)

    assert runtime.entry().timeout_ms == holds_ms


def test_latest_init_sets_the_timeout():
    runtime = TransactionRuntime()
    runtime.producer(timeout_ms=5_000)
    runtime.producer(timeout_ms=7_000)

    assert runtime.entry().timeout_ms == 7_000


# --- the limit on transactional ids -----------------------------------------------------------------------------


def start_in_turn(runtime, names):
    for name in names:
        runtime.advance(1)
        runtime.producer(name)


def known_ids(runtime):
    return {each.transactional_id for each in runtime.shard.transactions()}


@pytest.mark.parametrize("restarts", [False, True])
def test_new_id_at_the_limit_expires_the_longest_idle_one(restarts):
    runtime = TransactionRuntime(transactional_ids_max=3)
    start_in_turn(runtime, "abca")
    if restarts:
        runtime.crash()

    start_in_turn(runtime, "d")
    runtime.crash()

    assert known_ids(runtime) == set("acd")


def test_id_that_was_next_to_expire_is_kept_when_it_is_used_again():
    runtime = TransactionRuntime(transactional_ids_max=40)
    names = [str(number) for number in range(41)]

    start_in_turn(runtime, [*names, "1", "new"])

    assert set(names) - known_ids(runtime) == {"0", "2"}


def test_id_with_an_open_transaction_never_expires_at_the_limit():
    runtime = TransactionRuntime(transactional_ids_max=2)
    runtime.add(runtime.producer("a"), ORDERS, transactional_id="a")
    start_in_turn(runtime, "b")
    runtime.add(runtime.producer("c"), ORDERS, transactional_id="c")

    assert runtime.init("d").error_code is ErrorCode.CONCURRENT_TRANSACTIONS
    assert known_ids(runtime) == set("ac")
