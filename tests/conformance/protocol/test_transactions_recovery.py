"""Transactions after a broker restart, after their timeout, and after a test fences their producer.

An orphan is a transaction that is open in a partition but unknown to its coordinator.
"""

import asyncio
import json
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace

from exactlog.broker.coordinator import shards
from exactlog.broker.coordinator.transaction_orphans import Orphans
from exactlog.core.model.decisions import Decision, PendingResponse
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.topic_name import CONSUMER_OFFSETS, TRANSACTION_STATE
from exactlog.core.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from exactlog.core.transaction.requests import ErrorOutcome
from exactlog.core.transaction.shard import TransactionShard
from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.forgotten_commits import forget
from tests.support.isolated_reader import COMMITTED, read_on, values
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import (
    ABORT,
    COMMIT,
    TransactionalProducer,
    describe,
    list_transactions,
    write_marker,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.both_engines

NONE = ErrorCode.NONE
ID = "mine"


@pytest.fixture
def broker(request, tmp_path):
    """A broker. Tests that delete versions get the `files` engine, where each group commit is one version.

    The commit journal stores a group commit for all partitions or none, so it creates no orphans, but it may find some.
    """
    config = {"commit.engine": "files"} if "restart_on_either" in request.fixturenames else {}
    with Broker(data_dir=tmp_path, config=config | getattr(request, "param", {})) as running:
        yield running


@pytest.fixture(params=["files", "journal"])
def restart_on_either(request, broker):
    """Return a function that restarts a broker that used the `files` engine, with either engine."""

    def restart():
        broker._config = replace(broker._config, commit_engine=request.param)
        broker.restart()

    return restart


@pytest.fixture
def ask(broker):
    """Return a function that calls `work` with a new connection, because the broker may have restarted."""

    def do(work):
        with RawClient(broker.port) as raw:
            return work(raw)

    return do


def begin(raw, *, timeout_ms=60_000):
    """Return a topic, and a producer with an open transaction that has one record in it."""
    topic = raw.create_topic("topic", partitions=2)
    producer = TransactionalProducer(raw, ID, timeout_ms=timeout_ms)
    assert producer.init() is NONE
    assert producer.produce((topic, 0, b"value")) == [NONE]
    return topic, producer


def over(raw, producer):
    """Switch the producer to another connection."""
    producer.raw = raw
    return producer


def until_not_open(raw, transactional_id=ID):
    while (state := describe(raw, transactional_id).transaction_state) not in {"CompleteAbort", "CompleteCommit"}:
        assert state in {"Ongoing", "PrepareAbort", "PrepareCommit", ""}
    return state


# --- restarts -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_open_transaction_survives_a_crash_and_is_ended_by_its_producer(broker, ask, outcome):
    topic, producer = ask(begin)
    broker.kill()
    broker.restart()

    with RawClient(broker.port) as raw:
        assert over(raw, producer).produce((topic, 0, b"more")) == [NONE]
        assert read_on(raw, topic) == []
        assert producer.end(outcome) is NONE
        until_not_open(raw)

        assert values(read_on(raw, topic)) == ([b"value", b"more"] if outcome is COMMIT else [])


def test_orphan_is_aborted_and_its_retry_is_fenced(broker, ask, restart_on_either):
    topic, producer = ask(begin)
    broker.kill()
    forget(broker, TRANSACTION_STATE, versions=1)
    restart_on_either()

    with RawClient(broker.port) as raw:
        assert read_on(raw, topic) == []
        assert raw.list_offset(topic, -1, isolation_level=COMMITTED).offset == 2  # after the marker
        over(raw, producer)
        producer_id = producer.producer_id
        producer.become(-1, -1).become(producer_id, 0)
        assert producer.produce((topic, 0, b"value")) == [ErrorCode.INVALID_PRODUCER_EPOCH]
        assert producer.end(COMMIT) is ErrorCode.PRODUCER_FENCED
        assert producer.init() is NONE
        assert producer.epoch == 2
        assert producer.produce((topic, 0, b"again")) == [NONE]
        assert producer.end(COMMIT) is NONE
        until_not_open(raw)
        assert values(read_on(raw, topic)) == [b"again"]


def test_orphan_of_an_unknown_producer_is_aborted(broker, ask, restart_on_either):
    topic, producer = ask(begin)
    broker.kill()
    forget(broker, TRANSACTION_STATE, versions=2)
    restart_on_either()

    with RawClient(broker.port) as raw:
        assert list_transactions(raw).transaction_states == ()
        assert read_on(raw, topic) == []
        assert raw.list_offset(topic, -1, isolation_level=COMMITTED).offset == 2
        assert over(raw, producer).produce((topic, 0, b"more")) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]


