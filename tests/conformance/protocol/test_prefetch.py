"""The broker reads a lagging consumer's next batches in advance, and returns them only if a new read would."""

import pytest

from exactlog.broker.state import prefetches
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.journal import Journals
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, base_offsets, batch_of, offsets_and_values
from tests.support.waiting import wait_until

VALUE = bytes(150_000)
TWO_BATCHES = 400_000
BUDGET = 8 * TWO_BATCHES


@pytest.fixture
def broker(monkeypatch):
    monkeypatch.setattr(prefetches, "KEPT_S", 600)
    config = {
        "in.memory": True,
        "commit.engine": "files",
        "fetch.bytes.in.flight.max": BUDGET,
        "log.cleaner.backoff.ms": 10,
    }
    with Broker(config=config) as broker:
        yield broker


@pytest.fixture
def raw(broker):
    with RawClient(broker.port) as raw:
        yield raw


@pytest.fixture
def topic(raw):
    topic = raw.create_topic(segment_bytes=1_300_000)
    for _ in range(8):
        append(raw, topic)
    return topic


def append(raw, topic):
    assert raw.produce(topic, build_batch([NewRecord(VALUE, key=b"k", timestamp_ms=1_700_000_000_000)])).error_code == 0


def fetch(raw, topic, offset, size=TWO_BATCHES):
    return base_offsets(raw.fetch(topic, offset, partition_max_bytes=size).records)


def held(broker):
    return broker.metrics()["exactlog_fetch_prefetched_bytes"]


def test_lagging_consumer_gets_each_batch_once_from_the_prefetches(broker, raw, topic):
    found = [(fetch(raw, topic, offset), held(broker)) for offset in (0, 2, 4, 6)]

    assert found == [([0, 1], TWO_BATCHES), ([2, 3], TWO_BATCHES), ([4, 5], 0), ([6, 7], 0)]


@pytest.mark.parametrize(("size", "expected"), [(1, [2]), (200_000, [2]), (500_000, [2, 3, 4])])
def test_fetch_with_another_limit_gets_its_own_range(raw, topic, size, expected):
    fetch(raw, topic, 0)

    assert fetch(raw, topic, 2, size) == expected


def test_prefetches_take_at_most_a_quarter_of_the_budget(broker, raw, topic):
    for offset in (3, 2, 1, 0):
        fetch(raw, topic, offset)

    assert held(broker) == BUDGET / 4


def test_small_batches_are_prefetched_too(broker, raw):
    topic, batch = raw.create_topic(), batch_of(bytes(7_000))
    for _ in range(100):
        raw.produce(topic, batch)
    size = 40 * len(batch)

    found = [(fetch(raw, topic, offset, size), held(broker)) for offset in (0, 40)]

    assert found == [(list(range(40)), size), (list(range(40, 80)), 0)]


def test_unused_prefetch_expires(broker, raw, topic, monkeypatch):
    monkeypatch.setattr(prefetches, "KEPT_S", 0.01)
    assert fetch(raw, topic, 0) == [0, 1]

    wait_until(lambda: held(broker) == 0)


def test_deleted_records_are_not_returned(raw, topic):
    fetch(raw, topic, 0)

    raw.delete_records(topic, 3)

    assert raw.fetch(topic, 2, partition_max_bytes=TWO_BATCHES).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


def test_compacted_records_are_not_returned(broker, raw):
    topic = raw.create_topic(segment_bytes=1_300_000, cleanup_policy="compact")
    for _ in range(8):
        append(raw, topic)
    fetch(raw, topic, 0)
    assert held(broker) == TWO_BATCHES

    append(raw, topic)  # it starts a new segment, so the first can be compacted
    wait_until(lambda: fetch(raw, topic, 0, 1) != [0])

    assert offsets_and_values(raw.fetch(topic, 2, partition_max_bytes=TWO_BATCHES).records) == [(7, VALUE)]


def test_erased_events_are_not_returned(broker, raw):
    topic = raw.create_topic("people", retention_ms=-1)
    with Journals.open_sync(f"kafka://{broker.bootstrap_servers}", store="memory:", replicate=["people"]) as journals:
        for name in ("bob", "bob", "ann", "bob", "bob", "bob"):
            journals["people", name].append([f"{name}@example.org".ljust(len(VALUE))])
        following = fetch(raw, topic, 0)[-1] + 1
        assert held(broker) == TWO_BATCHES

        assert journals["people", "ann"].erase() == 1

    assert held(broker) == TWO_BATCHES
    records = bytes(raw.fetch(topic, following, partition_max_bytes=TWO_BATCHES).records)
    assert (records.count(b"ann@example.org"), records.count(b"bob@example.org")) == (0, 2)
