"""Positions that the matrix lacks: those of running readers, of snapshots, of older releases and inside a backlog."""

import json
from contextlib import closing
from uuid import uuid4

import pytest
from pyspark.sql.types import StructType

from exactlog.client import NewRecord, TopicPartition, connect
from exactlog.client.ports import HIGH_WATERMARK
from exactlog.errors import (
    CursorMismatch,
    DataLossError,
    InvalidOptionError,
    LogChangedError,
    SchemaDiffersError,
    StoreMismatch,
)
from exactlog.journal import Journals
from exactlog.pipeline.export.run import table_schema
from exactlog.pipeline.jobs import topic_copy
from exactlog.wal import Wal
from tests.contract.positions.logs import ChangingLog, settled
from tests.contract.positions.readers import READERS
from tests.support.spark_in_process import SparkInProcess


@pytest.fixture
def log(tmp_path):
    with closing(ChangingLog(tmp_path)) as log:
        yield log


def start(log, name, *values):
    reader = READERS[name](log, name)
    log.create([reader.topic])
    write(log, reader, *values)
    return reader


def write(log, reader, *values):
    log.transact({reader.topic: list(map(reader.record, values))})


def grow(log):
    with Journals.open_sync(log.url) as other:
        for number in range(8):
            other["accounts", f"other-{number}"].append(["opened"])


@pytest.mark.parametrize("call", ["read", "append"])
def test_open_journals_survive_a_restart_and_reject_a_restore_that_has_outgrown_them(log, call):
    with Journals.open_sync(log.url) as journals:
        ann = journals["accounts", "ann"]
        ann.append(["opened"])
        restore = log.copy()
        ann.append(["lost"])
        restore()
        grow(log)

        for _ in range(2):
            with pytest.raises(StoreMismatch):
                list(ann.read()) if call == "read" else ann.append(["paid"], expect=2)


def test_store_that_has_only_a_snapshot_rejects_a_restore(log):
    store = f"sqlite:///{log.root}/store.db"
    grow(log)
    restore = log.copy()
    with Journals.open_sync(log.url, store=store) as journals:
        journals["accounts", "other-0"].append(["lost"])
        journals["accounts", "other-0"].snapshot("state with the lost event")
    restore()
    grow(log)

    with Journals.open_sync(log.url, store=store) as journals:
        with pytest.raises(StoreMismatch):
            journals["accounts", "other-0"].latest_snapshot()
        with pytest.raises(StoreMismatch):
            journals.accept_log("accounts")


def test_region_without_a_snapshot_reports_that_all_its_entries_were_trimmed(log):
    region = start(log, "wal", "v1")
    log.trim([region.topic])

    assert region.attempt() is DataLossError
    assert region.resume(accepts_loss=True) == region.attempt() == []


def test_open_region_rejects_a_restore(log):
    with Wal.open_sync(log.url) as wal:
        region = wal.open_region(1, create=True)
        restore = log.copy()
        region.write(3, [b"lost"])
        restore()

        with pytest.raises(LogChangedError):
            region.write(3, [b"next"])


def test_stream_rejects_a_restore_that_aborts_a_transaction_of_which_it_has_read_a_part(log):
    stream = start(log, "stream-from-broker", "v1")

    async def begin(client):
        producer = client.transactional_producer("slow")
        shared = await producer.begin_shared()
        await client.join_transaction(shared).produce(stream.topic, [NewRecord(b"v2")], partition=0)
        return shared

    shared = log.run(begin)
    restore = log.back_up()
    log.run(lambda client: client.resume_transaction(shared).commit())
    write(log, stream, "v3")
    stream.query.restart(maxRowsPerTrigger=1)
    while (b"v2",) not in stream.query.rows:
        stream.query.run_batch()
    restore()

    assert stream.attempt() is LogChangedError


def test_event_stream_rejects_a_restore_that_aborts_a_transaction_that_it_has_sent(log):
    events = start(log, "event-stream", "v1")

    async def begin(client):
        shared = await client.transactional_producer("slow").begin_shared()
        await client.join_transaction(shared).produce(events.topic, [NewRecord(b"v2")], partition=0)
        return shared

    shared = log.run(begin)
    restore = log.back_up()
    log.run(lambda client: client.resume_transaction(shared).commit())
    log.run(lambda client: settled(client, [events.topic]))
    assert events.attempt() == ["v1", "v2"]
    restore()
    write(log, events, "w3")

    assert events.attempt() is LogChangedError


@pytest.mark.parametrize("name", ["stream-from-broker", pytest.param("event-stream", marks=pytest.mark.slow)])
def test_restore_is_reported_after_the_new_records_were_trimmed_up_to_the_position(log, name):
    reader = start(log, name, "v1")
    restore = log.back_up()
    write(log, reader, "v2")
    assert reader.attempt() == ["v1", "v2"]
    restore()
    write(log, reader, "w2")
    log.trim([reader.topic])
    log.broker.restart()
    write(log, reader, "w3")

    assert reader.attempt() is LogChangedError
    assert reader.resume(accepts_loss=True) == ["v1", "v2", "w3"]


def test_checkpoint_of_format_1_resumes_and_is_protected_from_then_on(log):
    stream = start(log, "stream-from-broker", "v1")
    stream.resume()
    old = json.loads(stream.query.committed[-1]) | {"v": 1, "partitions": {stream.topic: {"0": {"offset": 2}}}}
    stream.query.committed[-1] = json.dumps(old)
    restore = log.copy()
    write(log, stream, "v2")

    assert stream.attempt() == ["v1", "v2"]

    restore()
    write(log, stream, "w2", "w3", "w4")
    assert stream.attempt() is LogChangedError