def test_pending_offsets_of_an_orphan_are_dropped(broker, ask, restart_on_either):
    with RawClient(broker.port) as raw:
        topic = raw.create_topic("topic")
        producer = TransactionalProducer(raw, ID)
        producer.init()
        assert producer.commit_offsets("group", topic, 7) is NONE
    broker.kill()
    forget(broker, TRANSACTION_STATE, versions=1)
    restart_on_either()

    with RawClient(broker.port) as raw:
        asked = OffsetFetchRequestTopic(name=topic.name, partition_indexes=(0,))
        response = raw.ask(OffsetFetchRequest(group_id="group", topics=(asked,), require_stable=True), 7)
        assert (response.error_code, response.topics[0].partitions[0].error_code) == (0, 0)
        assert response.topics[0].partitions[0].committed_offset == -1
        over(raw, producer)
        assert producer.commit_offsets("group", topic, 7) is ErrorCode.INVALID_PRODUCER_EPOCH


def test_orphan_is_aborted_in_all_of_its_partitions(broker, ask, restart_on_either):
    with RawClient(broker.port) as raw:
        topic, producer = begin(raw)
        assert producer.produce((topic, 1, b"value")) == [NONE]
    broker.kill()
    forget(broker, TRANSACTION_STATE, versions=2)
    restart_on_either()

    with RawClient(broker.port) as raw:
        for partition in range(2):
            assert raw.list_offset(topic, -1, partition=partition, isolation_level=COMMITTED).offset == 2


def test_orphans_in_concurrently_opened_partitions_are_all_aborted(broker, ask, restart_on_either, monkeypatch):
    with RawClient(broker.port) as raw:
        topic = raw.create_topic("topic", partitions=5)
        producer = TransactionalProducer(raw, ID)
        producer.init()
        assert producer.produce(*[(topic, index, b"value") for index in range(5)]) == [NONE] * 5
    broker.kill()
    forget(broker, TRANSACTION_STATE, versions=1)
    load_shard, are_awaited = shards.load_shard, asyncio.Event()

    async def load_when_all_wait(*args, **fields):
        await are_awaited.wait()
        return await load_shard(*args, **fields)

    monkeypatch.setattr(shards, "load_shard", load_when_all_wait)
    waiting = count(1)
    end_in = Orphans.end_in

    async def end_when_all_wait(orphans, partition):
        if partition.open_transactions() and next(waiting) == 5:
            are_awaited.set()
        await end_in(orphans, partition)

    monkeypatch.setattr(Orphans, "end_in", end_when_all_wait)
    restart_on_either()

    with RawClient(broker.port) as raw:
        producer_id = producer.producer_id
        over(raw, producer).become(-1, -1).become(producer_id, 0)
        resent = producer.produce(*[(topic, index, b"value") for index in range(5)])
        assert resent == [ErrorCode.INVALID_PRODUCER_EPOCH] * 5
        for index in range(5):
            assert raw.list_offset(topic, -1, partition=index, isolation_level=COMMITTED).offset == 2


def test_partition_is_not_served_until_its_orphans_are_aborted(broker, ask, restart_on_either, monkeypatch):
    """The coordinator rejects the abort twice. Meanwhile, a retry must not be acknowledged as a duplicate."""
    topic, producer = ask(begin)
    broker.kill()
    forget(broker, TRANSACTION_STATE, versions=1)
    abort_orphan, times = TransactionShard.abort_orphan, count(1)

    def reject_twice(shard, producer_id, epoch, partition, waiter, *, now_ms):
        if next(times) <= 2:
            return Decision(responses=(PendingResponse(waiter, ErrorOutcome(ErrorCode.NOT_COORDINATOR)),))
        return abort_orphan(shard, producer_id, epoch, partition, waiter, now_ms=now_ms)

    monkeypatch.setattr(TransactionShard, "abort_orphan", reject_twice)
    restart_on_either()

    with RawClient(broker.port) as raw:
        producer_id = producer.producer_id
        over(raw, producer).become(-1, -1).become(producer_id, 0)
        assert producer.produce((topic, 0, b"value")) == [ErrorCode.INVALID_PRODUCER_EPOCH]
        assert raw.list_offset(topic, -1, isolation_level=COMMITTED).offset == 2


def test_orphan_that_cannot_be_aborted_does_not_block_other_writers(broker, ask, restart_on_either):
    """A manually written marker with a future coordinator epoch has fenced the coordinator from the partition."""
    with RawClient(broker.port) as raw:
        topic, producer = begin(raw)
        assert write_marker(raw, topic, *producer.identity, ABORT, coordinator_epoch=2**31 - 1) is NONE
        assert producer.produce((topic, 0, b"orphan")) == [NONE]
    broker.kill()
    forget(broker, TRANSACTION_STATE, versions=1)
    restart_on_either()

    with RawClient(broker.port) as raw:
        other = TransactionalProducer(raw, "other")
        assert other.init() is NONE
        assert other.produce((topic, 0, b"value")) == [NONE]
        assert raw.list_offset(topic, -1, isolation_level=COMMITTED).offset == 2, "only a manual marker ends it"
        assert write_marker(raw, topic, *producer.identity, ABORT, coordinator_epoch=2**31 - 1) is NONE
        assert other.end(COMMIT) is NONE
        until_not_open(raw, "other")
        assert values(read_on(raw, topic)) == [b"value"]


