"""Compression, the test of a store, and the pacing and partitioning of an upsert."""

import random
from functools import partial
from types import SimpleNamespace

import pyarrow.parquet as pq
import pytest

from exactlog.errors import InvalidOptionError, TargetError
from exactlog.pipeline import export_delta
from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.run import following
from exactlog.pipeline.export.run.pacing import pause_after
from exactlog.pipeline.export.table.target import MergeOutcome
from exactlog.testing import Broker
from tests.support.export_targets import DAY_MS, KINDS, TABLES, Delta, Record
from tests.support.spark_in_process import SparkInProcess

BYTES = export_columns(None, is_by_date=True)


@pytest.fixture
def broker():
    with Broker() as running:
        running.produce("orders", {"n": 1}, key="a")
        yield running


def codecs(kind):
    return sorted(pq.read_metadata(path).row_group(0).column(0).compression for path in kind.data_files())


@pytest.mark.parametrize("kind", KINDS, indirect=True)
def test_compression_reaches_the_files_of_each_format(kind, broker):
    export = partial(kind.run, SparkInProcess(), bootstrap=broker.bootstrap_servers, target=kind.address)
    with pytest.raises(InvalidOptionError, match="zip"):
        export(compression="zip")

    export(compression="zstd")

    assert codecs(kind) == ["ZSTD"]


@pytest.mark.parametrize("kind", ["iceberg"], indirect=True)
def test_iceberg_property_chooses_the_codec_unless_the_run_does(kind, run):
    for compression in ("none", None, "gzip"):
        run(BYTES, upsert=True, compression=compression).commit(Record(b"a", b"1"))

    assert kind.table().properties["write.parquet.compression-codec"] == "uncompressed"
    assert codecs(kind) == ["GZIP", "UNCOMPRESSED", "UNCOMPRESSED"]


@pytest.mark.slow
@pytest.mark.quick
def test_store_without_conditional_writes_takes_a_new_table_only_from_a_single_writer(s3, broker, monkeypatch, caplog):
    s3.export(monkeypatch)
    kind = Delta(f"s3://{s3.create_bucket('unconditional-lake')}/table")
    export = partial(export_delta, SparkInProcess(), bootstrap=broker.bootstrap_servers, target=kind.address)
    with pytest.raises(TargetError):
        export()
    assert kind.location.list_files() == []

    assert export(single_writer=True).rows == 1
    assert "conditional writes" not in caplog.text

    broker.produce("orders", {"n": 2})
    assert export().rows == 1
    assert caplog.text.count("conditional writes") == 1


@pytest.mark.parametrize("kind", TABLES[:2], indirect=True)
@pytest.mark.parametrize(("partition_by", "file_count"), [((), 1), (("date",), 3)])
def test_upsert_table_has_its_date_column_and_is_partitioned_only_if_it_was(kind, run, partition_by, file_count):
    run(BYTES, upsert=True, partition_by=partition_by)

    run(BYTES, upsert=True).commit(*(Record(b"%d" % day, b"v", day * DAY_MS) for day in range(3)))

    assert len(kind.data_files()) == file_count
    assert sorted(each.day for each in kind.rows()["date"].to_pylist()) == [1, 2, 3]


@pytest.mark.parametrize(("replaced_mb", "table_mb", "seconds"), [(0, 0, 0), (1, 1, 30), (1, 100, 3), (900, 900, 300)])
def test_pause_grows_with_the_replaced_part_of_the_table(replaced_mb, table_mb, seconds):
    assert pause_after(MergeOutcome(replaced_bytes=replaced_mb * 10**6, table_bytes=table_mb * 10**6)) == seconds


@pytest.mark.parametrize(("interval_s", "commits", "lag"), [(None, 3, 1), (5, 6, 0)])
def test_following_upsert_waits_after_a_rewrite_unless_it_has_an_interval(
    broker, tmp_path, monkeypatch, *, interval_s, commits, lag
):
    broker.produce("orders", random.Random(0).randbytes(400_000), key="b")  # Rewriting this earns 12 seconds.
    pauses = []

    def pause(seconds, _is_stopping):
        pauses.append(seconds)
        broker.produce("orders", b"update", key="a")
        return len(pauses) < 6

    monkeypatch.setattr(following, "_pause", pause)
    monkeypatch.setattr(following, "time", SimpleNamespace(monotonic=lambda: sum(pauses)))
    options = {"upsert": True, "follow": True, "interval_s": interval_s}

    report = export_delta(SparkInProcess(), bootstrap=broker.bootstrap_servers, target=tmp_path, **options)

    assert (report.batches, report.offset_lag) == (commits, lag)
