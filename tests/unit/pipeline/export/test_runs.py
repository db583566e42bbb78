"""What a run records beside its rows, and what it checks before it commits them."""

from contextlib import closing
from functools import partial

import pyarrow as pa
import pytest
from pyspark.sql.pandas.types import from_arrow_schema

from exactlog.client import NewRecord, TopicPartition
from exactlog.errors import ExactlogError, SchemaDiffersError
from exactlog.pipeline.export.plan import LogReplacedError, RecordsLostError
from exactlog.pipeline.export.run import table_schema
from exactlog.pipeline.export.run.arguments import export_settings
from exactlog.pipeline.export.run.following import run_export
from exactlog.pipeline.export.run.value_options import require_earlier_options
from exactlog.pipeline.export.table.target import KeyOrderUnknownError
from exactlog.pipeline.typed.ddl import parse_fields
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.storage.deltalog.table_reader import open_table
from tests.contract.positions.logs import ChangingLog, settled
from tests.support.export_targets import Delta
from tests.support.spark_in_process import SparkInProcess
from tests.support.waiting import wait_until


@pytest.fixture
def log(tmp_path):
    with closing(ChangingLog(tmp_path)) as running:
        running.broker.create_topic("orders", 2)
        yield running


@pytest.fixture
def table(tmp_path):
    return Delta(tmp_path / "table")


@pytest.fixture
def export(log, table):
    return partial(table.run, SparkInProcess(), target=table.address, bootstrap=log.broker.bootstrap_servers)


def write(log, value, *, partition=0, key=None):
    log.broker.produce("orders", value, key=key, partition=partition)


def test_deletion_before_the_first_run_is_no_loss_but_a_later_one_is(log, export):
    write(log, "expired")
    log.trim(["orders"])
    assert export().rows == 0
    write(log, "kept")
    assert export().rows == 1

    write(log, "missed", partition=1)
    log.run(lambda client: client.delete_records({TopicPartition("orders", 1): 1}))

    with pytest.raises(RecordsLostError):
        export()


def test_run_as_of_a_time_leaves_an_open_transaction_for_the_next_run(log, table, export):
    async def write_around_a_moment(client):
        async with client.transactional_producer("writer") as producer:
            await producer.begin()
            await producer.produce("orders", [NewRecord(b"slow")], partition=0)
            await client.produce("orders", [NewRecord(b"quick")], partition=0)
            wait_until(lambda: open_table(directory).snapshot().next_offset == 2)
            moment_ms = log.broker.clock.now_ms() + 1
            wait_until(lambda: log.broker.clock.now_ms() > moment_ms + 1)
            await producer.commit()
        await settled(client, ["orders"])
        return moment_ms

    directory = log.data_dir / "topic=orders-part=0"
    moment_ms = log.run(write_around_a_moment)

    export(bootstrap=None, path=log.data_dir, timestamp_as_of=moment_ms)
    export()

    assert sorted(table.rows()["value"].to_pylist()) == [b"quick", b"slow"]


def test_upsert_does_not_order_a_stored_row_by_its_offset_in_a_recreated_topic(log, table, export):
    write(log, "old", key="a")
    export(upsert=True)
    log.run(lambda client: client.delete_topic("orders"))
    log.broker.create_topic("orders", 2)
    write(log, "new", key="a", partition=1)
    log.broker.clock.advance_ms(60_000)
    log.broker.restart()
    write(log, "other", key="b")  # It has the offset of the stored row, and is later than that row's replacement.

    with pytest.raises(KeyOrderUnknownError):
        export(upsert=True, accept_loss=["log-replaced"])
    export(upsert=True, accept_loss=["log-replaced"], order_by_timestamp=True)

    assert sorted(table.rows()["value"].to_pylist()) == [b"new", b"other"]


def test_mirror_stops_at_an_update_without_a_key(log, table, export):
    write(log, {"op": "u", "after": {"id": 1}})

    with pytest.raises(ExactlogError) as raised:
        export(upsert=True, unwrap="debezium")

    assert raised.value.code == "change-not-applied"
    assert table.data_files() == []


def test_records_without_a_field_are_left_for_a_run_that_can_infer_one(log, export):
    write(log, {})
    with pytest.raises(ValueSchemaError):
        export(flatten=True)
    write(log, {"id": 1})

    assert export(flatten=True).rows == 2


def test_value_option_of_a_newer_release_is_rejected():
    with pytest.raises(SchemaDiffersError):
        require_earlier_options("orders", stored=1 << 20, bits=0)


def test_run_that_omits_a_value_option_adds_no_column(log, table, export, monkeypatch):
    def parse(_spark, ddl):  # Spark's parser needs a JVM.
        return from_arrow_schema(pa.schema(parse_fields(ddl)))

    monkeypatch.setattr(table_schema, "parse_value_type", parse)
    write(log, {"id": 1})
    export(schema="id INT", flatten=True, decimal_comma=True)

    with pytest.raises(SchemaDiffersError):
        export(schema="id INT, note STRING", flatten=True)
    assert "note" not in table.rows().column_names


def test_later_field_gets_a_column_and_a_key_in_two_partitions_its_later_record(log, table, export):
    write(log, {"id": 1}, key="a", partition=1)
    export(flatten=True, upsert=True)
    log.broker.restart()
    log.broker.clock.advance_ms(60_000)
    write(log, {"id": 2, "note": "new"}, key="a")

    export(flatten=True, upsert=True)

    assert table.rows().select(["id", "note"]).to_pylist() == [{"id": 2, "note": "new"}]


def test_accepted_loss_is_recorded_by_a_run_that_adds_no_row(log, export):
    export()
    write(log, "missed")
    log.trim(["orders"])
    with pytest.raises(RecordsLostError):
        export()

    assert len(export(accept_loss=["records-lost"]).lost) == 1
    assert export().lost == ()


def test_restore_that_aborts_a_partly_exported_transaction_is_reported(log, table, export):
    async def write_around_a_backup(client):
        async with client.transactional_producer("writer") as producer:
            await producer.begin()
            for value in (b"first", b"second"):
                await producer.produce("orders", [NewRecord(value)], partition=0)
            restore = log.back_up()
            await producer.commit()
        await settled(client, ["orders"])
        return restore

    restore = log.run(write_around_a_backup)
    settings = export_settings(path=log.data_dir, bytes_per_task=1, bytes_per_commit=1)
    report = run_export(SparkInProcess(), table.address, settings, is_stopping=lambda: bool(table.data_files()))
    assert (report.rows, report.is_stopped) == (1, True)
    restore()

    with pytest.raises(LogReplacedError):
        export()
