"""An upsert table equals the latest records of its log, however they were partitioned, committed and interrupted."""

import json
import os
import random
import shutil
from collections import Counter

import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable
from pyspark.sql.types import StructType

from exactlog.errors import DamageError, ExportConflictError, SchemaDiffersError, TargetRestoredError
from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.delta import log as delta_log
from exactlog.pipeline.export.upsert import merges as upsert
from exactlog.pipeline.typed.value_conventions import ValueFormat
from tests.support.export_targets import DAY_MS, Delta, Exporter, Record

FIELDS = StructType().add("n", "long").add("shop", "string")
NESTED = export_columns(FIELDS, is_by_date=True)
FLAT = export_columns(FIELDS, is_by_date=False, is_flat=True)
CHANGES = export_columns(FIELDS, is_by_date=True, is_flat=True, value_format=ValueFormat(unwrap="debezium"))
CORRUPT = b"no json"


class KilledError(BaseException):
    pass


def exporter(path, columns=NESTED, **options):
    return Exporter(Delta(path).target(upsert=True, **options), columns)


def good(key, n, time_ms=0, shop="a"):
    return Record(key, json.dumps({"n": n, "shop": shop}).encode(), time_ms)


def table_of(path):
    """Return the (key, n) pairs, with the raw value for `n` in a corrupt row."""
    rows = Delta(path).rows().to_pylist()
    return Counter(
        (row.get("key", row.get("_key")), row["_corrupt_record"] or row.get("value", row)["n"]) for row in rows
    )


def latest_of(partitions):
    """Apply the records to a dict, each partition in the order of its newest time."""
    latest, keyless, runs = {}, Counter(), {}
    for number, records in enumerate(partitions):
        for record in records:
            runs.setdefault((record.key, number), []).append(record)
    for (key, _), run in sorted(runs.items(), key=lambda item: (max(r.time_ms for r in item[1]), item[0][1])):
        values = [r.value if r.value in {None, CORRUPT} else json.loads(r.value)["n"] for r in run]
        if key is None:
            keyless.update((None, value) for value in values if value is not None)
        else:
            latest[key] = values[-1]
    return keyless + Counter((key, value) for key, value in latest.items() if value is not None)


def random_log(chance):
    partitions = [[] for _ in range(chance.randint(1, 4))]
    jitter = chance.choice([0, 40])
    for number in range(chance.randint(20, 120)):
        key = None if chance.random() < 0.05 else b"%d" % chance.randrange(12)
        time_ms = (number + chance.randint(-jitter, jitter) + 100) // 2 * (DAY_MS // 20)
        value = good(key, number, shop=chance.choice(["a", "b/ c", None])).value
        chance.choice(partitions).append(Record(key, chance.choices([value, None, CORRUPT], [6, 3, 1])[0], time_ms))
    return partitions


def commit_and_die(export, parts, monkeypatch, *, is_committed):
    commit = delta_log.DeltaLog.commit

    def die(*arguments):
        if is_committed:
            commit(*arguments)
        raise KilledError

    with monkeypatch.context() as patch:
        patch.setattr(delta_log.DeltaLog, "commit", die)
        with pytest.raises(KilledError):
            export.commit_parts(parts)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(40))
def test_upsert_equals_a_dict_for_any_partitioning_commit_sizes_and_kills(seed, tmp_path, monkeypatch):
    chance = random.Random(seed)
    partitions = random_log(chance)
    columns, options = chance.choice(
        [(NESTED, {}), (FLAT, {}), (FLAT, {"partition_by": ["shop", FLAT.name_of("partition")]})]
    )
    options |= {"bytes_per_task": [700, 10**6, 2000][seed % 3], "attempts": 1 + (seed % 5 == 0)}
    export = exporter(tmp_path, columns, **options)

    while (offsets := [export.offset(number) for number in range(len(partitions))]) != list(map(len, partitions)):
        chosen = chance.sample(range(len(partitions)), chance.randint(1, len(partitions)))
        parts = {number: partitions[number][offsets[number] :][: chance.randint(1, 15)] for number in chosen}
        event = chance.choice(["none", "none", "kill", "optimize", "maintain", "restore"])
        if event == "kill":
            commit_and_die(export, parts, monkeypatch, is_committed=chance.random() < 0.5)
            export = exporter(tmp_path, columns, **options)
        else:
            version = export.target.version()
            export.commit_parts(parts)
        if event == "optimize":
            DeltaTable(tmp_path).optimize.compact()
            DeltaTable(tmp_path).vacuum(0, dry_run=False, enforce_retention_duration=False, full=True)
        elif event == "maintain":
            export.target.maintain()
        elif event == "restore" and DeltaTable(tmp_path).version() == version + 1 and version:
            DeltaTable(tmp_path).restore(version)
            export = exporter(tmp_path, columns, **options)
        exported = [records[: export.offset(number)] for number, records in enumerate(partitions)]
        assert table_of(tmp_path) == latest_of(exported), event


