"""Streams and exports copy their progress to a consumer group, and never depend on it."""

import json
import threading
from types import SimpleNamespace

import pytest

from exactlog.backup import create_backup, restore_backup
from exactlog.errors import InvalidOptionError
from exactlog.pipeline import Connection, export_delta, export_iceberg, export_parquet, export_topics, report_lag
from exactlog.pipeline.export.parquet.target import ParquetTarget
from exactlog.pipeline.lag import reporter
from exactlog.pipeline.locations import StorageError
from exactlog.testing import Broker
from tests.http.support import commit_offset, with_client
from tests.security.least_privilege import grant, properties, secured_broker
from tests.support.spark_in_process import SparkInProcess
from tests.support.stream_queries import StreamQuery
from tests.support.waiting import wait_until

GROUP = "exactlog-reader-sales"


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(reporter, "_POLL_S", 0.01)
    monkeypatch.setattr(reporter, "_RETRY_S", 0.01)


@pytest.fixture
def broker(tmp_path):
    """A broker whose topic has two records in its first partition, and none in its second."""
    with Broker(tmp_path / "data") as running:
        running.create_topic("orders", 2)
        order(running)
        order(running)
        yield running
        wait_for_last_reports()


def wait_for_last_reports():
    wait_until(lambda: not any(each.name.startswith("exactlog-lag") for each in threading.enumerate()))


def order(broker):
    broker.produce("orders", {"n": 1}, partition=0)


def reported(broker):
    found = with_client(broker.bootstrap_servers, lambda client: client.list_committed_offsets(GROUP))
    return [found[name].offset for name in sorted(found)]


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.name == "exactlog.pipeline"]


class Query:
    """The progress of a streaming query. `tests/pipeline/test_stream_lag.py` uses Spark's own."""

    def __init__(self, *ends, is_active=False):
        self.ends = ends
        self.isActive = is_active

    @property
    def lastProgress(self):  # noqa: N802  Spark's name
        return SimpleNamespace(json=json.dumps({"sources": [{"endOffset": end} for end in self.ends]}))


def end_of(broker):
    """Read all orders as a stream, and return the offset that Spark would store."""
    stream = StreamQuery(bootstrap=broker.bootstrap_servers, topics="orders")
    stream.run_batch()
    stream.reader.stop()
    return json.loads(stream.committed[-1])


def report(broker, query):
    report_lag(query, bootstrap=broker.bootstrap_servers, lag_group="sales")


@pytest.fixture
def export(broker, tmp_path):
    def run(function=export_parquet, **arguments):
        defaults = {"bootstrap": broker.bootstrap_servers, "target": tmp_path / "lake", "lag_group": "sales"}
        return function(SparkInProcess(), **defaults | arguments)

    return run


@pytest.mark.sample(1)
@pytest.mark.parametrize("function", [export_delta, export_iceberg, export_parquet])
def test_export_reports_every_partition_and_ignores_a_reset(broker, export, caplog, function):
    export(function)
    assert reported(broker) == [2, 0]

    commit_offset(broker, GROUP, "orders", 0)

    assert export(function).rows == 0
    assert reported(broker) == [2, 0]
    assert warnings(caplog) == []


def test_export_reports_nothing_by_default(broker, export):
    export(lag_group=None)

    assert with_client(broker.bootstrap_servers, lambda client: client.list_groups()) == ()


def test_export_whose_first_commit_fails_reports_its_start(broker, export, monkeypatch):
    def fail(*_, **__):
        raise StorageError("the disk is full")

    monkeypatch.setattr(ParquetTarget, "commit", fail)

    with pytest.raises(StorageError):
        export()

    assert reported(broker) == [0, 0]


def test_following_export_reports_all_its_tables_while_it_runs(broker, export):
    broker.produce("returns", {"n": 1})

    done = export(
        export_topics, pattern=".*", kind="parquet", follow=True, is_stopping=lambda: reported(broker) == [2, 0, 1]
    )

    assert done.rows == 3


def test_export_of_a_directory_reports_the_progress_of_its_table(broker, export):
    broker.restart()

    export(path=broker.data_dir)
    export(path=broker.data_dir, version_as_of=0)

    assert reported(broker) == [2, 0]


def test_export_without_the_right_to_its_group_warns_once_and_succeeds(export, caplog):
    with secured_broker() as secured:
        secured.produce("sales", "one")
        login = Connection.of({"bootstrap.servers": secured.bootstrap_servers, **properties(secured, "alice")})
        grant(secured, ["read topic @"], "sales")

        assert export(bootstrap=login).rows == 1

        grant(secured, ["read topic @", "read group exactlog-reader-@"], "sales")
        export(bootstrap=login)
        secured.wait_until_consumed(GROUP, "sales")

    (warning,) = warnings(caplog)
    assert GROUP in warning


