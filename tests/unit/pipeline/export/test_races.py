"""The log or the table changes between two steps of an export."""

import shutil
from contextlib import closing
from functools import partial

import pytest

from exactlog.client import TopicPartition
from exactlog.errors import ExportConflictError
from exactlog.log import open_partition
from exactlog.pipeline.export.delta.target import DeltaTarget
from exactlog.pipeline.export.iceberg import hint
from exactlog.pipeline.export.plan import RecordsLostError
from exactlog.pipeline.export.run import driver, following
from tests.contract.positions.logs import ChangingLog
from tests.simulation.exports.tables import OwnedIceberg, age_files
from tests.support.export_targets import Delta
from tests.support.spark_in_process import SparkInProcess


@pytest.fixture
def log(tmp_path):
    with closing(ChangingLog(tmp_path)) as running:
        running.create(["orders"])
        yield running


@pytest.fixture
def source():
    return "bootstrap"


@pytest.fixture
def table(tmp_path):
    return Delta(tmp_path / "table")


@pytest.fixture
def export(log, table, source):
    address = log.data_dir if source == "path" else log.broker.bootstrap_servers
    return partial(table.run, SparkInProcess(), target=table.address, topics=["orders"], **{source: address})


@pytest.fixture
def before(monkeypatch):
    """Return a decorator that runs a function once, before the next call of a step. By default, that is the read."""

    def insert(event, owner=driver, name="collect_results"):
        step = getattr(owner, name)

        def delayed(*arguments, **keywords):
            monkeypatch.setattr(owner, name, step)
            event()
            return step(*arguments, **keywords)

        monkeypatch.setattr(owner, name, delayed)

    return insert


def write(log, letters):
    for letter in letters:
        log.broker.produce("orders", letter, key=letter)


def letters(table):
    return b"".join(sorted(table.rows()["value"].to_pylist())).decode()


@pytest.mark.parametrize("change", ["restored", "recreated"])
def test_log_that_is_replaced_before_the_read_is_exported_once(log, table, export, before, change):
    replace_log = log.back_up() if change == "restored" else partial(log.recreate, ["orders"])
    write(log, "ab")

    @before
    def replace_and_write():
        replace_log()
        write(log, "xyz")

    export()
    report = export(accept_loss=["log-replaced"])

    assert (letters(table), report.lost) == ("xyz", ())
    assert len(table.data_files()) == 1


def test_directory_that_is_recreated_with_as_many_versions_before_the_read_is_exported_once(table, tmp_path, before):
    def create(records):
        shutil.rmtree(directory, ignore_errors=True)
        with open_partition(directory) as partition:
            partition.append(records)

    directory = tmp_path / "topic=orders-part=0"
    create(["a", "b"])
    before(partial(create, ["x", "y"]))

    for _ in range(2):
        table.run(SparkInProcess(), path=directory, target=table.address, accept_loss=["log-replaced"])

    assert letters(table) == "xy"


def test_two_exports_that_accept_a_restore_add_its_new_records_once(log, table, export, before):
    restore = log.back_up()
    write(log, "ab")
    export()
    restore()
    write(log, "xy")  # The stored offset is now the same before and after these are exported.
    before(partial(export, accept_loss=["log-replaced"]))

    with pytest.raises(ExportConflictError):
        export(accept_loss=["log-replaced"])
    assert letters(table) == "abxy"


@pytest.mark.parametrize("source", ["bootstrap", "path"])
def test_tombstone_that_is_removed_before_the_read_stops_an_upsert(log, table, export, before):
    write(log, "a")
    export(upsert=True)
    log.broker.produce("orders", None, key="a")
    write(log, "b")
    before(partial(log.compact, ["orders"], removes_tombstones=True))

    with pytest.raises(RecordsLostError):
        export(upsert=True)
    assert letters(table) == "a"


def test_slower_export_leaves_the_newest_version_to_readers_of_an_iceberg_directory(log, tmp_path, before):
    table = OwnedIceberg(tmp_path / "table")
    export = partial(table.run, SparkInProcess(), target=table.address, bootstrap=log.broker.bootstrap_servers)
    write(log, "a")

    def overtake():
        write(log, "b")
        export()

    before(partial(before, overtake, hint, "_put"))
    export()

    assert sorted(row["value"] for row in table.read()["directory"]) == [b"a", b"b"]


def test_records_that_expire_before_the_read_are_skipped_and_reported_if_that_is_accepted(log, table, export, before):
    write(log, "ab")
    before(lambda: log.run(lambda client: client.delete_records({TopicPartition("orders", 0): 1})))

    report = export(accept_loss=["records-lost"])

    assert letters(table) == "b"
    assert [(each.kind, each.from_offset, each.to_offset) for each in report.lost] == [("trimmed", 0, 1)]


def test_following_export_starts_no_second_table_in_an_empty_mount_point(log, table, export, monkeypatch):
    write(log, "a")

    def pauses():
        away = table.address.rename(log.root / "away")
        write(log, "b")
        yield from (True, True)
        assert not table.address.exists()
        away.rename(table.address)
        yield from (True, False)

    steps = pauses()
    monkeypatch.setattr(following, "_pause", lambda *_: next(steps))
    monkeypatch.setattr(following, "_RETRY_S_MIN", 0)

    export(follow=True)

    assert letters(table) == "ab"


def test_files_that_the_owner_vacuums_before_their_commit_are_written_again(log, table, export, before):
    def vacuum():
        age_files(table.address)
        assert table.table().vacuum(dry_run=False, full=True)

    write(log, "a")
    before(vacuum, DeltaTarget, "commit")

    export()

    assert letters(table) == "a"
