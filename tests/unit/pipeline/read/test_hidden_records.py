"""A batch read behind an open transaction waits, and then fails."""

import time
from contextlib import ExitStack, closing
from datetime import timedelta
from functools import partial
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer

from exactlog.errors import UnavailableError
from exactlog.pipeline import Connection, export_parquet, export_topics, read_arrow, register_tables
from exactlog.pipeline.data_source import ExactlogDataSource
from exactlog.pipeline.errors import InvalidOptionError, OpenTransactionError
from exactlog.pipeline.export.run import unread
from exactlog.pipeline.read import hidden_records
from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.pipeline.read.hidden_records import OpenTransaction
from exactlog.pipeline.read.read_options import options_of_log, parse_read_options
from exactlog.pipeline.read.source_factory import open_source
from exactlog.testing import Broker
from tests.security.least_privilege import grant, new_name, properties, secured_broker
from tests.support.spark_in_process import SparkInProcess
from tests.support.spark_schemas import schema_of
from tests.support.transactions import BrokerWriter


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with Broker(data_dir=tmp_path_factory.mktemp("data")) as running:
        yield running


@pytest.fixture
def topic(broker):
    name = new_name()
    broker.create_topic(name, partitions=2)
    return name


@pytest.fixture
def writer(broker, topic):
    """A writer of a partition that has one record, and then an open transaction of producer 7."""
    writing = BrokerWriter(broker, topic, partition=1)
    writing.plain(b"before")
    writing.write(7, b"open")
    return writing


@pytest.fixture(params=["bootstrap", "path"])
def log(request, broker, topic):
    where = broker.data_dir if request.param == "path" else broker.bootstrap_servers
    return {request.param: where, "topics": [topic]}


@pytest.fixture(autouse=True)
def waits(monkeypatch):
    """A clock whose pauses take no time. Each pause runs the next of its `events`."""
    clock = SimpleNamespace(waited_s=0, events=[], time_ns=time.time_ns)

    def sleep(seconds):
        clock.waited_s += seconds
        if clock.events:
            clock.events.pop(0)()

    clock.sleep, clock.monotonic = sleep, lambda: clock.waited_s
    monkeypatch.setattr(hidden_records, "time", clock)
    return clock


def values(log, **options):
    return read_arrow(**log, **options).read_all()["value"].to_pylist()


def test_read_waits_a_minute_and_then_fails_at_a_hidden_record(log, writer, waits):
    writer.plain(b"hidden")
    problem = f"producer 7 hides committed records after offset 1 of topic {log['topics'][0]}, partition 1"

    with pytest.raises(OpenTransactionError, match=problem) as raised:
        values(log)

    assert waits.waited_s == pytest.approx(60)
    assert "wait_for_transactions=False" in raised.value.hint


def test_read_of_an_idle_directory_fails_without_a_wait(broker, topic, writer, waits):
    writer.plain(b"hidden")
    waits.time_ns = lambda: time.time_ns() + 120 * 10**9

    with pytest.raises(OpenTransactionError):
        values({"path": broker.data_dir, "topics": [topic]})

    assert waits.waited_s == 0


def test_export_warns_of_a_hidden_record_and_gets_it_in_its_next_run(log, writer, tmp_path, caplog):
    writer.plain(b"hidden")

    first = export_parquet(SparkInProcess(), **log, target=tmp_path / "table")
    writer.abort(7)
    second = export_parquet(SparkInProcess(), **log, target=tmp_path / "table")

    assert (first.rows, second.rows, caplog.text.count("this read is incomplete")) == (1, 1, 1)
    assert [(each.offset_lag, each.unread, each.unread_is_exact) for each in (first, second)] == [
        (0, 1, True),
        (0, 0, True),
    ]
    assert first.open_transactions == (OpenTransaction(log["topics"][0], 1, 1, 7, None, 1, unread_is_exact=True),)
    assert second.open_transactions == ()


