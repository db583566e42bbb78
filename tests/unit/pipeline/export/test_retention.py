"""Maintenance keeps the history that a table's properties, branches and tags ask for."""

import json
import os
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from deltalake import DeltaTable, PostCommitHookProperties

from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.delta.log import LOG, checkpoint_name, commit_name
from exactlog.pipeline.export.delta.retention import CHECKPOINT_RETENTION, FILE_RETENTION, LOG_RETENTION, duration_s
from exactlog.testing import Broker
from tests.support.export_targets import DAY_MS, Record
from tests.support.spark_in_process import SparkInProcess

BYTES = export_columns(None, is_by_date=True)
AGE = "history.expire.max-snapshot-age-ms"
COUNT_MIN = "history.expire.min-snapshots-to-keep"
DAY_S = 86_400
delta = pytest.mark.parametrize("kind", ["delta"], indirect=True)
iceberg = pytest.mark.parametrize("kind", ["iceberg"], indirect=True)


def backdate(table, days):
    """Move the times of all files, and of the removals in Delta's commits, into the past."""
    for path in filter(Path.is_file, table.rglob("*")):
        then = path.stat().st_mtime - days * DAY_S
        if path.match(f"{LOG}/*.json"):
            actions = [json.loads(line) for line in path.read_text().splitlines()]
            for removal in filter(None, (action.get("remove") for action in actions)):
                removal["deletionTimestamp"] -= days * DAY_MS
            path.write_text("\n".join(map(json.dumps, actions)))
        os.utime(path, (then, then))


def set_properties(kind, properties):
    if isinstance(table := kind.table(), DeltaTable):
        hooks = PostCommitHookProperties(create_checkpoint=False)  # Only Spark's own checkpoint would be right.
        table.alter.set_table_properties(properties, raise_if_not_exists=False, post_commithook_properties=hooks)
        return
    with kind.editing() as table, table.transaction() as change:
        change.set_properties(properties)


def update(export, times=1):
    for _ in range(times):
        export.commit(Record(b"key", b"value"))


def sequence_numbers(kind):
    return [snapshot.sequence_number for snapshot in kind.table().snapshots()]


@pytest.fixture
def ten_days_later(monkeypatch):
    later = SimpleNamespace(time=lambda: time.time() + 10 * DAY_S)
    monkeypatch.setattr("exactlog.pipeline.export.iceberg.cleanup.time", later)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("365 days", 365 * DAY_S),
        (" INTERVAL  2\tWeeks ", 14 * DAY_S),
        ("interval 1 week 3 day + 2 hours -1 minute", 10 * DAY_S + 7140),
        ("0 years 1.5 seconds", 2),
        ("3000 milliseconds 1 microsecond", 4),
        *((text, None) for text in ("", "interval", "30", "30d", "1 year", "1 day and more", "-1 days", "0 ages")),
    ],
)
def test_duration_is_read_in_each_spelling_of_spark(text, seconds):
    assert duration_s(text) == seconds


@delta
@pytest.mark.parametrize(
    ("text", "stored", "is_kept"),
    [
        ("30 days", "interval 30 days", True),
        ("interval 1 week 100 hours", "interval 268 hours", True),
        ("interval 2 weeks", "interval 2 weeks", True),
        ("INTERVAL 9 DAYS", "interval 9 days", False),
    ],
)
def test_replaced_file_stays_for_its_retention_also_in_the_owners_vacuum(kind, run, text, stored, is_kept):
    export = run(BYTES, upsert=True)
    update(export)
    (first,) = kind.table().file_uris()
    backdate(kind.address, 100)
    update(export)
    backdate(kind.address, 10)
    set_properties(kind, {FILE_RETENTION: text, "delta.checkpointInterval": "4"})

    for _ in range(4):
        update(export)
        export.target.maintain()

    table = kind.table()
    assert Path(first).exists() == is_kept
    assert (kind.address / LOG / "_last_checkpoint").exists()
    assert (table.metadata().configuration[FILE_RETENTION], table.vacuum(full=True)) == (stored, [])


