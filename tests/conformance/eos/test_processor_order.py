"""A processor with several topics handles a backlog oldest first, and says what that order waits for."""

import sqlite3
import time
from threading import Event

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer

from exactlog.eos.processing import serial_dispatch
from exactlog.eos.processing.input import merge
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.order import ends
from exactlog.eos.processing.positions.tracker import PositionTracker
from exactlog.eos.runtime.admin import TopicAdmin
from tests.conformance.eos import processors
from tests.conformance.eos.processors import processor
from tests.support.waiting import TIMEOUT_S, wait_until

broker = processors.broker
start = processors.start

MINUTE_MS, HOUR_MS, DAY_MS = 60_000, 3_600_000, 86_400_000
TOPICS = ["usage", "prices"]


class Log:
    """Writes records at times relative to 30 days ago, and is a handler that notes each topic and time."""

    def __init__(self, broker):
        for topic in TOPICS:
            broker.create_topic(topic)
        self.calls = []
        self.before = lambda _topic, _at_ms: None
        self.options = {"topics": TOPICS, "handle": self.handle}
        self._broker = broker
        self._zero_ms = broker.clock.now_ms() - 30 * DAY_MS
        self._producer = Producer(broker.client_config() | {"batch.num.messages": 50})

    def write(self, topic, times_ms, producer=None):
        producer = self._producer if producer is None else producer
        for at_ms in times_ms:
            producer.produce(topic, b"x", timestamp=self._zero_ms + at_ms)
        assert producer.flush(TIMEOUT_S) == 0

    def write_live(self, topic):
        self.write(topic, [self._broker.clock.now_ms() - self._zero_ms])

    def transaction(self):
        producer = Producer(self._broker.client_config() | {"transactional.id": "upstream"})
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        return producer

    def handle(self, record, _transaction):
        call = record.topic(), record.timestamp()[1] - self._zero_ms
        self.before(*call)
        self.calls.append(call)

    def run(self, **options):
        processor(self._broker, **self.options | options).run(follow=False)

    def wait(self, count):
        wait_until(lambda: len(self.calls) >= count)

    def times(self):
        return [at_ms for _, at_ms in self.calls]

    def last_place(self, topic):
        return max(index for index, (name, _) in enumerate(self.calls) if name == topic)


@pytest.fixture
def log(broker):
    return Log(broker)


def write_month(log):
    """Write usage every hour, and a price every ten hours. Return all times in order."""
    usage, prices = range(0, 700 * HOUR_MS, HOUR_MS), range(1, 700 * HOUR_MS, 10 * HOUR_MS)
    log.write("usage", usage)
    log.write("prices", prices)
    return sorted([*usage, *prices])


@pytest.mark.parametrize("topics", [TOPICS, ["^(usage|prices)$"]])
@pytest.mark.parametrize("shared_bytes", [600, 50_000, merge.SHARED_BYTES_MAX])
def test_new_group_handles_the_oldest_record_first(log, monkeypatch, topics, shared_bytes):
    monkeypatch.setattr(merge, "SHARED_BYTES_MAX", shared_bytes)
    log.write("usage", usage := range(0, 200, 2))
    log.write("prices", prices := range(1, 200, 20))

    log.run(topics=topics, config={"fetch.wait.max.ms": 1})

    assert log.times() == sorted([*usage, *prices])


def test_partitions_without_a_backlog_leave_their_memory_to_one_that_has_it(broker, log, monkeypatch):
    def note_pause(assignment, partition):
        paused.append(partition.key)
        pause(assignment, partition)

    paused, pause = [], Assignment.pause
    monkeypatch.setattr(Assignment, "pause", note_pause)
    monkeypatch.setattr(merge, "SHARED_BYTES_MAX", 200_000)
    broker.create_topic("quiet", partitions=50)
    log.write("usage", range(2_000))
    log.write("prices", [2_000])

    log.run(topics=[*TOPICS, "quiet"])

    assert log.times() == list(range(2_001))
    assert paused, "the backlog must exceed the limit"
    assert len(paused) < 30  # each pause repeats a fetch