def test_export_counts_only_committed_records_as_unread(log, writer, tmp_path):
    export = partial(export_parquet, SparkInProcess(), **log, target=tmp_path / "table", wait_for_transactions=False)
    writer.write(8, b"aborted")
    writer.abort(8)
    writer.write(9, b"committed later")
    before = export()
    writer.commit(9)
    writer.plain(b"hidden")

    assert (before.unread, before.open_transactions, export().unread) == (0, (), 2)


def test_export_bounds_the_unread_records_of_a_long_tail(log, writer, tmp_path, monkeypatch):
    monkeypatch.setattr(hidden_records, "COUNTED_OFFSETS_MAX", 2)
    for _ in range(3):
        writer.plain(b"hidden")

    report = export_parquet(SparkInProcess(), **log, target=tmp_path / "table")

    assert (report.unread, report.unread_is_exact) == (4, False)


def test_stopped_export_counts_its_backlog_without_markers(log, writer, tmp_path):
    writer.commit(7)

    report = export_parquet(SparkInProcess(), **log, target=tmp_path / "table", is_stopping=lambda: True)

    assert (report.rows, report.offset_lag, report.unread) == (0, 3, 2)


def test_following_export_and_export_of_many_topics_report_unread_records(log, writer, tmp_path):
    writer.plain(b"hidden")
    (topic,), table = log.pop("topics"), tmp_path / "table"
    waves = []
    stop = {"progress": waves.append, "is_stopping": lambda: any("wave 1 of" in each for each in waves)}

    followed = export_parquet(SparkInProcess(), **log, topics=[topic], target=table, follow=True, **stop)
    many = export_topics(SparkInProcess(), **log, pattern=topic, target=tmp_path / "all", kind="parquet")

    assert (followed.rows, followed.unread, many.tables[0].unread) == (1, 1, 1)


def test_export_that_cannot_count_keeps_its_rows_and_reports_unread_as_unknown(log, writer, tmp_path, monkeypatch):
    def unreachable(*_):
        raise UnavailableError("no broker responds")

    monkeypatch.setattr(unread, "open_transactions", unreachable)

    report = export_parquet(SparkInProcess(), **log, target=tmp_path / "table")

    assert (report.rows, report.unread, report.unread_is_exact) == (1, None, False)


def test_following_export_that_is_stopped_with_its_broker_does_not_wait_for_it(tmp_path, caplog):
    with ExitStack() as running:
        broker = running.enter_context(Broker())
        broker.produce("orders", "x")
        log = {"bootstrap": broker.bootstrap_servers, "topics": ["orders"]}
        lines = []

        def is_stopping():
            if is_done := any("wave 1 of" in each for each in lines):
                running.close()
            return is_done

        report = export_parquet(
            SparkInProcess(), **log, target=tmp_path, follow=True, progress=lines.append, is_stopping=is_stopping
        )

    assert (report.rows, report.unread) == (1, None)
    assert "2000 ms" in caplog.text


def test_separate_topics_wait_briefly_and_only_the_blocked_one_is_named(broker, log, writer, waits):
    other = new_name()
    broker.produce(other, "x")
    writer.plain(b"hidden")
    options = parse_read_options(options_of_log(log.get("path"), log.get("bootstrap"), [*log["topics"], other]))

    with closing(open_source(options)) as source:
        _, blocked = hidden_records.independent_extents(source, options)

    assert (list(blocked), waits.waited_s) == (log["topics"], pytest.approx(5))


def test_read_with_a_wait_fails_at_a_hidden_transaction(log, writer, waits):
    writer.write(8, b"hidden")
    writer.commit(8)

    with pytest.raises(OpenTransactionError):
        values(log, wait_for_transactions=timedelta(seconds=7))

    assert waits.waited_s == pytest.approx(7)


def test_read_waits_for_each_earlier_transaction_but_not_for_later_ones(log, writer, waits, caplog):
    writer.plain(b"first")
    writer.write(8, b"open too")
    writer.plain(b"second")
    waits.events += [lambda: writer.abort(7), lambda: (writer.write(9, b"new"), writer.plain(b"late"), writer.abort(8))]

    assert values(log) == [b"before", b"first", b"second"]
    assert caplog.messages == []


