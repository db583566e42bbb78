"""A collection, a time, a duration or a limit means the same at each entry point that takes it."""

import time
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from itertools import count
from types import SimpleNamespace
from typing import NamedTuple

import pandas as pd
import pyarrow as pa
import pydantic
import pytest
from eventsourcing.application import Application
from eventsourcing.domain import Aggregate
from pyspark.sql import Row
from sqlalchemy.engine.result import result_tuple

from exactlog import pipeline
from exactlog.backup import create_backup, list_cuts, restore_backup, verify_backup
from exactlog.cli.main import main
from exactlog.client import ClientSettings, TopicPartition, connect, doubtful_arguments
from exactlog.client.groups import MemberSettings
from exactlog.errors import ExactlogError
from exactlog.journal import Journals, ReplicatorSettings
from exactlog.log import open_partition
from exactlog.pipeline.event_journal.topics import JournalTopics
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.testing import Broker
from exactlog.wal import Wal

ORDERS = TopicPartition("orders", 0)
COLUMNS = {"name": ["ann", "bob"], "amount": ["100", "20"]}
IDS = count(1)


class Payment(NamedTuple):
    name: str
    amount: str


class Account(Aggregate):
    pass


class Model(pydantic.BaseModel):
    name: str


class Names(pydantic.RootModel[list[str]]):
    def __iter__(self):
        return iter(self.root)


@pytest.fixture(scope="module")
def broker():
    with Broker() as running:
        for value in "abc":
            running.produce("orders", value)
        yield running


@pytest.fixture(scope="module")
def journals(broker):
    with Journals.open_sync(broker.bootstrap_servers) as opened:
        yield opened


@pytest.fixture
def table(tmp_path):
    with open_partition(tmp_path / "tables" / "topic=t-part=0") as opened:
        yield opened


@pytest.fixture
def logged(caplog, monkeypatch):
    """Return a function that lists the warnings about arguments, as in a process that has logged none yet."""
    monkeypatch.setattr(doubtful_arguments, "_warned", set())
    return lambda: [each.getMessage() for each in caplog.records if each.name == doubtful_arguments.__name__]


# --- collections --------------------------------------------------------------------------------------------------


@pytest.fixture(params=["table", "journal", "wal"])
def store(request, journals):
    """Yield a library's function that writes texts, and one that reads them all."""
    if request.param == "table":
        table = request.getfixturevalue("table")
        yield table.append, lambda: [record.value.decode() for record in table.read()]
    elif request.param == "journal":
        journal = journals["events", next(IDS)]
        yield journal.append, lambda: [record.event for record in journal.read()]
    else:
        codec = SimpleNamespace(encode=lambda entry: str(entry).encode(), decode=lambda raw: bytes(raw).decode())
        with Wal.open_sync("memory:", codec=codec) as wal:
            region = wal.open_region(1, create=True)
            yield lambda entries: region.write(1, entries), lambda: [entry.payload for entry in region.scan()]


def test_frame_or_single_value_in_place_of_a_list_is_rejected_and_stores_nothing(store):
    write, read = store
    frames = [pd.DataFrame(COLUMNS), pa.table(COLUMNS), pa.record_batch(COLUMNS)]
    singles = [Payment("ann", "100"), Row(name="ann"), Model(name="ann"), {"name": "ann"}, "ann", b"ann", 7]
    singles += [pydantic.RootModel(["ann"]), result_tuple(["name"])(["ann"])]
    for given in frames + singles:
        with pytest.raises((TypeError, ExactlogError), match=f"must be a list, not {type(given).__name__}"):
            write(given)
    assert read() == []


def test_tuple_column_and_iterator_are_sequences_of_records_without_a_warning(store, logged):
    write, read = store
    names = COLUMNS["name"]
    forms = [names, tuple(names), iter(names), pd.DataFrame(COLUMNS)["name"], dict.fromkeys(names).keys()]
    forms += [Names(names)]
    for given in forms:
        write(given)
    assert (read(), logged()) == (names * len(forms), [])


