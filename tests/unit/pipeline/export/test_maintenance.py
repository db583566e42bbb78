"""A table's metadata stays small, and no run deletes history that its owner may rely on."""

import json
import os
import time
from itertools import pairwise
from types import SimpleNamespace

import pytest
from deltalake import DeltaTable

from exactlog.errors import StorageError
from exactlog.pipeline import export_parquet
from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.delta.checkpoints import superseded
from exactlog.pipeline.export.delta.log import LOG, DeltaLog, checkpoint_name, commit_name
from exactlog.pipeline.export.delta.retention import FILE_RETENTION
from exactlog.pipeline.export.run import following
from exactlog.pipeline.export.state import ExportState
from exactlog.pipeline.locations import parse_location
from exactlog.testing import Broker
from tests.support.export_targets import Record
from tests.support.spark_in_process import SparkInProcess

BYTES = export_columns(None, is_by_date=True)
AGE = "history.expire.max-snapshot-age-ms"
delta = pytest.mark.parametrize("kind", ["delta"], indirect=True)


@pytest.mark.parametrize(
    ("hours", "missing", "deleted"),
    [
        ([1, 2, 3, 25, 26, 27], None, [10, 20, 40]),
        ([1, 2, 3, 4], 15, [10]),
        ([96, 97, 98, 99.5, 99.6], None, [10]),
        ([1], None, []),
    ],
    ids=["first of each day", "after a missing commit", "in use", "alone"],
)
def test_checkpoint_is_deleted_only_if_no_reader_needs_it(hours, missing, deleted):
    written_at = {10 * number: hour * 3600 for number, hour in enumerate(hours)}

    assert superseded(written_at, set(range(60)) - {missing}, now_s=100 * 3600) == deleted


@delta
def test_versions_are_read_and_restored_without_their_checkpoints(kind, run):
    export = run(BYTES)
    kind.table().alter.set_table_properties({"delta.checkpointInterval": "1"})
    for _ in range(4):
        export.commit(Record(None, b"v"))
    log = kind.address / LOG
    (log / commit_name(0)).unlink()
    for path in log.glob("*.parquet"):
        os.utime(path, (0, 0))

    export.target.maintain(is_following=False)

    assert {path.name for path in log.glob("*.parquet")} == {checkpoint_name(1), checkpoint_name(5)}
    assert [len(DeltaTable(kind.address, version=n).file_uris()) for n in range(2, 6)] == [1, 2, 3, 4]
    kind.table().restore(3)
    assert run(BYTES).offset() == 2


@delta
@pytest.mark.parametrize(("is_new", "follow", "files"), [(True, False, 1), (False, False, 2), (False, True, 1)])
def test_scheduled_run_deletes_delta_history_only_with_a_stated_retention(kind, monkeypatch, is_new, follow, files):
    monkeypatch.setattr(following, "_pause", lambda *_: False)
    with Broker() as broker:
        options = {"bootstrap": broker.bootstrap_servers, "target": kind.address, "upsert": True}
        for value in ("old", "new"):
            broker.produce("orders", value, key="a")
            kind.run(SparkInProcess(), **options)
        for path in (kind.address / LOG).glob("*.json"):
            actions = [json.loads(line) for line in path.read_text().splitlines()]
            for action in actions:
                if "remove" in action:
                    action["remove"]["deletionTimestamp"] -= 8 * 86_400_000
                if "metaData" in action and not is_new:
                    del action["metaData"]["configuration"][FILE_RETENTION]
            path.write_text("\n".join(map(json.dumps, actions)))

        kind.run(SparkInProcess(), follow=follow, **options)

    assert (len(kind.data_files()), kind.rows()["value"].to_pylist()) == (files, [b"new"])


@pytest.mark.parametrize("kind", ["iceberg"], indirect=True)
@pytest.mark.parametrize(("is_new", "age_ms", "snapshots"), [(True, None, 1), (False, None, 2), (False, "3600000", 1)])
def test_scheduled_run_expires_snapshots_only_in_a_new_table_or_by_its_owners_limit(
    kind, run, monkeypatch, *, is_new, age_ms, snapshots
):
    export = run(BYTES)
    with kind.editing() as table, table.transaction() as change:
        if not is_new:
            change.remove_properties("exactlog.history.expire-in-every-run")
        if age_ms:
            change.set_properties({AGE: age_ms})
    for _ in range(2):
        export.commit(Record(None, b"v"))
    later = SimpleNamespace(time=lambda: time.time() + 2 * 86_400)
    monkeypatch.setattr("exactlog.pipeline.export.iceberg.cleanup.time", later)

    export.target.maintain(is_following=False)

    assert (len(kind.table().snapshots()), kind.rows().num_rows) == (snapshots, 2)