def test_deleted_key_stays_deleted_when_an_older_record_of_another_partition_follows(tmp_path):
    exporter(tmp_path).commit(Record(b"a", None, 20), Record(b"b", None, 20), partition=0)

    exporter(tmp_path).commit(good(b"a", 1, 10), good(b"b", 2, 30), partition=1)

    assert table_of(tmp_path) == {(b"b", 2): 1}


def test_upsert_replaces_rows_that_were_written_before_a_field_was_added_or_widened(tmp_path):
    exporter(tmp_path, export_columns(StructType().add("n", "integer"), is_by_date=True)).commit(
        good(b"a", 1), good(b"b", 2)
    )
    exporter(tmp_path, export_columns(StructType().add("n", "integer").add("shop", "string"), is_by_date=True)).commit(
        good(b"a", 3)
    )

    exporter(tmp_path).commit(good(b"c", 2**40))

    assert Delta(tmp_path).rows().sort_by("key")["value"].to_pylist() == [
        {"n": 3, "shop": "a"},
        {"n": 2, "shop": None},
        {"n": 2**40, "shop": "a"},
    ]


def test_newest_record_replaces_the_row_even_if_it_is_corrupt(tmp_path):
    export = exporter(tmp_path)
    export.commit(good(b"a", 1), good(b"b", 2), Record(b"b", CORRUPT), Record(b"c", CORRUPT), Record(b"d", CORRUPT))

    export.commit(Record(b"a", CORRUPT), good(b"d", 4))

    assert table_of(tmp_path) == {(b"a", CORRUPT): 1, (b"b", CORRUPT): 1, (b"c", CORRUPT): 1, (b"d", 4): 1}


def test_newest_record_with_a_misfit_keeps_its_other_fields_and_is_marked(tmp_path):
    export, moved = exporter(tmp_path, FLAT), good(b"a", "n/a", shop="south")
    export.commit(good(b"a", 1, shop="north"))

    export.commit(moved)

    rows = Delta(tmp_path).rows().select(["n", "shop", "_corrupt_record"]).to_pylist()
    assert rows == [{"n": None, "shop": "south", "_corrupt_record": moved.value}]


def test_mark_that_release_1_1_left_for_a_corrupt_record_does_not_outrank_a_newer_one(tmp_path):
    export = exporter(tmp_path)
    export.commit(Record(b"a", None, 90))
    (file,) = (tmp_path / "_exactlog/marks").glob("*.parquet")
    marks = pq.read_table(file)
    pq.write_table(marks.set_column(2, "is_good", [[False]]), file)

    exporter(tmp_path).commit(good(b"a", 1, 10), partition=1)

    assert (marks["is_good"].to_pylist(), table_of(tmp_path)) == ([True], {(b"a", 1): 1})


@pytest.mark.slow
@pytest.mark.parametrize("is_optimized", [False, True])
def test_ten_changed_keys_rewrite_a_small_part_of_the_table(tmp_path, is_optimized):
    export = exporter(tmp_path)
    export.commit(*(good(b"%d" % number, number) for number in range(20_000)))
    if is_optimized:  # The first change divides the one large file again.
        DeltaTable(tmp_path).optimize.compact()
        export.commit(good(b"0", 0))
    before = set(DeltaTable(tmp_path).file_uris())

    export.commit(*(good(b"%d" % number, -1) for number in range(0, 20_000, 2_000)))

    assert len(before - set(DeltaTable(tmp_path).file_uris())) <= 10 < len(before) / 3
    assert table_of(tmp_path) == Counter((b"%d" % n, n if n % 2_000 else -1) for n in range(20_000))


@pytest.mark.parametrize("moment", ["merge", "commit"])
def test_upsert_survives_an_optimize_and_a_vacuum_during_its_merge(tmp_path, monkeypatch, moment):
    export = exporter(tmp_path)
    export.commit(good(b"a", 1))
    export.commit(good(b"b", 2))
    owner, name = (upsert.Upserts if moment == "merge" else delta_log.DeltaLog), moment
    original = getattr(owner, name)

    def interrupted(*arguments):
        monkeypatch.undo()
        assert DeltaTable(tmp_path).optimize.compact()["numFilesRemoved"] == 2
        DeltaTable(tmp_path).vacuum(0, dry_run=False, enforce_retention_duration=False, full=True)
        return original(*arguments)

    monkeypatch.setattr(owner, name, interrupted)
    export.commit(good(b"a", 3))

    assert table_of(tmp_path) == {(b"a", 3): 1, (b"b", 2): 1}