def test_restart_within_a_backlog_keeps_the_order_although_markers_are_new(broker, log):
    upstream = log.transaction()
    for day in range(0, 20 * DAY_MS, DAY_MS):
        log.write("prices", [day], upstream)
        log.write("usage", range(day + 1, day + 101), upstream)
        upstream.commit_transaction(TIMEOUT_S)
        upstream.begin_transaction()
    first = processor(broker, **log.options)
    log.before = lambda *_: len(log.calls) == 230 and first.stop()

    first.run()
    log.run()

    assert len(log.calls) == 2020
    assert log.times() == sorted(log.times())


def test_backlog_that_grew_during_a_slow_call_is_handled_oldest_first(log, start):
    is_called, is_written = Event(), Event()
    log.write("usage", [-1])
    log.before = lambda *_: is_called.set() or is_written.wait(TIMEOUT_S)
    start(**log.options, config={"queued.min.messages": 1, "max.partition.fetch.bytes": 1_000})
    assert is_called.wait(TIMEOUT_S)
    times = write_month(log)

    is_written.set()

    log.wait(771)
    assert log.times() == [-1, *times]


def test_all_topics_wait_for_the_database(log, tmp_path, caplog):
    times, outages = write_month(log), [5 * HOUR_MS] * 2 + [300 * HOUR_MS + 1]

    def fail(_topic, at_ms):
        if at_ms in outages:
            outages.remove(at_ms)
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorcode = sqlite3.SQLITE_IOERR
            raise error

    log.before = fail
    log.run(database=f"sqlite:///{tmp_path}/shop.db")

    assert "disk I/O error" in caplog.text
    assert list(dict.fromkeys(log.times())) == times


@pytest.mark.parametrize("options", [{"wait_on": ConnectionError}, {"retries": 1_000}], ids=["wait_on", "retries"])
def test_retry_in_place_holds_newer_records_of_other_topics_and_says_so(log, start, caplog, options):
    times, attempts, is_down = write_month(log), [], True
    log.write_live("prices")

    def fail(topic, at_ms):
        if topic == "usage" and is_down:
            attempts.append(at_ms)
            raise ConnectionError

    log.before = fail
    running = start(**log.options | options)
    wait_until(lambda: len(attempts) >= 4)
    assert log.times() == [1]
    for text in (running.status().waiting_for, caplog.text):
        assert all(each in text for each in ("offset 0 of usage-0", "retry_delays_s", "second group"))
    is_down = False

    log.wait(771)
    assert log.times()[1:-1] == [0, *times[2:]]


@pytest.fixture
def bad(log):
    """Return a set of times. The handler fails on each record that has one of them."""
    times_ms = set()

    def fail(_topic, at_ms):
        if at_ms in times_ms:
            raise ValueError

    log.before = fail
    log.options["dead_letter_topic"] = "failed"
    return times_ms


@pytest.mark.parametrize("has_database", [False, True])
def test_bad_records_do_not_let_other_topics_overtake_their_backlog(log, bad, tmp_path, has_database):
    times = write_month(log)
    bad |= {5 * HOUR_MS, 300 * HOUR_MS + 1, 400 * HOUR_MS}

    log.run(database=f"sqlite:///{tmp_path}/shop.db" if has_database else None)

    assert log.times() == [each for each in times if each not in bad]


def test_retry_gets_the_record_that_it_needs_from_a_fast_clock(log):
    log.write("usage", [0])
    log.write("prices", [30_000, HOUR_MS])
    log.before = lambda topic, _at_ms: topic == "prices" or log.calls[0]

    log.run()

    assert log.times() == [30_000, 0, HOUR_MS]


def test_record_in_a_retry_topic_holds_nothing(log, bad):
    times = write_month(log)
    bad.add(0)

    log.run(retry_delays_s=[3_600])

    assert log.times() == times[1:]


