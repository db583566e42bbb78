"""The timestamps of an outbox's records, and the order in which a processor takes them."""

import time
from itertools import combinations
from random import Random
from types import SimpleNamespace

import pytest

from exactlog.eos import ConfigError, Outbox, Processor
from exactlog.eos.outbox import rejections, row_search, timestamps
from exactlog.eos.outbox.tables import OutboxTables
from tests.conformance.eos import outboxes
from tests.conformance.eos.outboxes import MARKS, Shop, alter, on_postgres, on_sqlite

url, shop, broker, start = outboxes.url, outboxes.shop, outboxes.broker, outboxes.start

TOPICS = ["prices", "usage"]


@pytest.fixture(autouse=True)
def topics(broker):
    for topic in TOPICS:
        broker.create_topic(topic, 2)


def handled(broker, **options):
    seen = []
    options = {"topics": TOPICS, "handle": lambda record, _: seen.append(int(record.value()))} | options
    Processor(broker.bootstrap_servers, group="books", **options).run(follow=False)
    return seen


def alternate(shop, count):
    with shop.transaction() as db:
        for number in range(count):
            shop.outbox.send(db, TOPICS[number % 2], str(number), key="ann")


def shifted_clock(by_ms):
    return SimpleNamespace(now_ms=lambda: int(time.time() * 1000) + by_ms)


@pytest.mark.parametrize("rows_max", [10_000, 7])
def test_processor_takes_a_key_s_backlog_in_order_and_no_timestamp_is_ahead(shop, broker, monkeypatch, rows_max):
    monkeypatch.setattr(rejections, "BATCH_ROWS_MAX", rows_max)
    monkeypatch.setattr(timestamps, "STEPS_MAX", 100)
    alternate(shop, 150)
    shop.execute("UPDATE exactlog_outbox SET created_ms = 1000")
    began_ms = broker.clock.now_ms()

    shop.drain(broker)

    ended_ms = broker.clock.now_ms()
    assert all(began_ms <= each.timestamp_ms <= ended_ms for topic in TOPICS for each in broker.records(topic))
    assert handled(broker) == list(range(150))


@on_sqlite
def test_backlog_of_short_batches_is_not_read_again_for_each(shop, broker, monkeypatch):
    def counted(tables, limit):
        read.extend(rows := next_batch(tables, limit))
        return rows

    read, next_batch = [], OutboxTables.next_batch
    monkeypatch.setattr(OutboxTables, "next_batch", counted)
    monkeypatch.setattr(timestamps, "STEPS_MAX", 10)
    alternate(shop, 300)

    shop.drain(broker)

    assert len(broker.records("usage")) == 150
    assert len(read) <= 3 * 300


@on_sqlite
def test_batch_commits_only_once_the_clock_has_reached_its_last_timestamp(shop, broker, start, monkeypatch):
    monkeypatch.setattr(timestamps, "STEPS_MAX", 1_000)
    alternate(shop, 800)
    start(shop.relay(broker))

    assert broker.records("usage", 400, timeout_s=60)[-1].timestamp_ms <= broker.clock.now_ms()


@on_sqlite
def test_relay_with_a_slower_clock_continues_after_its_predecessor_s_timestamps(shop, broker):
    shop.send("0", topic="usage")
    Shop(shop.url, clock=shifted_clock(1_000)).drain(broker)
    shop.send("1", topic="prices")

    shop.drain(broker)

    assert handled(broker) == [0, 1]


@on_sqlite
def test_relay_warns_and_does_not_wait_for_a_predecessor_that_was_far_ahead(shop, broker, caplog):
    Shop(shop.url, clock=shifted_clock(600_000)).drain(broker)
    shop.send("1")

    shop.drain(broker)

    assert broker.records("orders")[0].timestamp_ms <= broker.clock.now_ms()
    assert "behind that of the last batch" in caplog.text


@on_sqlite
def test_timeout_from_an_outbox_follows_the_test_clock(shop, broker):
    broker.clock.advance_ms(7_200_000)
    shop.send("1", topic="usage")
    Shop(shop.url, clock=broker.clock).drain(broker)
    fired = []

    for minutes in (29, 2):
        broker.clock.advance_ms(minutes * 60_000)
        fired.append(handled(broker, topics=["usage"], delays_s={"usage": 1_800}, clock=broker.clock))

    assert fired == [[], [1]]
    with pytest.raises(ConfigError, match="clock"):
        Outbox(shop.url, name="shop", clock=time.time)


@on_postgres
def test_slow_commit_follows_a_row_of_another_key_that_was_sent_at_the_same_time(shop, broker, monkeypatch):
    monkeypatch.setattr(timestamps, "_SPARE_STEPS", 0)
    with shop.transaction() as slow:
        shop.outbox.send(slow, "prices", "1", key="tea")
        shop.send("0", topic="usage")
        slow.execute("SELECT pg_sleep(1)")

    shop.drain(broker)

    assert broker.records("usage")[0].timestamp_ms < broker.records("prices")[0].timestamp_ms


@pytest.mark.parametrize("seed", range(20))
def test_steps_separate_the_rows_whose_order_is_promised(seed):
    random, rows, created_ms = Random(seed), [], 0
    for number in range(150):
        created_ms += random.choices([0, 30, 1_000], [30, 10, 1])[0]
        rows.append((number, created_ms, random.choice("abc"), random.choice([b"k", b"j", b"", None]), None, None))

    for (first, low), (second, high) in combinations(zip(rows, timestamps.steps_of(rows), strict=True), 2):
        is_one_key = first[3] is not None and first[3] == second[3]
        if second[1] - first[1] >= 1_000 or (is_one_key and first[2] != second[2]):
            assert low < high
        elif is_one_key or first[2] == second[2]:
            assert low <= high


def test_keys_that_visit_the_topics_in_one_order_share_their_steps():
    rows = [(0, 0, topic, b"%d" % key, None, None) for key in range(5_000) for topic in TOPICS]

    steps = timestamps.steps_of(rows)

    assert (len(steps), steps[:4], max(steps)) == (10_000, [0, 1, 2, 3], 21)


@on_sqlite
@pytest.mark.parametrize(("limited", "limit"), [("usage", "1000"), (MARKS, "500")])
def test_valid_rows_keep_their_order_if_their_batch_is_too_large(shop, broker, monkeypatch, limited, limit):
    monkeypatch.setattr(row_search, "RUN_S", 0)
    shop.drain(broker)
    alter(broker, limited, {"max.message.bytes": limit})
    with shop.transaction() as db:
        for number in range(63):
            topic = "usage" if number % 21 else "prices"
            shop.outbox.send(db, topic, f"{number // 21 * 2 + (topic == 'usage'):<200}", key=number)
    shop.execute("UPDATE exactlog_outbox SET created_ms = number * 1000")

    shop.drain(broker)

    assert handled(broker) == [0, *[1] * 20, 2, *[3] * 20, 4, *[5] * 20]
