"""A following export outlasts outages, serves metrics, and gives each piece of advice once."""

import json
import os
import socket
import time
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest
from prometheus_client.parser import text_string_to_metric_families
from pyiceberg.catalog.rest import RestCatalog

from demo.ports import reserve_ports
from exactlog.backup import create_backup
from exactlog.errors import InvalidOptionError, SchemaDiffersError, UnavailableError
from exactlog.pipeline import export_delta, export_topics
from exactlog.pipeline.errors import ExecutorLostError, SparkGoneError
from exactlog.pipeline.export import topic_tables
from exactlog.pipeline.export.delta.target import DeltaTarget
from exactlog.pipeline.export.iceberg import rest as iceberg_rest
from exactlog.pipeline.export.run import following
from exactlog.pipeline.export.table.target import unknown_outcome
from exactlog.pipeline.locations import StorageError
from exactlog.pipeline.read import source_factory
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.peers.rest_catalog import running_rest_catalog
from tests.registry.support import Api
from tests.support.export_targets import Delta, Iceberg, Parquet
from tests.support.generated_schemas import avro, record
from tests.support.spark_in_process import SparkInProcess
from tests.support.tcp_proxy import TcpProxy


@pytest.fixture
def broker(monkeypatch):
    monkeypatch.setattr(following, "_RETRY_S_MIN", 0)
    with Broker() as running:
        running.produce("orders", {"n": 1})
        yield running


@pytest.fixture
def follow(broker, monkeypatch):
    """Follow the log, with a step of a generator in place of each pause, until the generator ends."""

    def run(export, steps, **arguments):
        monkeypatch.setattr(following, "_pause", lambda *_: next(steps, "ended") is None)
        return export(SparkInProcess(), bootstrap=broker.bootstrap_servers, flatten=True, follow=True, **arguments)

    return run