def test_cursor_and_event_id_without_a_topic_id_resume(log):
    subscription, events = start(log, "subscription", "v1", "v2"), start(log, "event-stream", "v1", "v2")
    subscription.start, events.last_id = {"after": "0:1"}, "0"

    assert subscription.attempt() == events.attempt() == ["v2"]

    with Journals.open_sync(log.url) as journals, pytest.raises(CursorMismatch):
        list(journals.subscribe(subscription.topic, after="9:1", follow=False))


@pytest.mark.slow
def test_export_lists_each_kind_of_accepted_loss_in_its_report(log):
    def accepted():
        export.resume(accepts_loss=True)
        return [(each.kind, each.partition, each.from_offset, each.to_offset) for each in export.report.lost]

    export = start(log, "parquet-export", "v1")
    restore = log.copy()
    write(log, export, "v2")
    assert accepted() == []
    restore()
    assert accepted() == [("restored", 0, 2, 4)]
    log.transact({export.topic: export.tombstones("v1")})
    write(log, export, "v3")
    log.compact([export.topic], removes_tombstones=True)
    assert accepted() == [("tombstones-removed", 0, 2, 3)]
    log.recreate([export.topic])
    assert accepted() == [("recreated", -1, 0, 0)]
    assert accepted() == []


@pytest.mark.sample(1)
@pytest.mark.parametrize("name", ["upsert", "delta-export", "iceberg-export", "parquet-export"])
def test_export_rejects_a_run_that_omits_a_value_option_or_adds_unwrap(log, name, monkeypatch):
    def run(number, **options):
        log.transact({name: [NewRecord(b'{"op": "c", "n": 1, "after": {"n": 1}}', b"%d" % number)]})
        return export.export(SparkInProcess(), schema="n INT", flatten=True, **options).rows

    monkeypatch.setattr(
        table_schema, "parse_value_type", lambda *_: StructType().add("n", "integer")
    )  # It needs a JVM.
    export = READERS[name](log, name)
    log.create([name])
    assert run(0) == run(1, decimal_comma=True) == 1

    for options in ({}, {"decimal_comma": True, "unwrap": "debezium"}):
        with pytest.raises(SchemaDiffersError):
            run(2, **options)
    assert run(3, thousands_comma=True) == 3


def test_copy_through_sparks_kafka_source_rejects_a_restore_that_has_outgrown_it(log, monkeypatch):
    def run_batch(number, end, checkpoint=None, **more):
        (log.root / "offsets").mkdir(exist_ok=True)
        (log.root / "offsets" / str(number)).write_text("v1\n{}\n" + json.dumps({source.topic: {"0": end}}))
        read = {"bootstrap": log.broker.bootstrap_servers, "topics": source.topic} | more
        checkpoint = checkpoint or str(log.root)
        with topic_copy._checked(topic_copy._files(None, checkpoint), number, read, "kafka", checkpoint):
            pass

    monkeypatch.setattr(topic_copy, "is_connect", lambda _: True)  # A classic session asks its JVM for the files.
    source = start(log, "stream-from-broker", "v1")
    run_batch(0, end=2)
    restore = log.copy()
    write(log, source, "v2")
    run_batch(1, end=4)
    restore()
    write(log, source, "w2", "w3", "w4")

    for fails in ("true", "false", "true"):  # Spark's source cannot go back, so accepting the loss would skip w2.
        with pytest.raises(LogChangedError):
            run_batch(2, end=6, failOnDataLoss=fails)
    with pytest.raises(InvalidOptionError):
        run_batch(2, end=6, checkpoint="hdfs:/checkpoint")


@pytest.mark.peer
async def test_apache_kafka_reports_a_history_and_a_deleted_marker_is_no_loss_for_a_region(apache_kafka):
    url, namespace = f"kafka://{apache_kafka.bootstrap_servers}", f"n{uuid4().hex[:8]}"
    data = TopicPartition(f"{namespace}_data_1", 0)
    async with Wal.open(url, namespace=namespace) as wal:
        region = await wal.open_region(1, create=True)
        await region.mark_deleted(3, await region.write(3, [b"flushed"]), durable=True)
    async with connect(url) as client:
        await settled(client, [data.topic])
        await client.delete_records({data: HIGH_WATERMARK})
        history = (await client.describe_histories([data]))[data]

    assert (history.start_offset, history.end_offset, history.epochs) == (2, 2, ((0, 2),))
    async with Wal.open(url, namespace=namespace) as wal:
        assert await (await wal.open_region(1)).write(3, [b"next"]) == 2


@pytest.mark.slow
def test_export_accepts_only_the_named_loss(log):
    export = start(log, "parquet-export", "v1")
    restore = log.copy()
    write(log, export, "v2")
    export.resume()
    restore()

    with pytest.raises(LogChangedError) as raised:
        export.export(SparkInProcess(), accept_loss=["records-lost"])
    assert "--accept-loss log-replaced" in raised.value.hint
    with pytest.raises(InvalidOptionError):
        export.export(SparkInProcess(), accept_loss="false")
    assert [each.kind for each in export.export(SparkInProcess(), accept_loss=["log-replaced"]).lost] == ["restored"]