@pytest.mark.peer
def test_django_query_is_a_sequence_of_records_without_a_warning(store, logged):
    models = pytest.importorskip("django.db.models", reason="Django is missing; make test-full installs it")
    write, read = store
    query = models.QuerySet()
    query._fields = ("name",)
    query._result_cache = COLUMNS["name"]  # it has fetched its rows, so it needs no database

    write(query)

    assert (read(), logged()) == (COLUMNS["name"], [])


def test_table_stores_a_set_and_warns_once_of_its_order(table, logged):
    table.append({"a"})
    assert logged() == []
    table.append({"b", "c"})
    table.append({"d", "e"})
    assert sorted(record.value for record in table.read()) == [b"a", b"b", b"c", b"d", b"e"]
    assert len(logged()) == 1


@pytest.mark.parametrize("headers", [("id", "42"), ["id"], "id", [(1, "a")]], ids=repr)
def test_headers_that_are_not_pairs_are_rejected_by_the_test_broker(broker, headers):
    with pytest.raises(TypeError, match=r"^headers must"):
        broker.produce("headers", "value", headers=headers)


async def test_one_string_is_one_name_and_a_dict_or_named_tuple_holds_several(broker):
    async with connect(broker.bootstrap_servers) as client:
        for name in ("ab", "a", "b"):
            await client.fence_producers(name, timeout_ms=60_000)

        assert list(await client.describe_transactions("ab")) == ["ab"]
        assert list(await client.describe_transactions({"a": 1, "b": 2})) == ["a", "b"]
        assert list(await client.describe_transactions(Payment("a", "b"))) == ["a", "b"]
        assert "ab" in [each.transactional_id for each in await client.list_transactions(states="Empty")]
        with pytest.raises(TypeError, match="not one TopicPartition"):
            await client.describe_producers(ORDERS)


@pytest.mark.parametrize(("prefix", "selected"), [("ord", ["orders"]), ("other", [])])
def test_one_string_is_one_prefix_for_the_replication_job(broker, prefix, selected):
    with closing(JournalTopics(parse_read_options({"bootstrap": broker.bootstrap_servers}), prefix)) as topics:
        assert topics.found() == selected


def test_one_string_is_one_topic_of_eventsourcings_notifications():
    app = Application(env={"PERSISTENCE_MODULE": "exactlog.journal.eventsourcing", "EXACTLOG_URL": "memory:"})
    with closing(app):
        (saved,) = app.save(Account())
        assert [each.id for each in app.recorder.select_notifications(1, 9, topics=saved.notification.topic)] == [1]


async def test_offsets_out_of_order_are_all_read(broker):
    async with connect(broker.bootstrap_servers) as client:
        assert [each.record.value async for each in client.consume_at(ORDERS, [2, 0])] == [b"a", b"c"]


# --- durations and limits -----------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def data_dir(tmp_path_factory):
    with Broker(tmp_path_factory.mktemp("data")) as stopped:
        stopped.produce("orders", "a")
    return stopped.data_dir


@pytest.fixture
def backup(tmp_path, data_dir):
    """Return a backup with one cut, of a directory that has changed since."""
    create_backup(tmp_path / "backup", data_dir)
    with open_partition(data_dir / "topic=orders-part=0") as orders:
        assert orders.append(["later"])
    return tmp_path / "backup"


@pytest.mark.parametrize(("retention_ms", "kept"), [(None, [1, 2]), (-1, [1, 2]), (8.64e7, [1, 2]), (0, [2])])
def test_backup_retention_means_what_its_setting_does(backup, data_dir, retention_ms, kept):
    create_backup(backup, data_dir, retention_ms=retention_ms)
    assert [each.cut for each in list_cuts(backup)] == kept


