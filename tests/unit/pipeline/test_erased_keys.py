"""Streams and exports continue from their positions after an erasure by key, also inside a micro-batch."""

from contextlib import nullcontext

import pytest
from deltalake import DeltaTable

from exactlog.pipeline import export_delta
from exactlog.pipeline.write.batch_record import BatchId, InputChangedError, Recorded, check_input
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.testing import Broker
from tests.support.byte_search import files_with
from tests.support.key_erasures import erase_in
from tests.support.spark_in_process import SparkInProcess
from tests.support.stream_queries import QueryBeforeSpark42, StreamQuery


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path / "log") as broker:
        yield broker


def write(broker, *keys):
    for key in keys:
        broker.produce("usage", {"address": f"home of {key}"}, key=key)


@pytest.mark.parametrize("query_class", [StreamQuery, QueryBeforeSpark42])
@pytest.mark.parametrize("dies", ["planned", "read"])
@pytest.mark.parametrize("source", ["bootstrap", "path"])
def test_micro_batch_that_is_replayed_after_an_erasure_lacks_the_key_and_the_stream_continues(
    broker, query_class, dies, source
):
    log = {source: broker.bootstrap_servers if source == "bootstrap" else broker.data_dir}
    write(broker, "ann", "bob")
    query = query_class(("offset", "row_seq"), topics="usage", **log)
    broker.restart()  # publishes every version
    query.run_batch()
    write(broker, "ann", "bob", "ann")
    broker.restart()
    query.run_batch(dies=dies)

    erase_in(broker, "usage", b"ann")

    query.run_batch()
    write(broker, "bob")
    broker.restart()
    query.run_batch()
    query.reader.stop()
    offsets, numbers = zip(*query.rows, strict=True)
    assert offsets == (0, 1, 3, 5)
    assert query_class is QueryBeforeSpark42 or list(numbers) == sorted(set(numbers))


def test_lagging_export_continues_and_the_manuals_deletion_removes_the_key_from_its_files(broker, tmp_path):
    def export():
        source = {"topics": ["usage"], "bootstrap": broker.bootstrap_servers}
        export_delta(SparkInProcess(), target=tmp_path / "lake", flatten=True, **source)

    write(broker, "ann", "bob")
    export()
    write(broker, "ann", "bob", "ann")

    erase_in(broker, "usage", b"ann")
    table = DeltaTable(tmp_path / "lake")
    table.delete("CAST(_key AS STRING) = 'ann'")
    table.vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)

    export()
    rows = DeltaTable(tmp_path / "lake").to_pyarrow_dataset().to_table()
    assert sorted(rows["_offset"].to_pylist()) == [1, 3]
    assert [each for each in files_with("home of ann", tmp_path / "lake") if "_delta_log" not in each] == []


@pytest.mark.parametrize(
    ("is_on_connect", "version", "is_trusted"),
    [(True, 1, True), (False, 1, False), (True, 0, False)],
    ids=["Spark Connect", "by offsets", "older batch"],
)
def test_trust_replay_skips_only_the_newest_batch_whose_rows_have_changed(is_on_connect, version, is_trusted):
    def check(**more):
        options = WriteOptions(bootstrap="unused:1", topic="out", txn_app_id="job", **more)
        batch = BatchId(version, "query", is_micro_batch=True, input="2", is_on_connect=is_on_connect)
        check_input(options, batch, {"out": Recorded(1, "query", dict.fromkeys((0, 1), "1"))}, {"out"})

    with pytest.raises(InputChangedError) as raised:
        check()
    assert ("trust_replay" in raised.value.hint) == is_trusted
    with nullcontext() if is_trusted else pytest.raises(InputChangedError):
        check(trusts_replay=True)