def test_retry_in_place_does_not_hold_a_retry_topic(log, start):
    def fail(topic, _at_ms):
        if topic == "usage":
            is_held.set()
            raise ConnectionError
        if not is_held.is_set():
            raise ValueError

    is_held, log.before = Event(), fail
    log.write("prices", [-HOUR_MS])
    log.write("usage", [0])

    start(**log.options, wait_on=ConnectionError, retry_delays_s=[0.5] * 5)

    log.wait(1)
    assert log.calls == [("prices", -HOUR_MS)]


def test_new_group_first_takes_the_records_that_are_compacted(broker):
    broker.create_topic("customers", config={"cleanup.policy": "compact", "max.compaction.lag.ms": 60_000})
    for address in ("old", "new"):
        broker.clock.advance_ms(HOUR_MS)
        broker.produce("customers", address, key="ada")
    wait_until(lambda: broker.clock.advance_ms(HOUR_MS) or len(broker.records("customers")) == 1)
    broker.produce("customers", "newest", key="ada")
    seen = []

    options = {"topics": ["orders", "customers"], "clock": broker.clock}
    processor(broker, lambda record, _: seen.append(record.value()), **options).run(follow=False)

    assert seen == [b"new", *processors.ORDERS, b"newest"]


def write_and_compact(broker, topics):
    """Write a key to each topic in turn, an hour apart. The value is the hour."""
    for topic in set(topics):
        broker.create_topic(topic, config={"cleanup.policy": "compact", "max.compaction.lag.ms": 60_000})
    for hour, topic in enumerate(topics):
        broker.clock.advance_ms(HOUR_MS)
        for _ in range(2):
            broker.produce(topic, hour, key=hour)
    wait_until(
        lambda: (
            broker.clock.advance_ms(HOUR_MS) or sum(len(broker.records(each)) for each in set(topics)) == len(topics)
        )
    )


def test_compacted_records_of_several_topics_keep_their_order(broker):
    write_and_compact(broker, ["customers", "contracts"] * 2)
    seen = []

    options = {"topics": ["customers", "contracts"], "clock": broker.clock}
    processor(broker, lambda record, _: seen.append(int(record.value())), **options).run(follow=False)

    assert seen == [0, 1, 2, 3]


def test_compacted_record_that_fails_lets_the_older_records_pass(broker):
    def needs_the_orders(record, _transaction):
        if record.topic() == "deliveries" and len(seen) < len(processors.ORDERS):
            raise LookupError("no such order")
        seen.append(record.topic())

    write_and_compact(broker, ["deliveries"])
    seen = []

    options = {"topics": ["orders", "deliveries"], "retries": 5, "clock": broker.clock}
    processor(broker, needs_the_orders, **options).run(follow=False)

    assert seen == [*["orders"] * 5, "deliveries"]


def test_pattern_begins_to_merge_when_it_selects_a_second_topic(broker, log, start):
    is_called, is_written = Event(), Event()
    start(log.handle, {"topic.metadata.refresh.interval.ms": 200}, topics=["^(usage|refunds)$"])
    log.write("usage", [0])
    log.wait(1)
    broker.create_topic("refunds")
    log.before = lambda *_: is_called.set() or is_written.wait(TIMEOUT_S)
    log.write("refunds", [1])
    assert is_called.wait(TIMEOUT_S)

    log.write("usage", range(2, 200, 2))
    log.write("refunds", range(3, 200, 2))
    is_written.set()

    log.wait(200)
    assert log.times() == list(range(200))


def test_slow_failures_leave_time_to_newer_records(broker, log, start, monkeypatch):
    broker.create_topic("refunds")
    monkeypatch.setattr("exactlog.eos.processing.input.assignment.retry_pause_s", lambda _: 0)
    log.write("usage", [1])
    log.write("refunds", [2])
    log.write("prices", [3])

    def time_out(topic, _at_ms):
        if topic != "prices":
            time.sleep(0.25)
            raise TimeoutError

    log.before = time_out
    start(**log.options | {"topics": [*TOPICS, "refunds"]}, wait_on=TimeoutError)

    log.wait(1)


