"""Retention does not take a record whose timestamp is in seconds for one of 1970."""

import pytest

from exactlog.client import NewRecord, TopicPartition
from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.waiting import wait_until
from tests.support.wrong_clock import DAY_MS, HOUR_MS, MINUTE_MS, YEAR_MS, Machine, World, with_client

SECONDS = 1_800_000_000


@pytest.fixture
def machine(monkeypatch):
    return Machine(World(monkeypatch))


def write(broker, value, timestamp_ms=SECONDS, *, topic="orders", partition=0):
    records = [NewRecord(value, b"key", timestamp_ms=timestamp_ms)]
    with_client(broker, lambda client: client.produce(topic, records, partition=partition))


def stored(broker, topic="orders"):
    return [record.value for record in broker.records(topic)]


def log_start(broker):
    orders = TopicPartition("orders", 0)
    return with_client(broker, lambda client: client.describe_histories([orders]))[orders].start_offset


def warned_topics(caplog):
    return sorted(record.args[0] for record in caplog.records if "look like seconds" in record.getMessage())


@pytest.mark.parametrize("policy", ["delete", "compact,delete"])
def test_record_is_kept_for_the_retention_time_across_a_restart(machine, tmp_path, policy):
    with machine.broker(tmp_path) as broker:
        broker.create_topic("orders", config={"cleanup.policy": policy})
        write(broker, b"tea")
        machine.run_for(10 * MINUTE_MS)
        machine.run_for(3 * DAY_MS)
        broker.restart()
        machine.run_for(3 * DAY_MS)
        assert stored(broker) == [b"tea"]
        machine.run_for(2 * DAY_MS)
        wait_until(lambda: log_start(broker) == 1)  # during a compaction, retention waits for the end of its pass
        assert stored(broker) == []


def test_old_records_expire_while_the_producer_keeps_writing():
    with Broker(config=KAFKA_EXPIRY) as broker:
        broker.create_topic("orders", config={"retention.ms": 3 * DAY_MS - HOUR_MS, "segment.ms": DAY_MS})
        for day in range(6):
            write(broker, b"%d" % day, SECONDS + day * 86_400)
            broker.clock.advance_ms(10 * MINUTE_MS)
            broker.clock.advance_ms(DAY_MS)
        assert stored(broker) == [b"4", b"5"]


def test_new_record_does_not_expire_with_an_earlier_one_in_milliseconds():
    with Broker(config=KAFKA_EXPIRY) as broker:
        broker.produce("orders", b"first")
        broker.clock.advance_ms(7 * DAY_MS - HOUR_MS)
        write(broker, b"new")
        for duration_ms in (2 * HOUR_MS, 6 * DAY_MS):
            broker.clock.advance_ms(duration_ms)
            assert stored(broker) == [b"first", b"new"]
        broker.clock.advance_ms(2 * DAY_MS)
        assert stored(broker) == []


@pytest.mark.parametrize("error_ms", [YEAR_MS, -YEAR_MS])
def test_record_is_kept_and_not_dated_while_the_clock_is_in_doubt(machine, tmp_path, error_ms):
    with machine.broker(tmp_path) as broker:
        write(broker, b"tea")
        machine.error_ms = error_ms
        machine.run_for(20 * MINUTE_MS)
        assert stored(broker) == [b"tea"]
        machine.error_ms = 0
        machine.run_for(2 * HOUR_MS)
        assert stored(broker) == [b"tea"]
        machine.run_for(8 * DAY_MS)
        assert stored(broker) == []


def test_only_seconds_are_kept_and_each_of_their_topics_gets_one_warning(caplog):
    timestamps = {"below": 1_099_999_999, "first": 1_100_000_000, "last": 4_099_999_999, "above": 4_100_000_000}
    with Broker(config=KAFKA_EXPIRY) as broker:
        for topic, timestamp in timestamps.items():
            broker.create_topic(topic, partitions=2)
            for partition in range(2):
                write(broker, b"tea", timestamp, topic=topic, partition=partition)
        for _ in range(2):
            broker.clock.advance_ms(HOUR_MS)
        assert [topic for topic in timestamps if stored(broker, topic)] == ["first", "last"]
    assert warned_topics(caplog) == ["first", "last"]


def test_size_limit_still_deletes_the_record():
    with Broker(config=KAFKA_EXPIRY) as broker:
        broker.create_topic("orders", config={"retention.bytes": 0})
        write(broker, b"tea")
        broker.clock.advance_ms(HOUR_MS)
        assert stored(broker) == []


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_compaction_uses_the_stored_timestamp(policy):
    lags = {"min.compaction.lag.ms": DAY_MS, "max.compaction.lag.ms": DAY_MS}
    with Broker(config=KAFKA_EXPIRY) as broker:
        broker.create_topic("orders", config={"cleanup.policy": policy, **lags})
        write(broker, b"old")
        write(broker, b"new")
        for _ in range(2):
            broker.clock.advance_ms(HOUR_MS)
        assert stored(broker) == [b"new"]