def test_second_of_two_concurrent_upserts_conflicts(tmp_path):
    first, second = exporter(tmp_path), exporter(tmp_path)
    first.commit(good(b"a", 1), good(None, 2))

    with pytest.raises(ExportConflictError):
        second.commit(good(b"a", 1), good(None, 2))
    assert table_of(tmp_path) == {(b"a", 1): 1, (None, 2): 1}
    with pytest.raises(SchemaDiffersError):
        Exporter(Delta(tmp_path).target(), NESTED)


@pytest.mark.parametrize("commit_size", [1, 9])
def test_truncate_event_deletes_the_earlier_rows_for_any_commit_size(tmp_path, commit_size):
    def change(op, key, n=None):
        return Record(key, json.dumps({"op": op, "after": n and {"n": n}}).encode())

    before = [change("c", b"a", 1), change("c", b"b", 2), change("c", None, 3), change("d", b"c")]
    records = [*before, change("t", None), change("c", b"b", 4), Record(b"c", CORRUPT)]
    export = exporter(tmp_path, CHANGES)

    for start in range(0, len(records), commit_size):
        export.commit(*records[start : start + commit_size])

    assert table_of(tmp_path) == {(b"b", 4): 1, (b"c", CORRUPT): 1}


def test_expired_restore_that_keeps_the_row_count_is_rejected_but_an_optimize_is_not(tmp_path):
    export = exporter(tmp_path)
    export.commit(good(b"a", 1))
    export.commit(good(b"b", 2))
    export.commit(good(b"a", 3))
    DeltaTable(tmp_path).optimize.compact()
    Delta(tmp_path).expire_commits()
    version = DeltaTable(tmp_path).version()
    exporter(tmp_path).commit(good(b"b", 4))
    DeltaTable(tmp_path).restore(version)
    Delta(tmp_path).expire_commits()

    with pytest.raises(TargetRestoredError):
        exporter(tmp_path)


def test_file_that_several_key_ranges_change_is_rewritten_once_and_keeps_the_checksum_right(tmp_path):
    keys = [b"", *(b"%03d" % number for number in range(99)), b"9" * 5000]
    exporter(tmp_path).commit(*(good(key, 1) for key in keys))

    export = exporter(tmp_path, bytes_per_task=3000, attempts=2)
    export.commit(*(good(key, 2) for key in keys[::2]), Record(keys[1], None), good(None, 3))
    Delta(tmp_path).expire_commits()
    Delta(tmp_path).expire_commits()

    assert exporter(tmp_path).offset() == 154
    assert len(DeltaTable(tmp_path).file_uris()) > 3
    assert table_of(tmp_path) == Counter(
        [*((key, 2) for key in keys[::2]), *((key, 1) for key in keys[3::2]), (None, 3)]
    )


def test_upsert_rejects_a_table_that_lost_its_marks(tmp_path):
    exporter(tmp_path).commit(Record(b"a", None, 20))
    shutil.rmtree(tmp_path / "_exactlog")

    with pytest.raises(DamageError):
        exporter(tmp_path)


@pytest.mark.slow
def test_marks_are_merged_and_vacuumed_without_forgetting_a_key(tmp_path):
    export = exporter(tmp_path)
    keys = [b"%d" % number for number in range(25)]
    for key in keys:
        export.commit(Record(key, None, 20))
    for path in (tmp_path / "_exactlog").rglob("*.*"):
        os.utime(path, ns=(0, path.stat().st_mtime_ns - 30 * DAY_MS * 10**6))

    exporter(tmp_path).commit(*(good(key, 1, 10) for key in keys), partition=1)

    assert table_of(tmp_path) == {}
    assert len(list((tmp_path / "_exactlog").rglob("*.*"))) <= 10


def test_update_in_a_file_of_several_batches_removes_only_its_own_row(tmp_path):
    count = 9000
    export = exporter(tmp_path, FLAT)
    export.commit(*(good(b"%05d" % n, n) for n in range(count)))
    Delta(tmp_path).table().optimize.compact()
    assert len(Delta(tmp_path).table().file_uris()) == 1
    updated = range(7, count, 1000)

    export.commit(*(good(b"%05d" % n, -n) for n in updated))

    assert sorted(Delta(tmp_path).rows()["n"].to_pylist()) == sorted(-n if n in updated else n for n in range(count))