def test_open_transaction_does_not_hold_other_topics(log, monkeypatch):
    monkeypatch.setattr(ends, "SILENCE_S_MAX", TIMEOUT_S * 10)
    log.write("prices", [1])
    log.write("prices", [3], upstream := log.transaction())
    log.write("usage", [0, 2, 4])

    log.run()

    assert log.times() == [0, 1, 2, 4]
    upstream.abort_transaction(TIMEOUT_S)


@pytest.mark.parametrize("fast", [1, 2, 15])
def test_records_from_a_fast_clock_do_not_hold_back_their_partition(log, fast):
    log.write("usage", [0, *[45 * MINUTE_MS] * fast, *range(MINUTE_MS, MINUTE_MS + 40)])
    log.write("prices", [2 * MINUTE_MS])

    log.run()

    assert log.calls[-1] == ("prices", 2 * MINUTE_MS)


@pytest.mark.parametrize("late", [1, 10, 200])
def test_late_records_within_a_backlog_do_not_move_other_records(log, late):
    log.write("usage", [*range(0, 50 * MINUTE_MS, MINUTE_MS), *[-DAY_MS] * late, *range(HOUR_MS, DAY_MS, HOUR_MS)])
    log.write("prices", [48 * MINUTE_MS + 1, 5 * HOUR_MS + 1])

    log.run(batch_records_max=10)

    punctual = [each for each in log.times() if each >= 0]
    assert punctual == sorted(punctual)


def test_future_timestamp_counts_as_now(log, start):
    log.write("usage", [30 * DAY_MS + 50 * MINUTE_MS])
    log.write("prices", range(3))
    log.before = lambda _topic, at_ms: at_ms or (time.sleep(0.01), log.write_live("prices"))

    start(**log.options, batch_records_max=1)

    log.wait(5)
    assert [topic for topic, _ in log.calls[3:]] == ["usage", "prices"]


def test_live_record_takes_turns_with_a_backfill(log, start):
    is_written = Event()
    start(**log.options, batch_records_max=1, config={"linger.ms": 0})
    log.write_live("prices")
    log.wait(1)
    log.before = lambda *_: is_written.wait(TIMEOUT_S)
    log.write("usage", range(5_000))
    log.write_live("prices")

    is_written.set()

    wait_until(lambda: log.last_place("prices") > 0)
    assert log.last_place("prices") < 4_000


def test_live_record_takes_turns_with_added_topics_which_keep_their_order(broker, log):
    broker.create_topic("sales")
    times = write_month(log)
    log.write("sales", [699 * HOUR_MS + 2])
    log.run(topics=["sales"])
    log.write_live("sales")

    log.run(topics=["sales", *TOPICS])

    assert log.last_place("sales") <= 3
    assert [at_ms for topic, at_ms in log.calls if topic != "sales"] == times


def test_live_record_waits_for_an_older_backlog(log):
    log.write("prices", [-1])
    log.run()
    times = write_month(log)
    log.write_live("prices")

    log.run()

    assert log.times()[1:-1] == times


def test_due_retry_does_not_wait_for_the_backlog(log, start):
    times, failures = write_month(log), [ValueError]

    def fail_once(*_):
        if failures:
            raise failures.pop()
        if 0 not in log.times():
            time.sleep(0.05)

    log.before = fail_once
    start(**log.options, retry_delays_s=[0.01])

    log.wait(len(times))
    assert log.times().index(0) < 700


