"""The order of a transaction's steps, and the handling of their failures."""

import asyncio
from functools import partial

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError, InvariantError
from exactlog.eos import (
    AbortableError,
    FatalError,
    FencedError,
    OutcomeUnknownError,
    RebalancedError,
    RetriableError,
    SyncTransaction,
    Transaction,
    steps,
)
from exactlog.eos.consumer_state import Membership
from exactlog.eos.steps import RETRY_PAUSE_S, finished
from tests.unit.eos.scripted_client import PLACE, ScriptedClient

TIMEOUT_MS = 1_000
COMMITTED = ["begin", ("send", b"v"), "deliver", ("send_offsets", {PLACE: 17}), "commit"]
TAKEN_BACK = ["abort", "rewind"]


@pytest.fixture
def client(monkeypatch):
    client = ScriptedClient()
    monkeypatch.setattr(steps, "monotonic", lambda: client.now_s)
    return client


def bill(txn):
    txn.use_offsets({PLACE: 17})
    return txn.send("invoices", b"v")


def run_block(client, body=bill):
    with SyncTransaction(client, timeout_ms=TIMEOUT_MS, retries=0) as txn:
        body(txn)


def test_block_begins_sends_delivers_adds_offsets_and_commits(client):
    run_block(client)

    assert client.asked == COMMITTED


def test_no_offsets_are_sent_without_a_consumer():
    client = ScriptedClient(has_consumer=False)

    run_block(client, lambda txn: txn.send("invoices", b"v"))

    assert client.asked == ["begin", ("send", b"v"), "deliver", "commit"]


def test_latest_offset_of_a_partition_wins(client):
    run_block(client, lambda txn: (txn.use_offsets({PLACE: 3}), txn.use_offsets({PLACE: 4})))

    assert client.asked == ["begin", "deliver", ("send_offsets", {PLACE: 4}), "commit"]


def test_explicit_offsets_may_be_empty(client):
    run_block(client, lambda txn: txn.use_offsets({}))

    assert client.asked == ["begin", "deliver", "commit"]


def test_explicit_offsets_apply_to_one_block(client):
    txn = SyncTransaction(client, timeout_ms=TIMEOUT_MS, retries=0)
    with txn:
        txn.use_offsets({PLACE: 3})
    with txn:
        pass

    assert client.asked[-4:] == ["commit", "begin", "deliver", "commit"]


@pytest.mark.parametrize("error", [ValueError("mine"), KeyboardInterrupt(), RetriableError("mine")])
def test_block_error_aborts_rewinds_and_propagates(client, error):
    def fail(_txn):
        raise error

    with pytest.raises(type(error)) as caught:
        run_block(client, fail)

    assert caught.value is error
    assert client.asked == ["begin", *TAKEN_BACK]


@pytest.mark.parametrize("step", ["deliver", "send_offsets", "commit"])
def test_abortable_error_in_any_step_rolls_back(client, step):
    client.fail(step, AbortableError)

    with pytest.raises(AbortableError) as caught:
        run_block(client)

    assert type(caught.value.__cause__).__name__ == "ClientError"
    assert client.asked[-2:] == TAKEN_BACK


@pytest.mark.parametrize("meaning", [FencedError, OutcomeUnknownError])
def test_fenced_producer_does_not_abort(client, meaning):
    client.fail("commit", meaning)

    with pytest.raises(meaning):
        run_block(client)

    assert "abort" not in client.asked


def test_fenced_producers_consumer_is_rewound(client):
    client.fail("commit", FencedError)

    with pytest.raises(FencedError):
        run_block(client)

    assert client.asked[-1] == "rewind"


def test_abort_is_attempted_after_a_fatal_error(client):
    client.fail("deliver", FatalError)
    client.fail("abort", FatalError)

    with pytest.raises(FatalError, match="deliver"):
        run_block(client)

    assert client.asked[-2:] == TAKEN_BACK


@pytest.mark.parametrize("step", ["begin", "send_offsets", "commit"])
def test_transient_error_is_retried(client, step):
    client.fail(step, RetriableError, times=3)

    run_block(client)

    assert [asked for asked in client.asked if step in asked] != []
    assert client.asked.count("commit") == (4 if step == "commit" else 1)
    assert client.now_s == pytest.approx(3 * RETRY_PAUSE_S)


def test_begin_fails_after_the_timeout(client):
    client.fail("begin", RetriableError, times=100)

    with pytest.raises(RetriableError):
        run_block(client)

    assert set(client.asked[:-1]) == {"begin"}
    assert client.asked[-1] == "rewind"
    assert client.now_s < TIMEOUT_MS / 1000


def test_unconfirmed_commit_is_neither_aborted_nor_rewound(client):
    client.fail("commit", RetriableError, times=100)

    with pytest.raises(OutcomeUnknownError) as caught:
        run_block(client)

    assert not caught.value.retryable
    assert "committed offsets" in caught.value.hint
    assert set(client.asked[4:]) == {"commit"}


def test_fencing_after_a_commit_timeout_is_an_unknown_outcome(client):
    client.fail("commit", RetriableError, FencedError)

    with pytest.raises(OutcomeUnknownError):
        run_block(client)

    assert client.asked[-2:] == ["commit", "commit"]  # no abort and no rewind follow


@pytest.mark.parametrize("meaning", [RetriableError, AbortableError])
def test_failed_abort_is_fatal(client, meaning):
    client.fail("deliver", AbortableError)
    client.fail("abort", meaning, times=100)

    with pytest.raises(FatalError, match="aborted") as caught:
        run_block(client)

    assert "AbortableError" in caught.value.__notes__[-1]
    assert client.asked[-1] == "rewind"


