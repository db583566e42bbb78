"""A mirror follows the declared types and defaults of its source table, or reports the column."""

from datetime import date, datetime
from decimal import Decimal

import pytest
from pyspark.sql.types import StructType

from demo.ports import reserve_ports
from exactlog.errors import StorageError
from exactlog.pipeline.export.mirror.mirrors import Mirrors
from exactlog.pipeline.export.run import following, table_schema
from exactlog.testing import Broker
from tests.registry.support import Api
from tests.support.change_events import (
    BOOLEAN,
    DATE,
    INT,
    INT16,
    LOCAL_TIME,
    TEXT,
    TOPIC,
    ZONED_TIME,
    SourceTable,
    decimal,
    findings,
    required,
)
from tests.support.generated_schemas import avro, record
from tests.unit.pipeline.export.test_following import raising, scrape

delta = pytest.mark.parametrize("kind", ["delta"], indirect=True)
tables = pytest.mark.parametrize("kind", ["delta", "iceberg"], indirect=True)
local = datetime.fromisoformat


@pytest.mark.parametrize("kind", ["delta", "iceberg"], indirect=True)
@pytest.mark.parametrize("flatten", [True, pytest.param(False, marks=pytest.mark.slow)])
@pytest.mark.parametrize("has_table", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_stored_rows_and_older_events_are_converted_and_filled_alike(source, flatten, has_table):
    options = {"flatten": flatten, "time_zone": "Europe/Berlin"}
    source.columns = {"on": INT16, "level": BOOLEAN, "code": INT, "due": DATE, "sent": ZONED_TIME, "userName": TEXT}
    old = {"on": 1, "level": True, "code": 77, "due": 1, "sent": "2025-01-02T03:04:05Z", "userName": "ann"}
    source.write(1, **old)
    if has_table:
        source.mirror(**options)
    source.write(2, **old)
    source.columns = {"on": BOOLEAN, "level": INT16, "code": TEXT, "due": LOCAL_TIME, "sent": LOCAL_TIME}
    source.columns |= {"username": TEXT, "tier": required(TEXT, "basic"), "fee": required(decimal(5, 2), "ZA==")}
    source.write(3, on=False, level=7, code="1Z", due=1000, sent=0, username="bo", tier="gold", fee="AQ==")

    report = source.mirror(**options)

    converted = (True, 1, "77", local("1970-01-02"), local("2025-01-02T04:04:05"), "ann", "basic", Decimal(1))
    new = (False, 7, "1Z", local("1970-01-01T00:00:01"), local("1970-01-01"), "bo", "gold", Decimal("0.01"))
    names = ["on", "level", "code", "due", "sent", "userName" if has_table else "username", "tier", "fee"]
    rows = source.mirrored(*names)
    assert rows == {1: converted, 2: converted, 3: new}
    assert list(map(type, rows[1][:2])) == [bool, int]
    assert findings(report) == {("column-converted", n) for n in names[:5]} | {("column-filled", n) for n in names[6:]}
    assert (report.corrupt, report.may_differ, source.mirror(**options).notices) == (0, False, ())


@delta
def test_column_whose_older_cells_are_unknown_is_reported_until_a_snapshot(source):
    source.connector = "postgresql"
    source.columns = {"price": decimal(9, 4)}
    source.write(1, price="AQ==")
    source.mirror()
    source.columns = {
        "price": decimal(9, 2),
        "created": required(ZONED_TIME, "1970-01-01T00:00:00Z"),
        "day": required(DATE, 0),
        "token": required(TEXT, "00000000-0000-0000-0000-000000000000"),
        "serial": required(INT, 0),
        "optional": INT | {"default": 5},
        "plain": required(INT),
    }
    unknown = list(source.columns)
    source.columns |= {"note": TEXT, "visits": required(INT, 0)}
    source.write(2, serial=2, visits=0)
    source.mirror()

    assert source.mirrored(*unknown[1:], "visits")[1] == (*[None] * 6, 0)
    assert findings(source.mirror()) == {("column-outdated", name) for name in unknown}
    source.snapshot(1, 2)
    assert not source.mirror().may_differ


@delta
def test_renamed_column_is_not_filled_and_is_in_the_metrics(source, monkeypatch):
    (port,) = reserve_ports(1)
    seen = []
    monkeypatch.setattr(following, "_pause", lambda *_: seen.append(scrape(port)))
    source.columns = {"tier": required(TEXT, "basic")}
    source.snapshot(1, tier="gold")
    source.columns = {"plan": required(TEXT, "basic")}
    source.write(2, plan="basic")

    report = source.mirror(follow=True, metrics_address=port)

    assert source.mirrored("tier", "plan") == {1: ("gold", None), 2: (None, "basic")}
    assert findings(report) == {("column-dropped", "tier"), ("column-outdated", "plan")}
    assert seen[0]["mirror_notice"] == 1


@pytest.mark.sample(1)
@tables
def test_column_keeps_its_type_if_a_stored_cell_or_the_partitioning_needs_it(source):
    source.columns = {"on": INT16, "shop": INT, "code": INT}
    source.write(1, on=2, shop=1, code=1)
    source.mirror(partition_by=["shop"])
    source.columns = {"on": BOOLEAN, "shop": TEXT, "code": TEXT}
    source.write(2, on=True, shop="2", code="x")

    report = source.mirror()

    assert source.mirrored("on", "shop", "code") == {1: (2, 1, "1"), 2: (1, 2, "x")}
    assert findings(report) == {("type-kept", "on"), ("type-kept", "shop"), ("column-converted", "code")}


@delta
def test_decimal_that_no_decimal_column_holds_is_exact_text(source):
    source.columns = {
        "wide": decimal(65, 30),
        "free": {"type": "struct", "name": "io.debezium.data.VariableScaleDecimal"},
    }
    source.write(1, wide="AQ==", free={"scale": 2, "value": "Cg=="})

    assert source.mirror().notices == ()
    assert source.mirrored("wide", "free") == {1: (f"0.{1:030d}", "0.10")}


@delta
def test_snapshot_cell_that_does_not_fit_keeps_the_stored_one_but_a_null_does_not(source):
    source.columns = {"due": DATE, "note": TEXT}
    source.write(1, due=1, note="old")
    source.mirror()
    source.columns["due"] = INT
    source.snapshot(1, due=5, note=None)

    report = source.mirror()

    assert source.mirrored("due", "note") == {1: (date(1970, 1, 2), None)}
    assert (report.corrupt, findings(report)) == (1, {("type-kept", "due"), ("corrupt-rows", 1)})


@delta
def test_boolean_of_a_given_schema_takes_the_integers_of_a_snapshot(source, monkeypatch):
    monkeypatch.setattr(
        table_schema, "parse_value_type", lambda *_: StructType().add("id", "long").add("on", "boolean")
    )
    source.columns = {"on": INT16, "secret": TEXT}
    for number in range(3):
        source.write(number, on=number)

    assert source.mirror(schema="id BIGINT, on BOOLEAN").corrupt == 1
    assert source.mirrored("on") == {0: (False,), 1: (True,), 2: (None,)}


@delta
@pytest.mark.parametrize("source", [2], indirect=True)
def test_migration_is_followed_once_despite_a_failed_run_and_repeated_events(source, monkeypatch):
    source.columns = {"code": INT}
    source.write(0, code=0)
    source.mirror()
    source.write(1, code=1)
    source.columns = {"code": TEXT, "on": required(BOOLEAN, default=True)}
    source.write(2, code="x", on=False)
    with monkeypatch.context() as patch:
        patch.setattr(Mirrors, "record", raising(StorageError("the disk is full")))
        with pytest.raises(StorageError):
            source.mirror()
    assert findings(source.mirror(bytes_per_commit=1)) == {("column-converted", "code"), ("column-filled", "on")}

    for event in source.sent[1:]:
        source.send(*event)

    assert source.mirror().notices == ()
    assert source.mirrored("code", "on") == {0: ("0", True), 1: ("1", True), 2: ("x", False)}


@delta
def test_unreadable_event_does_not_stop_a_column_whose_case_has_changed(source):
    for number, name in enumerate(["userName", "username"]):
        source.columns = {name: TEXT}
        source.write(number, **{name: "ann"})
    source.send(0, "no event")

    assert source.mirror().corrupt == 1
    assert source.mirrored("username") == {0: ("ann",), 1: ("ann",)}


@delta
def test_avro_declarations_are_followed_too(kind):
    def write(types, **row):
        schema = record("Envelope", op="string", after=["null", record("Value", id="int", **types)])
        schema_id = Api(broker.registry_url).register(f"version-{len(types)}", schema)
        broker.produce(TOPIC, avro(schema, {"op": "c", "after": row}, schema_id), key={"id": row["id"]})

    created = {"type": "long", "connect.name": "io.debezium.time.Timestamp"}
    with Broker(registry=True) as broker:
        source = SourceTable(broker, kind)
        write({"on": "int"}, id=1, on=1)
        source.mirror(schema="registry")
        write({"on": "int"}, id=2, on=0)
        migrated = {"on": "boolean", "tier": ("string", {"default": "basic"}), "at": (created, {"default": 0})}
        write(migrated, id=3, on=True, tier="gold", at=0)
        report = source.mirror(schema="registry")

    expected = {1: (True, "basic", None), 2: (False, "basic", None), 3: (True, "gold", local("1970-01-01"))}
    assert source.mirrored("on", "tier", "at") == expected
    assert findings(report) == {("column-converted", "on"), ("column-filled", "tier"), ("column-outdated", "at")}


@delta
def test_local_time_feature_is_added_without_losing_the_change_feed(source, kind):
    source.columns = {"due": DATE}
    source.write(1, due=1)
    source.mirror()
    kind.table().alter.set_table_properties({"delta.enableChangeDataFeed": "true"})
    source.columns = {"due": LOCAL_TIME}
    source.write(2, due=0)

    source.mirror()

    assert {"changeDataFeed", "timestampNtz"} <= set(kind.table().protocol().writer_features)


@delta
def test_text_default_that_debezium_misreads_is_reported_and_not_filled(source):
    source.connector = "postgresql"
    source.write(1)
    declared = {"quoted": "it", "padded": "ab", "owner": "CURRENT_USER", "tier": "basic", "state": "new"}
    source.columns = {name: required(TEXT, default) for name, default in declared.items()}
    source.write(2, quoted="it's", padded="ab   ", owner="admin", tier="gold", state="new")

    report = source.mirror()

    assert source.mirrored(*declared)[1] == (None, None, None, "basic", "new")
    assert {notice.column for notice in report.notices if notice.may_differ} == {"quoted", "padded", "owner"}


@delta
def test_column_that_was_added_again_is_outdated_but_not_reported_as_dropped(source):
    for number, columns in enumerate([{"email": TEXT}, {}, {"email": TEXT}]):
        source.columns = columns
        source.write(number)

    assert findings(source.mirror()) == {("column-outdated", "email")}


@pytest.mark.parametrize(("kind", "source"), [("delta", 2), ("iceberg", 1)], indirect=True)
def test_outdated_column_is_withdrawn_once_every_row_is_newer_than_its_migration(source):
    source.snapshot(0, 1)
    source.columns = {"tier": TEXT | {"default": "basic"}}
    source.write(0, tier="gold")
    for event in source.sent[1:]:  # A restarted connector gives the old row a new offset.
        source.send(*event)
    assert findings(source.mirror()) == {("column-outdated", "tier")}

    source.write(1, tier="basic")

    assert source.mirror().notices == source.mirror().notices == ()