@pytest.fixture
def silent_prices(log, monkeypatch):
    """Make the broker report a record of `prices` that no fetch returns."""
    stable_ends = TopicAdmin.stable_ends
    monkeypatch.setattr(TopicAdmin, "stable_ends", lambda *given: stable_ends(*given) | {("prices", 0): 1})
    monkeypatch.setattr(ends, "_STATUS_AFTER_S", 0)
    log.write("usage", [0])


@pytest.mark.usefixtures("silent_prices")
def test_silent_partition_is_named_and_then_overtaken(log, start, monkeypatch, caplog):
    monkeypatch.setattr(ends, "SILENCE_S_MAX", TIMEOUT_S * 10)
    running = start(**log.options)
    wait_until(lambda: "partition prices-0" in (running.status().waiting_for or ""))
    assert not log.calls

    monkeypatch.setattr(ends, "SILENCE_S_MAX", 0)

    log.wait(1)
    assert "nothing from partition prices-0" in caplog.text
    wait_until(lambda: running.status().waiting_for is None)


@pytest.mark.usefixtures("silent_prices")
def test_silence_does_not_count_while_no_broker_responds(log, start, monkeypatch):
    waits, note_awaited = [], ends.LogEnds.note_awaited
    monkeypatch.setattr(ends.LogEnds, "note_awaited", lambda *given: (note_awaited(*given), waits.append(given[1])))
    monkeypatch.setattr(ends, "SILENCE_S_MAX", 0.1)
    monkeypatch.setattr(PositionTracker, "is_broker_reachable", property(lambda _: False, lambda *_: None), False)

    start(**log.options)

    wait_until(lambda: sum(map(bool, waits)) > 5)
    assert not log.calls


def test_order_holds_if_the_ends_cannot_be_listed(log, monkeypatch):
    def fail(*_):
        raise KafkaException(KafkaError(KafkaError.LEADER_NOT_AVAILABLE))

    monkeypatch.setattr(TopicAdmin, "stable_ends", fail)
    times = write_month(log)

    log.run()

    assert log.times() == times


def test_live_record_waits_for_an_older_one_that_is_not_fetched_yet(log, start, monkeypatch):
    monkeypatch.setattr(ends, "_STATUS_AFTER_S", 0)
    running = start(**log.options)
    log.write_live("usage")
    log.wait(1)
    stable_ends = TopicAdmin.stable_ends
    monkeypatch.setattr(TopicAdmin, "stable_ends", lambda *given: stable_ends(*given) | {("prices", 0): 1})

    log.write_live("usage")
    wait_until(lambda: "partition prices-0" in (running.status().waiting_for or ""))
    assert len(log.calls) == 1
    log.write("prices", [0])

    log.wait(3)
    assert log.calls[1] == ("prices", 0)


@pytest.mark.parametrize(
    "options",
    [
        {"topics": ["usage"]},
        {"topics": ["^usa.*"]},
        {"delays_s": {"prices": 1}},
        {"concurrency": 2},
        {"handle": None, "handle_batch": lambda *_: None},
    ],
)
def test_one_undelayed_topic_lists_and_concurrent_calls_are_not_merged(log, monkeypatch, options):
    monkeypatch.delattr(serial_dispatch, "OldestFirst")
    log.write("usage", [0])

    log.run(**options)

    assert processors.group_offsets(log._broker, "usage") == {0: 1}


@pytest.mark.slow
def test_four_workers_share_200_topics_of_one_partition(broker, log, start):
    topics = [f"tenant-{number}" for number in range(200)]
    for topic in topics:
        broker.create_topic(topic)
    workers = [start(log.handle, {"group.protocol": "consumer"}, topics=topics) for _ in range(4)]
    broker.wait_for_assignment("billing", 4, timeout_s=TIMEOUT_S)

    for number, topic in enumerate(topics):
        log.write(topic, range(number, 1_000, 200))

    broker.wait_until_consumed("billing", topics, timeout_s=TIMEOUT_S)
    assert set(log.times()) == set(range(1_000))
    assert all(processors.counts(each, "records_total") for each in workers)
