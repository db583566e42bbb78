"""Reads of some columns, of a range of times, and of several partitions at one moment."""

import json
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
from confluent_kafka import Producer

from exactlog.pipeline import InvalidOptionError, read_arrow
from exactlog.pipeline.read import arrow_rows
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.read.time_range import extents_since
from exactlog.pipeline.session_zone import zone_warning
from exactlog.storage.offline.directory_reader import DirectoryReader
from exactlog.storage.segments.segment import Segment
from exactlog.testing import Broker
from tests.support.transactions import BrokerWriter

START = datetime(2026, 1, 5, tzinfo=UTC)
START_MS = int(START.timestamp() * 1000)
SECONDS = [number + random.Random(number).choice([0, 0, 0, -30, 10]) for number in range(125)]


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        running.create_topic("orders", 2, {"retention.ms": -1, "index.interval.bytes": 200, "segment.ms": 50_000})
        running.create_topic("empty", 2)
        writer = BrokerWriter(running, "orders")
        for number, second in enumerate(SECONDS):
            writer.plain(json.dumps({"total": number, "item": "tea"}).encode(), timestamp_ms=START_MS + second * 1000)
        yield running


@pytest.fixture(params=["path", "bootstrap"])
def where(request, broker):
    return {request.param: str(broker.data_dir) if request.param == "path" else broker.bootstrap_servers}


@pytest.mark.sample(1)
@pytest.mark.parametrize("rows_max", [3, arrow_rows.ROWS_MAX])
def test_time_range_selects_by_timestamp_although_timestamps_are_out_of_order(where, monkeypatch, rows_max):
    monkeypatch.setattr(arrow_rows, "ROWS_MAX", rows_max)
    for since, until in [(-100, 20), (30, 31), (45, 80), (70, 70), (100, 500), (122, 500), (400, 500)]:
        times = {"since": START + timedelta(seconds=since), "until": START_MS + until * 1000}

        rows = read_arrow(**where, topics=["orders"], columns=["total", "row_seq"], **times).read_all()

        expected = [number for number, second in enumerate(SECONDS) if since <= second < until]
        assert rows.to_pydict() == {"total": expected, "row_seq": list(range(len(expected)))}


@pytest.mark.sample(1)
def test_read_starts_at_the_first_match(where):
    with closing(open_source(parse_read_options(where | {"topics": "orders"}))) as source:
        extents = source.extents()
        for since in range(-31, 140):
            options = parse_read_options(where | {"since": str(START_MS + since * 1000)})
            first = next((number for number, second in enumerate(SECONDS) if second >= since), len(SECONDS))
            assert extents_since(source, extents, options)["orders", 0].start_offset == first


@pytest.mark.parametrize(
    ("arguments", "first_row"),
    [
        ({}, {"offset": 0, "key": None}),
        ({}, {"offset": 0, "item": "tea"}),
        ({"flatten": True}, {"offset": 0}),
        ({"flatten": True}, {"_corrupt_record": None, "total": 0}),
        ({"schema": "total INT"}, {"topic": "orders", "value": {"total": 0}}),
        ({"schema": "total INT, offset INT"}, {"offset": 0}),
    ],
)
def test_columns_are_returned_in_the_given_order(broker, capsys, arguments, first_row):
    rows = read_arrow(path=broker.data_dir, topics=["orders"], columns=list(first_row), **arguments).read_all()

    assert (rows.schema.names, rows.to_pylist()[0]) == (list(first_row), first_row)
    assert not capsys.readouterr().err


@pytest.mark.parametrize(
    "wrong",
    [{"columns": ["totl"]}, {"columns": "total"}, {"columns": []}, {"since": "soon"}, {"since": "-1h", "until": "-2h"}],
)
def test_wrong_slice_is_rejected(broker, wrong):
    with pytest.raises(InvalidOptionError):
        read_arrow(path=broker.data_dir, topics=["orders"], **wrong)


def test_newest_rows_after_the_last_checkpoint_need_no_scan_of_their_segment(tmp_path, monkeypatch):
    with Broker(data_dir=tmp_path) as running:
        running.create_topic("large", config={"retention.ms": -1})
        for number in range(16):
            if number == 12:
                running.restart()
            BrokerWriter(running, "large").plain(b"x" * 300_000, timestamp_ms=START_MS + number)
        monkeypatch.delattr(Segment, "_rebuild_index")

        rows = read_arrow(path=tmp_path, topics=["large"], since=START_MS + 14).read_all()

    assert rows["offset"].to_pylist() == [14, 15]