def test_failed_rewind_is_reported(client):
    client.fail("deliver", AbortableError)
    client.fail("rewind", AbortableError)

    with pytest.raises(FatalError, match="rewound") as caught:
        run_block(client)

    assert "consumer" in caught.value.hint


def test_interrupt_propagates_with_a_note(client):
    client.fail("abort", FencedError)

    def interrupt(_txn):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt) as caught:
        run_block(client, interrupt)

    assert "abort" in caught.value.__notes__[-1]


@pytest.mark.parametrize(
    "has", [Membership("generation 2", frozenset({PLACE})), Membership("generation 1", frozenset())]
)
def test_changed_membership_prevents_the_commit(client, has):
    def rebalance(_txn):
        client.has = has

    with pytest.raises(RebalancedError):
        run_block(client, rebalance)

    assert client.asked == ["begin", "deliver", *TAKEN_BACK]


def test_offsets_of_unassigned_partitions_are_rejected(client):
    with pytest.raises(RebalancedError, match="payments"):
        run_block(client, lambda txn: txn.use_offsets({("payments", 0): 1}))

    assert client.asked[-2:] == TAKEN_BACK


def test_run_retries_retryable_errors_up_to_the_limit(client, monkeypatch):
    monkeypatch.setattr("exactlog.eos.blocks.sleep", lambda _: None)
    client.fail("commit", AbortableError, times=3)

    with pytest.raises(AbortableError):
        SyncTransaction(client, timeout_ms=TIMEOUT_MS, retries=1).run(lambda txn: txn.send("invoices", b"v"))
    result = SyncTransaction(client, timeout_ms=TIMEOUT_MS, retries=1).run(lambda _txn: "result")

    assert result == "result"
    assert client.asked.count("begin") == 4


@pytest.mark.parametrize("error", [ValueError, FencedError])
def test_run_does_not_retry_other_errors(client, error):
    def fail(_txn):
        raise error("no")

    with pytest.raises(error):
        SyncTransaction(client, timeout_ms=TIMEOUT_MS, retries=5).run(fail)

    assert client.asked.count("begin") == 1


async def test_async_block_takes_the_same_steps(client):
    async def work(txn):
        await bill(txn)
        return "result"

    result = await Transaction(client, timeout_ms=TIMEOUT_MS, retries=1).run(work)

    assert result == "result"
    assert client.asked == COMMITTED


async def test_cancelled_block_finishes_ending_the_transaction(client):
    is_committing, may_commit = asyncio.Event(), asyncio.Event()

    async def commit(*, timeout_s):
        is_committing.set()
        await may_commit.wait()
        client.asked.append("commit")

    client.commit = commit

    async def block():
        async with Transaction(client, timeout_ms=TIMEOUT_MS, retries=0):
            pass

    task = asyncio.ensure_future(block())
    await is_committing.wait()
    task.cancel()
    await asyncio.sleep(0)
    may_commit.set()
    with pytest.raises(asyncio.CancelledError):
        await task

    assert client.asked[-1] == "commit"


async def test_cancellation_during_begin_leaves_nothing_open(client):
    has_begun, may_begin = asyncio.Event(), asyncio.Event()

    async def begin(*, timeout_s):
        has_begun.set()
        await may_begin.wait()

    client.begin = begin
    task = asyncio.ensure_future(Transaction(client, timeout_ms=TIMEOUT_MS, retries=0).__aenter__())
    await has_begun.wait()
    task.cancel()
    await asyncio.sleep(0)
    may_begin.set()
    with pytest.raises(asyncio.CancelledError):
        await task

    assert client.asked == TAKEN_BACK


@pytest.mark.parametrize("step", ["begin", "deliver", "send_offsets", "commit"])
async def test_run_does_not_retry_after_cancellation(client, step):
    client.fail(step, AbortableError)
    failing = getattr(client, step)

    async def cancel_and_fail(*arguments, **options):
        setattr(client, step, failing)
        task.cancel()
        await failing(*arguments, **options)

    setattr(client, step, cancel_and_fail)
    block = Transaction(client, timeout_ms=TIMEOUT_MS, retries=1)
    task = asyncio.create_task(block.run(bill))
    with pytest.raises(asyncio.CancelledError):
        await task

    assert client.asked.count("begin") == 1
    assert client.asked[-2:] == (["begin", "rewind"] if step == "begin" else TAKEN_BACK)


def test_with_block_rejects_retries(client):
    with pytest.raises(ConfigError, match="`with`"):
        SyncTransaction(client, timeout_ms=TIMEOUT_MS, retries=1).__enter__()


@pytest.mark.parametrize("arguments", [{"timeout_ms": 0, "retries": 0}, {"timeout_ms": 1, "retries": -1}])
def test_invalid_timeout_and_retries_are_rejected(client, arguments):
    with pytest.raises(ConfigError):
        SyncTransaction(client, **arguments)


def test_blocking_client_that_suspends_is_a_bug():
    with pytest.raises(InvariantError):
        finished(asyncio.sleep(0))


def test_abort_that_fails_after_a_denial_reports_the_denial(client):
    """This is how librdkafka before 2.17 ends a transaction whose first partition was denied."""
    client.fail("deliver", partial(AbortableError, kafka_error=ErrorCode.TOPIC_AUTHORIZATION_FAILED))
    client.fail("abort", partial(FatalError, kafka_error=ErrorCode.INVALID_TXN_STATE))

    with pytest.raises(FatalError, match="a record was not delivered") as caught:
        run_block(client)

    assert caught.value.kafka_error is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert caught.value.hint.startswith("correct the cause")