@pytest.mark.parametrize("kind", ["parquet"], indirect=True)
def test_parquet_export_resumes_after_its_old_manifests_are_deleted(kind, run):
    export = run(BYTES)
    export.commit(Record(None, b"v"))
    for _ in range(101):
        export.target.commit([], ExportState(), before=ExportState())

    export.target.maintain()
    export.target.open(BYTES)

    assert len(list(kind.address.glob("_exactlog/*.json"))) == 100
    assert (export.offset(), export.target.version(), kind.rows().num_rows) == (1, 101, 1)


@pytest.mark.parametrize(
    ("options", "settled_s"),
    [
        ({}, 60),
        pytest.param({"interval_s": 5}, 5, marks=pytest.mark.slow),
        pytest.param({"bytes_per_batch": 1}, 5, marks=pytest.mark.slow, id="backlog"),
    ],
)
def test_busy_export_settles_at_a_commit_a_minute_and_is_quick_after_a_rest(tmp_path, monkeypatch, options, settled_s):
    pauses = []
    committed_at = set()

    def pause(seconds, _is_stopping):
        pauses.append(seconds)
        if sum(pauses) <= 360 or sum(pauses) == 445:
            for topic in ("orders", "payments"):
                broker.produce(topic, "v")
        return sum(pauses) <= 445

    def progress(line):
        if line.startswith("wave"):
            committed_at.add(sum(pauses))

    monkeypatch.setattr(following, "_pause", pause)
    monkeypatch.setattr(following, "time", SimpleNamespace(monotonic=lambda: sum(pauses)))
    with Broker() as broker:
        broker.produce("orders", "v")
        where = {"bootstrap": broker.bootstrap_servers, "target": tmp_path}
        report = export_parquet(SparkInProcess(), follow=True, progress=progress, **where, **options)

    *gaps, rest = (later - earlier for earlier, later in pairwise(sorted(committed_at)))
    assert (gaps[:36], gaps[-2:], rest, report.offset_lag) == ([5] * 36, [settled_s] * 2, 85, 0)


@delta
def test_log_file_that_vanishes_under_a_snapshot_is_a_storage_error(kind, run):
    """Newer versions of delta-rs read the log again to list the files. The driver outlasts only our own errors."""
    export = run(BYTES)
    export.commit(Record(None, b"v"))
    log = DeltaLog(kind.location)
    log.load()
    kind.location.child(f"{LOG}/{commit_name(1)}").delete()

    with pytest.raises(StorageError, match="cannot read"):
        log.files()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["delta-s3"], indirect=True)
def test_bucket_that_fails_under_a_snapshot_is_a_storage_error(kind, run, s3, monkeypatch):
    monkeypatch.setenv("AWS_SESSION_TOKEN", "under-a-snapshot")
    export = run(BYTES)
    export.commit(Record(None, b"v"))
    s3.expire_token("under-a-snapshot")

    with pytest.raises(StorageError, match="cannot read"):
        export.target.maintain()


@pytest.mark.slow
def test_bucket_deletes_many_files_with_one_request(s3, monkeypatch):
    s3.export(monkeypatch)
    folder = parse_location(f"s3://{s3.create_bucket()}/table")
    names = ["city=K%C3%B6ln/a", "city=Köln & <Bonn>/b", "c+d#e"]
    for name in [*names, "kept"]:
        folder.filesystem().open_output_stream(folder.child(name).path).close()
    before = s3.request_count()

    folder.delete_files([*names, "missing"])

    assert s3.request_count() == before + 1
    assert [file.base_name for file in folder.list_files()] == ["kept"]


@pytest.mark.parametrize("kind", ["iceberg"], indirect=True)
def test_following_run_keeps_the_snapshots_of_a_table_that_forbids_their_expiry(kind, run):
    export = run(BYTES)
    with kind.editing() as table, table.transaction() as change:
        change.set_properties({AGE: "0", "exactlog.history.expire-in-every-run": "false"})
    for _ in range(2):
        export.commit(Record(None, b"v"))

    export.target.maintain(is_following=True)

    assert len(kind.table().snapshots()) == 2