def test_empty_topic_gives_an_empty_result(where):
    assert read_arrow(**where, topics=["empty"], flatten=True).read_all().num_rows == 0
    assert read_arrow(**where, topics=["empty"], columns=["total"], since="-1h").read_all().to_pydict() == {"total": []}


def test_only_a_time_without_a_zone_in_another_session_zone_is_reported():
    times = {"since": "2026-01-05", "until": "2026-01-06T00:00Z", "timestampAsOf": "-1h"}

    assert parse_read_options({"path": "data", **times}).zoneless_times == ("since",)
    assert not any(map(zone_warning, ["UTC", "Etc/UTC", "GMT", "Z", "+00:00"]))
    assert all(map(zone_warning, ["Europe/London", "GMT+1", "-05:00", "+00:30"]))


def producer(broker, name):
    created = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": name, "log_level": 0})
    created.init_transactions(60)
    return created


def begin_transfer(writer, topic, amounts):
    writer.begin_transaction()
    for partition, amount in enumerate(amounts):
        writer.produce(topic, str(amount), partition=partition)
    assert writer.flush(60) == 0


def amounts_in(broker, topic, **options):
    return list(map(int, read_arrow(path=broker.data_dir, topics=[topic], **options).read_all()["value"].to_pylist()))


def test_transfer_after_an_open_transaction_in_one_partition_is_whole(broker):
    broker.create_topic("waiting", 2)
    slow, quick = producer(broker, "slow"), producer(broker, "quick")
    begin_transfer(slow, "waiting", [100])
    begin_transfer(quick, "waiting", [-5, 5])
    quick.commit_transaction(60)

    assert amounts_in(broker, "waiting") == [-5, 5]
    slow.abort_transaction(60)


def test_read_passes_an_open_transaction_only_as_far_as_whole_transactions_need(broker):
    broker.create_topic("chain")
    writer = BrokerWriter(broker, "chain")
    for producer_id, amount in [(1, -1), (9, 900), (2, -2), (1, 1), (2, 2), (3, -3), (3, 3)]:
        writer.write(1000 + producer_id, b"%d" % amount)
    for producer_id in (1, 2, 3):
        writer.commit(1000 + producer_id)

    assert amounts_in(broker, "chain", wait_for_transactions=False) == [-1, -2, 1, 2]


def test_transfer_that_commits_between_the_views_of_two_partitions_is_whole(broker, monkeypatch):
    broker.create_topic("between", 2)
    writer, view = producer(broker, "between"), DirectoryReader.view

    def transfer_then_view(reader, *arguments, **named):
        begin_transfer(writer, "between", [-5, 5])
        writer.commit_transaction(60)
        reader.refresh()
        return view(reader, *arguments, **named)

    monkeypatch.setattr(DirectoryReader, "view", transfer_then_view)

    amounts = amounts_in(broker, "between")
    assert amounts.count(5) == amounts.count(-5) > 0


@pytest.mark.slow
@pytest.mark.both_engines
@pytest.mark.parametrize("is_durable", [True, False])
def test_reads_during_transfers_have_whole_ones_and_all_acknowledged_ones(tmp_path, is_durable):
    committed, is_done = [], threading.Event()

    def transfer(writer):
        while not is_done.is_set():
            begin_transfer(writer, "accounts", [-3, 1, 1, 1])
            writer.commit_transaction(60)
            committed.append(writer)

    with Broker(data_dir=tmp_path if is_durable else None) as broker, ThreadPoolExecutor() as pool:
        broker.create_topic("accounts", 4)
        broker.clock.advance_ms(3_600_000 * is_durable)
        writers = [pool.submit(transfer, producer(broker, name)) for name in "ab"]
        try:
            reads = [(len(committed), amounts_in(broker, "accounts")) for _ in range(12)]
        finally:
            is_done.set()
        for writer in writers:
            writer.result()

    assert [sum(amounts) for _, amounts in reads] == [0] * 12
    assert all(amounts.count(-3) >= before for before, amounts in reads)
    assert reads[-1][1]
