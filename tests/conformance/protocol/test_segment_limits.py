"""A retention limits the size and the time span of new segments, so that it also limits a small topic."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from exactlog.cli.main import main
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, batch_of
from tests.support.waiting import wait_until

EARLIEST = -2
MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
CONFIG = {"retention.check.interval.ms": 10**12, "connections.max.idle.ms": 10**12, "flush.mode": "none"}
CHECKING = CONFIG | {"retention.check.interval.ms": 20}


class Log:
    """One partition on a broker."""

    def __init__(self, broker, client, config):
        self.broker, self.client = broker, client
        self.topic = client.create_topic(**{name: str(value) for name, value in config.items()})

    def write(self, *ages_ms, size=1):
        for age_ms in ages_ms:
            batch = batch_of(bytes(size), timestamp_ms=self.broker.clock.now_ms() - age_ms)
            assert self.client.produce(self.topic, batch).error_code == 0

    def write_every(self, interval_ms, count):
        for _ in range(count):
            self.write(0)
            self.broker.clock.advance_ms(interval_ms)

    def alter(self, setting):
        assert main(["topic", "alter", self.topic.name, "-c", setting, "-b", self.broker.bootstrap_servers]) == 0

    def files(self):
        return sorted(Path(self.broker.data_dir).glob(f"topic={self.topic.name}-part=0/*.log"))

    def bases(self):
        return [int(path.name[:20]) for path in self.files()]

    def start(self):
        return self.client.list_offset(self.topic, EARLIEST).offset


@pytest.fixture
def open_log(tmp_path):
    with ExitStack() as stack:

        def start(config, broker_config=CONFIG):
            broker = stack.enter_context(Broker(tmp_path, config=broker_config))
            return Log(broker, stack.enter_context(RawClient(broker.port)), config)

        yield start


@pytest.mark.parametrize(
    ("topic", "broker", "interval_ms", "bases"),
    [
        ({"retention.ms": DAY_MS}, {}, 5 * HOUR_MS, [0, 3, 6]),
        ({}, {"retention.ms": DAY_MS}, 5 * HOUR_MS, [0, 3, 6]),
        ({"retention.ms": MINUTE_MS}, {}, 25 * MINUTE_MS, [0, 3, 6]),
        ({"retention.ms": 365 * DAY_MS}, {}, 3 * DAY_MS, [0, 3, 6]),
        ({"retention.ms": DAY_MS, "segment.ms": 7 * DAY_MS}, {}, 5 * HOUR_MS, [0]),
        ({"retention.ms": DAY_MS}, {"log.roll.ms": DAY_MS}, 5 * HOUR_MS, [0, 5]),
        ({}, {}, 5 * HOUR_MS, [0]),
    ],
)
def test_segment_spans_half_the_retention_unless_the_user_sets_its_span(open_log, topic, broker, interval_ms, bases):
    log = open_log(topic, CONFIG | broker)
    log.write_every(interval_ms, 7)

    assert log.bases() == bases


@pytest.mark.parametrize(
    ("topic", "broker", "bases"),
    [
        ({"retention.bytes": 70_000}, {}, [0, 3, 6]),
        ({"retention.bytes": 70_000, "segment.bytes": 2**30}, {}, [0]),
        ({"retention.bytes": 70_000}, {"segment.bytes": 55_000}, [0, 5]),
    ],
)
def test_segment_holds_half_the_retention_unless_the_user_sets_its_size(open_log, topic, broker, bases):
    log = open_log(topic, CONFIG | broker)
    log.write(*[0] * 7, size=10_000)

    assert log.bases() == bases


def test_tiny_size_retention_does_not_create_a_segment_for_each_batch(open_log):
    log = open_log({"retention.bytes": 1})
    log.write(*[0] * 20)

    assert log.bases() == [0]


def test_small_topic_keeps_every_unexpired_record_and_less_than_half_a_retention_more(open_log):
    log = open_log({"retention.ms": DAY_MS}, CHECKING)
    log.write_every(5 * HOUR_MS, 12)  # The records are 60, 55, ... 5 hours old.

    wait_until(lambda: log.start() >= 6)
    assert log.start() == 6


def test_small_topic_keeps_its_size_retention_and_less_than_half_of_it_more(open_log):
    log = open_log({"retention.bytes": 70_000}, CHECKING)
    log.write(*[0] * 20, size=10_000)

    wait_until(lambda: log.start() >= 12)
    assert log.start() == 12


@pytest.mark.parametrize(
    "ages_days",
    [range(1000, -1, -10), [*range(100, 0, -1), 0.9, 0.6, 0.3, 0], [0, 400, 30, 0, 700, 2] * 10, range(100)],
    ids=["ascending", "up-to-now", "mixed", "descending"],
)
def test_backfill_does_not_create_a_segment_for_each_batch(open_log, ages_days):
    log = open_log({"retention.ms": DAY_MS})
    log.write(*(int(days * DAY_MS) for days in ages_days))

    assert len(log.bases()) <= 3


def test_live_records_do_not_keep_an_expired_backfill(open_log):
    log = open_log({"retention.ms": DAY_MS})
    log.write(300 * DAY_MS, 200 * DAY_MS, 100 * DAY_MS, 0)

    assert log.bases() == [0, 3]


@pytest.mark.parametrize(
    ("config", "setting", "bases"),
    [
        ({}, "retention.ms=30d", [0, 1]),
        ({"retention.ms": 60 * DAY_MS}, "retention.ms=30d", [0, 1]),
        ({}, "retention.bytes=1000000", [0, 1]),
        ({"retention.ms": DAY_MS}, "retention.ms=30d", [0]),
        ({"retention.ms": DAY_MS}, "max.message.bytes=5000", [0]),
        ({"segment.ms": DAY_MS}, "retention.ms=30d", [0]),
    ],
)
def test_only_a_shorter_retention_closes_the_open_segment(open_log, config, setting, bases):
    log = open_log(config)
    log.write(0)
    log.alter(setting)
    log.write(0)

    assert log.bases() == bases


def test_segment_of_an_earlier_startup_is_closed_by_the_first_batch_beyond_its_span(tmp_path):
    with Broker(tmp_path, config=CONFIG) as broker, RawClient(broker.port) as client:
        log = Log(broker, client, {})
        log.write(3 * DAY_MS, 0)
    with (
        Broker(tmp_path, config=CONFIG | {"retention.ms": DAY_MS}) as log.broker,
        RawClient(log.broker.port) as log.client,
    ):
        log.write(0)

        assert log.bases() == [0, 2]


def test_compaction_does_not_merge_old_records_into_a_segment_that_expires_much_later(open_log):
    config = {"cleanup.policy": "compact,delete", "retention.ms": 10 * DAY_MS, "min.cleanable.dirty.ratio": 0}
    log = open_log(config, CHECKING | {"log.cleaner.backoff.ms": 20, "log.cleaner.min.compaction.lag.ms": 0})
    now_ms = log.broker.clock.now_ms()
    for key, age_ms in [(b"a", 9 * DAY_MS), (b"a", 9 * DAY_MS), (b"b", 3 * DAY_MS), (b"b", 3 * DAY_MS)]:
        batch = build_batch([NewRecord(b"v", key=key, timestamp_ms=now_ms - age_ms)])
        assert log.client.produce(log.topic, batch).error_code == 0
    log.alter("max.compaction.lag.ms=1")
    wait_until(lambda: len(log.broker.records(log.topic.name)) == 2)
    log.broker.clock.advance_ms(2 * DAY_MS)

    wait_until(lambda: log.start() == 2)