def scrape(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        families = text_string_to_metric_families(connection.getresponse().read().decode())
    return {each.name.removeprefix("exactlog_export_"): each.value for family in families for each in family.samples}


def raising(error):
    def fail(*_, **__):
        raise error

    return fail


@contextmanager
def outage(proxy, *, is_silent=False):
    """Make the server behind a proxy close new connections, or stop responding."""
    port = proxy.target_port
    if is_silent:
        proxy.cut()
    else:
        (proxy.target_port,) = reserve_ports(1)
    yield
    proxy.target_port = port
    proxy.heal()


def numbers(kind):
    return sorted(kind.rows()["n"].to_pylist())


@pytest.mark.sample(1)
@pytest.mark.parametrize("table_class", [Delta, Iceberg, Parquet])
def test_export_waits_for_a_missing_volume_and_reports_its_lag(broker, follow, tmp_path, caplog, table_class):
    volume = tmp_path / "volume"
    table = table_class(volume / "orders")
    (port,) = reserve_ports(1)
    seen = []

    def steps():
        volume.rename(tmp_path / "away")
        volume.touch()
        for number in (2, 3, 4):
            broker.produce("orders", {"n": number})
            yield
        seen.append(scrape(port))
        volume.unlink()
        (tmp_path / "away").rename(volume)
        yield
        seen.append(scrape(port))

    report = follow(table.run, steps(), target=table.address, metrics_address=port)

    assert numbers(table) == [1, 2, 3, 4]
    assert (report.rows, report.offset_lag, report.partitions[0].from_offset) == (4, 0, 0)
    assert [(each["failing"], each["offset_lag"], each["rows_total"]) for each in seen] == [(1, 3, 1), (0, 0, 4)]
    assert seen[0]["last_success_timestamp_seconds"] < seen[1]["last_success_timestamp_seconds"] <= time.time()
    assert caplog.text.count("has resumed") == 1


@pytest.mark.sample(2)
@pytest.mark.parametrize("error", [UnavailableError("away"), ExecutorLostError("killed"), ConnectionResetError()])
def test_outage_is_logged_once_and_loses_no_row(broker, follow, tmp_path, caplog, error):
    def steps():
        broker.produce("orders", {"n": 2})
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(DeltaTarget, "commit", raising(error))
            yield
            yield
        yield

    follow(export_delta, steps(), target=tmp_path)

    assert numbers(Delta(tmp_path)) == [1, 2]
    assert caplog.text.count("keeps trying") == 1


@pytest.mark.slow  # waits for the clients' own retries
@pytest.mark.parametrize("table_class", [Delta, Iceberg])
def test_export_outlasts_an_outage_of_the_bucket(broker, follow, s3, tmp_path, *, monkeypatch, caplog, table_class):
    s3.export(monkeypatch)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")

    def steps():
        broker.produce("orders", {"n": 2})
        with outage(proxy):
            yield
            yield
        yield

    with TcpProxy(s3.port) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{proxy.address}")
        table = table_class(f"s3://{s3.create_bucket()}/orders")
        follow(table.run, steps(), target=table.address)

        assert numbers(table) == [1, 2]
    assert caplog.text.count("has resumed") == 1


@pytest.mark.slow
@pytest.mark.parametrize("table_class", [Delta, Iceberg])
def test_export_renews_its_keys_and_waits_for_their_issuer(
    broker, follow, s3, tmp_path, *, monkeypatch, caplog, table_class
):
    s3.export(monkeypatch)
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.delenv(name)
    (tmp_path / "config").write_text(f"[default]\ncredential_process = cat {tmp_path}/keys\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))

    def issue(number):
        token = f"{table_class.__name__}{number}"
        end = (datetime.now(UTC) + timedelta(minutes=9)).isoformat()
        keys = {"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "s", "SessionToken": token, "Expiration": end}
        (tmp_path / "keys").write_text(json.dumps(keys))
        s3.expire_token(f"{table_class.__name__}{number - 1}")

    def steps():
        issue(2)
        broker.produce("orders", {"n": 2})
        yield
        assert "keeps trying" not in caplog.text
        (tmp_path / "keys").unlink()
        broker.produce("orders", {"n": 3})
        yield
        yield
        issue(3)
        yield

    issue(1)
    table = table_class(f"s3://{s3.create_bucket()}/orders")
    follow(table.run, steps(), target=table.address)

    assert numbers(table) == [1, 2, 3]


@pytest.mark.slow  # waits for the client's timeout
def test_export_outlasts_a_killed_broker(broker, follow, tmp_path, caplog):
    def steps():
        broker.kill()
        yield
        broker.start()
        broker.produce("orders", {"n": 2})
        yield

    follow(export_delta, steps(), target=tmp_path)

    assert numbers(Delta(tmp_path)) == [1, 2]
    assert caplog.text.count("has resumed") == 1


@pytest.mark.slow  # waits for the client's timeout
@pytest.mark.parametrize("is_silent", [False, True], ids=["down", "silent"])
@pytest.mark.parametrize("is_named", [False, True], ids=["url", "name"])
def test_export_outlasts_an_outage_of_a_rest_catalog(
    broker, follow, tmp_path, *, monkeypatch, is_silent, is_named, caplog
):
    monkeypatch.setattr(iceberg_rest, "_TIMEOUT_S", 3)

    def steps():
        broker.produce("orders", {"n": 2})
        with outage(proxy, is_silent=is_silent):
            yield
            yield
        yield

    with running_rest_catalog(tmp_path) as url, TcpProxy(urlsplit(url).port) as proxy:
        monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__URI", f"http://{proxy.address}")
        follow(Iceberg.run, steps(), target="shop.orders", catalog="lake" if is_named else f"http://{proxy.address}")
        with closing(RestCatalog("reader", uri=url)) as catalog:
            rows = catalog.load_table("shop.orders").scan().to_arrow()

    assert sorted(rows["n"].to_pylist()) == [1, 2]
    assert caplog.text.count("has resumed") == 1


@pytest.mark.slow  # waits for the client's timeout
@pytest.mark.parametrize("is_silent", [False, True], ids=["down", "silent"])
def test_export_waits_for_the_registry_to_decode_a_new_schema(
    broker, follow, tmp_path, *, monkeypatch, caplog, is_silent
):
    monkeypatch.setattr("exactlog.client.registry.TIMEOUT_MS_DEFAULT", 3000)

    def send(schema, value):
        broker.produce("typed", avro(schema, value, Api(registry.registry_url).register("typed-value", schema)))

    def steps():
        send(record(n="long", unit=("string", {"default": ""})), {"n": 2, "unit": "kg"})
        with outage(proxy, is_silent=is_silent):
            yield
            yield
        yield

    with Broker(registry=True) as registry, TcpProxy(urlsplit(registry.registry_url).port) as proxy:
        send(record(n="int"), {"n": 1})
        report = follow(export_delta, steps(), target=tmp_path, topics=["typed"], registry=f"http://{proxy.address}")

    rows = Delta(tmp_path).rows().sort_by("n")
    assert rows.select(["n", "unit"]).to_pydict() == {"n": [1, 2], "unit": [None, "kg"]}
    assert report.corrupt == 0
    assert caplog.text.count("has resumed") == 1


def test_commit_without_a_response_is_not_repeated(broker, follow, tmp_path, monkeypatch):
    commit = DeltaTarget.commit

    def lose_response(*arguments, **keywords):
        commit(*arguments, **keywords)
        raise unknown_outcome(tmp_path, "timeout")

    def steps():
        broker.produce("orders", {"n": 2})
        monkeypatch.setattr(DeltaTarget, "commit", lose_response)
        yield
        yield

    assert follow(export_delta, steps(), target=tmp_path).offset_lag == 0
    assert numbers(Delta(tmp_path)) == [1, 2]


@pytest.mark.parametrize("error", [SchemaDiffersError("altered"), SparkGoneError("exited")])
def test_failure_that_waiting_cannot_cure_ends_the_export(broker, follow, tmp_path, monkeypatch, error):
    def steps():
        broker.produce("orders", {"n": 2})
        monkeypatch.setattr(DeltaTarget, "commit", raising(error))
        yield

    with pytest.raises(type(error)):
        follow(export_delta, steps(), target=tmp_path)


def test_target_that_has_never_worked_ends_the_export(follow, tmp_path, monkeypatch):
    monkeypatch.setattr(DeltaTarget, "open", raising(StorageError("access denied")))

    with pytest.raises(StorageError):
        follow(export_delta, iter(()), target=tmp_path)


def test_pattern_export_finds_a_topic_that_was_created_during_an_outage(broker, follow, tmp_path, caplog):
    def steps():
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(topic_tables, "topic_names", raising(UnavailableError("away")))
            broker.produce("offers", {"n": 2})
            yield
            yield
        yield

    report = follow(export_topics, steps(), target=tmp_path, pattern="o.*")

    assert [(each.topic, each.rows, each.code) for each in report.tables] == [("offers", 1, None), ("orders", 1, None)]
    assert caplog.text.count("keeps trying") == 1


def test_each_piece_of_advice_is_given_once_and_every_corrupt_row_is_counted(broker, follow, tmp_path, caplog):
    (port,) = reserve_ports(1)

    def steps():
        for text in ("1,50", "2,75", "NA"):
            broker.produce("orders", {"n": text})
            yield
        assert scrape(port)["corrupt_rows_total"] == 3

    report = follow(export_delta, steps(), target=tmp_path, upsert=True, metrics_address=f"127.0.0.1:{port}")

    assert report.corrupt == 3
    assert (caplog.text.count("--decimal-comma"), caplog.text.count("--null")) == (1, 1)


def test_value_that_needs_another_type_ends_the_export_and_names_its_option(broker, follow, tmp_path):
    def steps():
        broker.produce("orders", {"n": "NA"})
        yield

    with pytest.raises(ValueSchemaError, match="--null"):
        follow(export_delta, steps(), target=tmp_path)
    assert numbers(Delta(tmp_path)) == [1]

    follow(export_delta, iter(()), target=tmp_path, nulls=["NA"])

    assert Delta(tmp_path).rows().sort_by("_offset")["n"].to_pylist() == [1, None]


def test_task_that_fails_closes_its_source_while_the_error_is_still_held(broker, follow, tmp_path, monkeypatch):
    def steps():
        broker.produce("orders", {"n": "NA"})
        yield

    def open_and_keep(*arguments):
        opened.append(open_source(*arguments))
        return opened[-1]

    opened, open_source = [], source_factory.open_source
    monkeypatch.setattr(source_factory, "open_source", open_and_keep)

    with pytest.raises(ValueSchemaError) as caught:
        follow(export_delta, steps(), target=tmp_path)

    assert opened
    assert [source for source in opened if source._runner is not None] == [], caught.value


def test_value_that_is_not_json_and_a_field_with_only_nulls_do_not_stop_the_export(broker, follow, tmp_path, caplog):
    def steps():
        broker.produce("orders", b"text")
        broker.produce("orders", {"n": 2, "note": None})
        yield

    report = follow(export_delta, steps(), target=tmp_path)

    assert (report.rows, report.corrupt) == (3, 1)
    assert "note" not in caplog.text


def test_unusable_metrics_address_is_rejected_before_any_write(follow, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for address in ("metrics", 70_000, True, taken.getsockname()[1]):
            with pytest.raises(InvalidOptionError):
                follow(export_delta, iter(()), target=tmp_path / "lake", metrics_address=address)
    assert not (tmp_path / "lake").exists()


def test_pattern_export_reads_a_backup(tmp_path):
    with Broker(tmp_path / "source") as broker:
        broker.produce("orders", "tea")
        broker.produce("payments", "cash")
    backup = (tmp_path / "backup").as_uri()
    create_backup(backup, tmp_path / "source")

    report = export_topics(SparkInProcess(), path=backup, target=tmp_path / "lake", pattern="o.*")

    assert [(each.topic, each.rows, each.code) for each in report.tables] == [("orders", 1, None)]
