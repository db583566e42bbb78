"""An upsert orders a key that is in several partitions as the broker did, or fails. Producers' clocks never decide."""

import random
import time

import pytest
from confluent_kafka import Producer

from exactlog.core.log.commit_spans import UNKNOWN_SPAN, CommitSpan
from exactlog.core.model.ids import TopicPartition
from exactlog.errors import InvalidOptionError, KeyOrderUnknownError
from exactlog.pipeline.export.run.arguments import export_settings
from exactlog.pipeline.export.upsert.commit_order import CommitOrder
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from tests.support.export_targets import Delta, Exporter, Record
from tests.unit.pipeline.export.test_upsert import CORRUPT, FLAT, exporter, good, table_of


def unknown(_name, offsets):
    return [UNKNOWN_SPAN] * len(offsets)


def listed(spans):
    """Return a lookup in `spans[partition][offset]`."""
    return lambda name, offsets: [CommitSpan(*spans[name.partition][offset]) for offset in offsets]


def ordered(path, spans):
    target = Delta(path).target(upsert=True)
    target.order_by_commit(spans)
    return Exporter(target, FLAT)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(20))
def test_upsert_follows_the_commit_order_for_any_timestamps_commit_sizes_and_restarts(seed, tmp_path):
    chance = random.Random(seed)
    partitions, spans, log = [[], [], []], [[], [], []], []
    for number in range(40):
        partition, key = chance.randrange(3), b"%d" % chance.randrange(6)
        value = chance.choices([good(key, number).value, None, CORRUPT], [6, 3, 1])[0]
        log.append((partition, len(partitions[partition]), key, number if value not in {None, CORRUPT} else value))
        partitions[partition].append(Record(key, value, chance.randrange(5)))
        spans[partition].append((number, number + 1))

    offsets = [0, 0, 0]
    while offsets != list(map(len, partitions)):
        export = ordered(tmp_path, listed(spans))
        chosen = chance.sample(range(3), chance.randint(1, 3))
        export.commit_parts({each: partitions[each][offsets[each] :][: chance.randint(1, 12)] for each in chosen})
        offsets = list(map(export.offset, range(3)))

        exported = [(key, value) for partition, offset, key, value in log if offset < offsets[partition]]
        latest = dict(exported)
        assert table_of(tmp_path) == {pair: 1 for pair in latest.items() if pair[1] is not None}


@pytest.mark.sample(1)
@pytest.mark.parametrize("spans", [unknown, listed({0: [(0, 20)], 1: [(19, 30), (19, 30)]})])
def test_unknown_order_commits_nothing_until_the_user_orders_by_timestamp(tmp_path, spans):
    export = ordered(tmp_path, spans)
    export.commit(Record(b"a", None, 10))
    late = good(b"b", 1), good(b"a", 2, 20)

    with pytest.raises(KeyOrderUnknownError, match="b'a' of topic t is in partition 0 at offset 0 and partition 1 at"):
        export.commit(*late, partition=1)
    assert (table_of(tmp_path), export.offset(1), list(tmp_path.glob("_exactlog/staging/*"))) == ({}, 0, [])

    exporter(tmp_path, FLAT).commit(*late, partition=1)
    assert table_of(tmp_path) == {(b"a", 2): 1, (b"b", 1): 1}


@pytest.mark.slow
def test_log_append_time_orders_a_key_unless_it_is_equal(tmp_path):
    def appended(key, n, time_ms):
        return Record(key, n and good(key, n).value, time_ms, "LogAppendTime")

    export = ordered(tmp_path, unknown)
    export.commit(appended(b"a", None, 20), appended(b"b", 1, 20), appended(b"c", 2, 20))
    export.commit(appended(b"a", 3, 19), appended(b"b", 4, 21), partition=1)

    with pytest.raises(KeyOrderUnknownError):
        export.commit(appended(b"c", 5, 20), partition=1)
    assert table_of(tmp_path) == {(b"b", 4): 1, (b"c", 2): 1}


@pytest.mark.slow
def test_unordered_deletes_are_applied_and_a_new_value_must_follow_all_of_them(tmp_path):
    export = ordered(tmp_path, listed({0: [(0, 1), (1, 30), (30, 40)], 1: [(1, 10), (10, 20), (30, 40)]}))
    export.commit_parts({0: [good(b"a", 1), Record(b"a", None)], 1: [Record(b"a", None)]})

    with pytest.raises(KeyOrderUnknownError):
        export.commit(good(b"a", 2), partition=1)
    assert table_of(tmp_path) == {}

    export.commit(good(b"a", 2), good(b"a", 3), partition=1)
    assert table_of(tmp_path) == {(b"a", 3): 1}


def test_order_by_timestamp_needs_upsert():
    with pytest.raises(InvalidOptionError):
        export_settings(path="data", order_by_timestamp=True)


@pytest.mark.slow
@pytest.mark.parametrize("route", ["bootstrap", "path"])
def test_commit_spans_of_a_broker_outweigh_a_clock_that_is_ahead(tmp_path, route):
    def send(*records):
        for partition, record in records:
            producer.produce("t", record.value, record.key, partition, timestamp=record.time_ms)
        assert producer.flush(60) == 0
        for partition, record in records:
            log[partition].append(record)
        for partition, directory in enumerate(sorted((tmp_path / "data").glob("topic=t-*"))):
            while open_table(directory).snapshot().next_offset < len(log[partition]):
                time.sleep(0.01)

    log, keys = {0: [], 1: []}, [b"%d" % number for number in range(1_100)]
    with Broker(tmp_path / "data") as broker:
        broker.create_topic("t", partitions=2)
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        send(*((0, good(key, 1, 9_000)) for key in keys))
        send((1, good(b"other", 2, 9_000)))
        send(*((1, Record(key, None, 1_000)) for key in keys))
        where = {"bootstrap": broker.bootstrap_servers, "path": tmp_path / "data"}[route]
        spans = CommitOrder(export_settings(**{route: where}).options, {"t": 2})
        export = ordered(tmp_path / "lake", spans)
        export.commit(*log[1], partition=1)
        export.commit(*log[0], partition=0)
        assert spans(TopicPartition("t", 0), [len(keys)]) == [UNKNOWN_SPAN]

    assert table_of(tmp_path / "lake") == {(b"other", 2): 1}