@pytest.mark.parametrize("name", ["", "two words", "n" * 201, True])
def test_invalid_name_is_rejected_before_the_table_is_created(tmp_path, name):
    with pytest.raises(InvalidOptionError, match="lag group"):
        export_parquet(SparkInProcess(), bootstrap="127.0.0.1:1", target=tmp_path / "lake", lag_group=name)

    assert list(tmp_path.iterdir()) == []


def test_export_of_a_directory_needs_a_broker_for_its_lag(tmp_path):
    with pytest.raises(InvalidOptionError, match="needs a broker"):
        export_parquet(SparkInProcess(), path=tmp_path, target=tmp_path / "lake", lag_group="sales")


def test_report_lag_rejects_the_result_of_await_termination():
    with pytest.raises(InvalidOptionError, match="streaming query"):
        report_lag(None, bootstrap="127.0.0.1:1", lag_group="sales")


def test_stream_reports_its_slowest_source_in_this_cluster(broker, caplog):
    elsewhere = end_of(broker) | {"cluster": "another"}
    order(broker)
    slow = end_of(broker)
    order(broker)

    report(broker, Query(elsewhere, slow, end_of(broker), {"logOffset": 1}, 7, None))

    assert reported(broker) == [3, 0]
    assert warnings(caplog) == []


def test_stream_reports_an_offset_that_spark_connect_sends_as_text(broker):
    report(broker, Query(json.dumps(end_of(broker)), "another source's offset"))

    assert reported(broker) == [2, 0]


def test_stream_without_an_exactlog_source_warns(broker, caplog):
    report(broker, Query({"orders": {"0": 2}}))

    assert reported(broker) == []
    assert 'format("exactlog")' in caplog.text


def test_recreated_topic_gets_no_offsets_until_the_stream_reads_it(broker, caplog):
    query = Query(end_of(broker), is_active=True)
    with_client(broker.bootstrap_servers, lambda client: client.delete_topic("orders"))
    order(broker)

    report(broker, query)
    before = reported(broker)
    query.ends = [end_of(broker)]
    query.isActive = False
    wait_for_last_reports()

    assert (before, reported(broker)) == ([], [1])
    failure, recovery = warnings(caplog)
    assert "recreated" in failure
    assert "again" in recovery


@pytest.mark.parametrize("new_orders", [1, 3])
def test_records_that_reuse_read_offsets_after_a_restore_count_as_unread(broker, tmp_path, new_orders):
    broker.stop()
    create_backup(tmp_path / "backup", broker.data_dir)
    with Broker(broker.data_dir) as later:
        order(later)
        order(later)
        query = Query(end_of(later))
    restore_backup(tmp_path / "backup", tmp_path / "restored")

    with Broker(tmp_path / "restored") as restored:
        for _ in range(new_orders):
            order(restored)
        report(restored, query)

        assert reported(restored) == [2, 0]


def test_idle_stream_repeats_its_offsets(broker, monkeypatch):
    monkeypatch.setattr(reporter, "_REPEAT_S", 0.01)
    query = Query(end_of(broker), is_active=True)
    report(broker, query)

    with_client(broker.bootstrap_servers, lambda client: client.delete_group(GROUP))

    assert wait_until(lambda: reported(broker)) == [2, 0]
    query.isActive = False


def test_earlier_run_cannot_overwrite_the_report_of_a_later_one(broker):
    earlier = Query(None, is_active=True)
    report(broker, earlier)
    earlier_end = end_of(broker)
    order(broker)

    report(broker, Query(end_of(broker)))
    earlier.ends = [earlier_end]
    earlier.isActive = False
    wait_for_last_reports()

    assert reported(broker) == [3, 0]


def test_report_describes_only_the_topics_that_were_read(broker):
    query = Query(end_of(broker))
    requests = []

    with broker.faults.delay("Metadata", 1, when=requests.append):
        report_lag(query, bootstrap=broker.bootstrap_servers, lag_group="sales")
        wait_for_last_reports()

    assert None not in [request.topics for request in requests]
    assert {topic.name for request in requests for topic in request.topics} == {"orders"}
    assert reported(broker) == [2, 0]


def test_listing_by_name_omits_a_missing_topic_and_does_not_create_it(broker):
    for names in (["orders", "missing", "not a name"], None):
        listed = with_client(broker.bootstrap_servers, lambda client, names=names: client.list_topics(names=names))
        assert [(topic.name, topic.partition_count) for topic in listed] == [("orders", 2)]