def test_backup_command_keeps_all_cuts_with_a_retention_of_minus_one(backup, data_dir):
    assert main(["backup", "create", str(backup), "--data-dir", str(data_dir), "--retention", "-1"]) == 0
    assert len(list_cuts(backup)) == 2


def test_invalid_backup_retention_neither_adds_nor_prunes_a_cut(backup, data_dir):
    for retention_ms in (-2, float("nan"), "30d", timedelta(days=30)):
        with pytest.raises((TypeError, ValueError), match=r"^retention_ms must"):
            create_backup(backup, data_dir, retention_ms=retention_ms)
    assert [each.cut for each in list_cuts(backup)] == [1]


@pytest.mark.parametrize(
    ("settings", "name"),
    [(ClientSettings, "deadline_ms"), (MemberSettings, "commit_interval_ms"), (ReplicatorSettings, "poll_records_max")],
)
def test_negative_setting_is_kept_with_one_warning(logged, settings, name):
    settings(**{name: 0})
    assert logged() == []
    assert [getattr(settings(**{name: -1}), name) for _ in range(2)] == [-1, -1]
    (warning,) = logged()
    assert name in warning


# --- times --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("number", [1_800_000_000, 1_800_000_000 * 10**6, 1_800_000_000 * 10**9, 20270115])
def test_time_in_another_unit_is_rejected(broker, journals, table, backup, tmp_path, *, number):
    journal = journals["events", "snapshots"]
    for call in (
        lambda: restore_backup(backup, tmp_path / "restored", time_ms=number),
        lambda: verify_backup(backup, time_ms=float(number)),
        lambda: table.read(as_of_timestamp=number),
        lambda: journal.latest_snapshot(to_timestamp=number),
        lambda: journal.delete_snapshots(1, to_timestamp=number),
        lambda: pipeline.read_arrow(bootstrap=broker.bootstrap_servers, since=number),
    ):
        with pytest.raises(ExactlogError, match="a number means milliseconds"):
            call()
    assert not (tmp_path / "restored").exists()


def test_restore_accepts_milliseconds_as_a_float(backup, tmp_path):
    restore_backup(backup, tmp_path / "restored", time_ms=time.time() * 1000)
    with open_partition(tmp_path / "restored" / "topic=orders-part=0", read_only=True) as orders:
        assert next(orders.read()).value == b"a"


async def test_search_for_an_offset_by_seconds_is_sent_with_one_warning(broker, logged):
    async with connect(broker.bootstrap_servers) as client:
        for usual in (-2, -1, 0, broker.clock.now_ms()):
            await client.list_offsets({ORDERS: usual})
        assert logged() == []
        for seconds in (1_700_000_000, 1_800_000_000):
            assert (await client.list_offsets({ORDERS: seconds}))[ORDERS].offset == 0
    assert len(logged()) == 1


@pytest.fixture
def zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("zone")
@pytest.mark.parametrize(("zone", "warnings"), [("UTC0", 0), ("JST-9", 1)], indirect=["zone"])
@pytest.mark.parametrize("reader", ["read_arrow", "table", "command"])
def test_time_without_a_zone_is_utc_and_warns_once_in_another_zone(broker, table, logged, capsys, *, reader, warnings):
    def count_before(moment):
        if reader == "table":
            return len(list(table.read(as_of_timestamp=moment.isoformat())))
        if reader == "command":
            assert main(["-b", address, "consume", "orders", "--from", f"@{moment.isoformat()}"]) == 0
            return 3 - len(capsys.readouterr().out.splitlines())
        rows = pipeline.read_arrow(bootstrap=address, topics=["orders"], since="0001-01-01", until=moment)
        return rows.read_all().num_rows

    address = broker.bootstrap_servers
    table.append(["a", "b", "c"])
    now = datetime.now(UTC)
    assert count_before(now.astimezone(timezone(timedelta(hours=-5)))) == 3
    assert logged() == []
    assert [count_before(now.replace(tzinfo=None)) for _ in range(2)] == [3, 3]
    assert len(logged()) == warnings