# --- timeouts -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_restarted", [False, True])
def test_timed_out_transaction_is_aborted_and_its_producer_fenced(broker, ask, is_restarted):
    topic, producer = ask(lambda raw: begin(raw, timeout_ms=5_000))
    if is_restarted:
        broker.kill()
        broker.restart()
        wait_until(lambda: broker.metrics()["exactlog_transactional_ids"] != 0)  # the shard loads without any request
    broker.clock.advance_ms(4_000)
    with RawClient(broker.port) as raw:
        assert describe(raw, ID).transaction_state == "Ongoing"

    broker.clock.advance_ms(15_000)

    with RawClient(broker.port) as raw:
        assert until_not_open(raw) == "CompleteAbort"
        assert read_on(raw, topic) == []
        assert over(raw, producer).produce((topic, 0, b"late")) == [ErrorCode.INVALID_PRODUCER_EPOCH]
        assert producer.end(COMMIT) is ErrorCode.PRODUCER_FENCED
    assert broker.metrics()["exactlog_transactions_timed_out_total"] == 1


@pytest.mark.parametrize("broker", [KAFKA_EXPIRY], indirect=True)
def test_unused_transactional_id_expires(broker, ask):
    topic, producer = ask(begin)
    ask(lambda raw: over(raw, producer).end(COMMIT))
    ask(until_not_open)

    broker.clock.advance_ms(8 * 24 * 3_600_000)

    with RawClient(broker.port) as raw:
        assert list_transactions(raw).transaction_states == ()
        assert over(raw, producer).produce((topic, 0, b"value")) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]


# --- fault injection and observability ------------------------------------------------------------------------------


def test_fence_fault_aborts_the_transaction_and_fences_its_producer(broker, ask):
    topic, producer = ask(begin)

    broker.faults.fence(ID)

    with RawClient(broker.port) as raw:
        assert until_not_open(raw) == "CompleteAbort"
        assert over(raw, producer).produce((topic, 0, b"late")) == [ErrorCode.INVALID_PRODUCER_EPOCH]
        assert read_on(raw, topic) == []


def test_fence_fault_rejects_an_unknown_transactional_id(broker):
    with pytest.raises(KafkaError) as rejected:
        broker.faults.fence("nobody")

    assert rejected.value.error_code is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND


def exported(broker):
    path = Path(broker.data_dir) / "transactions" / "transactions.json"
    return {found["transactional_id"]: found for found in json.loads(path.read_text())["transactions"]}


def test_export_is_written_every_second_and_at_shutdown(broker, ask):
    _, producer = ask(begin)
    broker.clock.advance_ms(1_000)
    path = Path(broker.data_dir) / "transactions" / "transactions.json"
    while not path.exists() or exported(broker)[ID]["state"] != "Ongoing":
        broker.clock.advance_ms(1_000)
    assert exported(broker)[ID]["partitions"] == [{"topic": "topic", "partition": 0}]

    ask(lambda raw: over(raw, producer).end(COMMIT))
    ask(until_not_open)
    broker.restart()

    found = exported(broker)[ID]
    assert (found["state"], found["producer_epoch"], found["partitions"]) == ("CompleteCommit", 1, [])
    assert [child.name for child in path.parent.iterdir()] == ["transactions.json"]


def test_metrics_count_transactions(broker, ask):
    topic, producer = ask(begin)
    assert broker.metrics()["exactlog_transactions_open"] == 1
    with RawClient(broker.port) as raw:
        assert over(raw, producer).end(COMMIT) is NONE
        until_not_open(raw)
        producer.produce((topic, 0, b"value"))
        assert producer.end(ABORT) is NONE
        until_not_open(raw)
        wait_until(lambda: describe(raw, ID).transaction_state == "CompleteAbort")

    metrics = broker.metrics()

    assert metrics["exactlog_transactions_open"] == 0
    assert metrics["exactlog_transactional_ids"] == 1
    assert metrics["exactlog_transactions_committed_total"] == 1
    assert metrics["exactlog_transactions_aborted_total"] == 1


def test_internal_topics_are_created_on_first_use(broker, ask):
    assert not (Path(broker.data_dir) / f"topic={TRANSACTION_STATE}-part=0").exists()

    ask(begin)

    assert (Path(broker.data_dir) / f"topic={TRANSACTION_STATE}-part=0").exists()
    assert not (Path(broker.data_dir) / f"topic={CONSUMER_OFFSETS}-part=0").exists()