@delta
@pytest.mark.parametrize(
    ("properties", "has_commit", "has_checkpoint"),
    [
        ({LOG_RETENTION: "365 days"}, True, False),
        ({LOG_RETENTION: "5 weeks"}, False, False),
        ({LOG_RETENTION: "99999 days", FILE_RETENTION: "99999 days"}, True, False),
        ({CHECKPOINT_RETENTION: "60 days"}, True, True),
        ({"delta.enableExpiredLogCleanup": "FALSE"}, True, True),
    ],
)
def test_log_of_40_days_stays_if_a_property_covers_it(kind, run, properties, has_commit, has_checkpoint):
    run(BYTES)
    set_properties(kind, {"delta.checkpointInterval": "1", **properties})
    export = run(BYTES)
    update(export, 4)
    for path in (kind.address / LOG).iterdir():
        os.utime(path, (int(time.time()) // DAY_S * DAY_S - 40 * DAY_S,) * 2)

    update(export, 5)
    export.target.maintain()

    names = {path.name for path in (kind.address / LOG).iterdir()}
    assert (commit_name(3) in names, checkpoint_name(3) in names) == (has_commit, has_checkpoint)


@delta
def test_quiet_table_is_vacuumed_by_a_retention_in_the_spelling_of_spark(kind, run):
    update(run(BYTES, upsert=True), 2)
    backdate(kind.address, 3)
    set_properties(kind, {FILE_RETENTION: "2 days"})

    run(BYTES, upsert=True).target.maintain()

    assert (len(kind.data_files()), kind.rows().num_rows) == (1, 1)


@pytest.mark.parametrize(
    ("kind", "name"),
    [("delta", FILE_RETENTION), ("delta", LOG_RETENTION), ("iceberg", AGE), ("iceberg", COUNT_MIN)],
    indirect=["kind"],
)
@pytest.mark.usefixtures("ten_days_later")
def test_export_with_an_unreadable_retention_deletes_nothing_and_warns(kind, name, caplog):
    def export(value):
        broker.produce("orders", value, key="a")
        kind.run(SparkInProcess(), bootstrap=broker.bootstrap_servers, target=kind.address, upsert=True)

    with Broker() as broker:
        export("first")
        set_properties(kind, {name: "1 year"})
        export("second")
        backdate(kind.address, 40)
        export("third")

    assert (len(kind.data_files()), kind.rows()["value"].to_pylist()) == (3, [b"third"])
    assert name in caplog.text


@iceberg
@pytest.mark.parametrize(
    ("branch", "limits", "properties", "kept"),
    [
        ("audit", {}, {}, [3, 5]),
        ("audit", {"min_snapshots_to_keep": 2}, {}, [2, 3, 5]),
        ("audit", {"max_snapshot_age_ms": 30 * DAY_MS}, {}, [1, 2, 3, 5]),
        ("audit", {"max_snapshot_age_ms": 5 * DAY_MS}, {}, [3, 5]),
        ("audit", {}, {COUNT_MIN: "2"}, [2, 3, 4, 5]),
        ("main", {"min_snapshots_to_keep": 3}, {}, [3, 4, 5]),
        ("main", {"max_snapshot_age_ms": 30 * DAY_MS}, {"exactlog.history.max-snapshots": "2"}, [1, 2, 3, 4, 5]),
    ],
)
@pytest.mark.usefixtures("ten_days_later")
def test_branch_keeps_the_snapshots_that_it_asks_for(kind, run, *, branch, limits, properties, kept):
    export = run(BYTES)
    update(export, 3)
    set_properties(kind, properties)
    with kind.editing() as table:
        table.manage_snapshots().create_branch(table.metadata.current_snapshot_id, branch, **limits).commit()
    update(export, 2)

    export.target.maintain()

    table = kind.table()
    assert [table.scan(snapshot_id=each.snapshot_id).to_arrow().num_rows for each in table.snapshots()] == kept


@iceberg
@pytest.mark.parametrize("name", ["gc.enabled", "exactlog.history.expire-in-every-run"])
@pytest.mark.usefixtures("ten_days_later")
def test_snapshots_stay_if_expiry_was_turned_off_after_the_last_commit(kind, run, name):
    export = run(BYTES)
    update(export, 2)
    set_properties(kind, {name: "False"})

    export.target.maintain()

    assert sequence_numbers(kind) == [1, 2]


@iceberg
@pytest.mark.usefixtures("ten_days_later")
def test_upsert_continues_from_an_old_tag(kind, run):
    export = run(BYTES, upsert=True)
    export.commit(Record(b"a", b"1"), Record(b"b", None))
    with kind.editing() as table:
        table.manage_snapshots().create_tag(table.metadata.current_snapshot_id, "audit").commit()
    for key in (b"c", b"d"):
        export.commit(Record(key, None))
    backdate(kind.address, 10)
    export.target.maintain()
    assert sequence_numbers(kind) == [1, 3]

    with kind.editing() as table:
        table.manage_snapshots().set_current_snapshot(ref_name="audit").commit()
    run(BYTES, upsert=True).commit(Record(b"a", b"2"))

    assert kind.rows()["value"].to_pylist() == [b"2"]