def test_open_and_aborted_records_cause_no_wait(log, writer):
    writer.write(8, b"aborted")
    writer.abort(8)
    writer.commit(8)
    writer.write(8, b"open too")

    assert values(log) == [b"before"]


def test_only_a_hidden_record_in_the_time_range_counts(log, writer):
    writer.plain(b"hidden", timestamp_ms=5_000)

    assert values(log, wait_for_transactions="0s", until=5_000) == []
    assert values(log, wait_for_transactions="0s", since=5_001) == [b"before"]
    with pytest.raises(OpenTransactionError):
        values(log, wait_for_transactions="0s", since=5_000, until=5_001)


def test_only_a_hidden_record_below_the_ending_offset_counts(broker, topic, writer):
    def plan(end):
        options = {"bootstrap": broker.bootstrap_servers, "topics": topic, "waitForTransactions": "0s"}
        ends = {"endingOffsets": f'{{"{topic}": {{"0": -1, "1": {end}}}}}'}
        return BatchReader(schema_of("value"), options | ends).partitions()

    writer.plain(b"hidden")

    assert len(plan(1)) == 1
    with pytest.raises(OpenTransactionError):
        plan(3)


def test_inference_sees_the_awaited_records(log, writer, waits):
    writer.plain(b'{"id": 1}')
    waits.events.append(lambda: writer.abort(7))

    assert read_arrow(**log, columns=["id"]).read_all()["id"].to_pylist() == [None, 1]


def test_inference_does_not_hold_up_a_stream(broker, topic, writer, waits):
    broker.produce(topic, {"id": 1}, partition=0)
    writer.plain(b"hidden")
    source = ExactlogDataSource({"bootstrap": broker.bootstrap_servers, "topics": topic, "valueSchema": "infer"})

    assert source.schema().startswith("`id` bigint")
    assert waits.waited_s == 0


def test_false_returns_the_records_before_the_transaction_immediately(log, writer, waits, caplog):
    writer.plain(b"hidden")

    assert values(log, wait_for_transactions=False) == [b"before"]
    assert (waits.waited_s, caplog.messages) == (0, [])


def test_views_and_exports_fail_too(log, writer, tmp_path):
    writer.plain(b"hidden")

    with pytest.raises(OpenTransactionError):
        register_tables(SparkInProcess(), **log)
    with pytest.raises(OpenTransactionError):
        export_parquet(SparkInProcess(), **log, target=tmp_path / "table", wait_for_transactions="0s")


@pytest.mark.parametrize("wait", [900, True, "soon", "-1s"])
def test_wait_that_is_not_a_duration_is_rejected(wait):
    with pytest.raises(InvalidOptionError, match="wait_for_transactions"):
        read_arrow(bootstrap="127.0.0.1:1", wait_for_transactions=wait)


def test_writer_is_named_if_the_user_may_describe_it(tmp_path):
    with secured_broker() as secured:
        secured.create_topic("orders")
        producer = Producer(properties(secured, "admin") | {"transactional.id": "importer", "log_level": 0})
        producer.init_transactions(60)
        producer.list_topics("orders", 60)
        producer.begin_transaction()
        producer.produce("orders", b"open")
        assert producer.flush(60) == 0
        BrokerWriter(secured, "orders").plain(b"hidden")
        grant(secured, ["read topic @"], "orders")

        for user, name in [("admin", "'importer'"), ("alice", r"producer \d+")]:
            with pytest.raises(OpenTransactionError, match=f"transaction of {name} hides"):
                values({"bootstrap": Connection.of(properties(secured, user))}, wait_for_transactions="0s")
            login = Connection.of(properties(secured, user))
            report = export_parquet(SparkInProcess(), bootstrap=login, topics=["orders"], target=tmp_path / user)
            assert report.open_transactions[0].transactional_id == ("importer" if user == "admin" else None)
        producer.abort_transaction(60)
