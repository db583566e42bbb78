"""An upsert of change events equals its source table, or marks the rows that do not."""

import json
import random
from datetime import UTC, datetime
from functools import partial

import pyarrow as pa
import pytest
from pyspark.sql.types import StructType

from exactlog.errors import SchemaDiffersError
from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.table.key_identity import KeyIdentity
from exactlog.pipeline.typed.value_conventions import ValueFormat
from exactlog.testing import Broker
from tests.registry.support import Api
from tests.support.export_targets import DAY_MS, TABLES, Record
from tests.support.generated_schemas import avro, record
from tests.support.spark_in_process import SparkInProcess
from tests.unit.pipeline.export.test_key_versions import NEW_KEY, OLD_KEY, WIDER, with_registry

FIELDS = StructType().add("n", "long").add("text", "string")
UNSENT = "__debezium_unavailable_value"
delta = pytest.mark.parametrize("kind", ["delta"], indirect=True)


def columns_of(*, is_flat=True, unwrap="debezium", **options):
    return export_columns(FIELDS, is_by_date=True, is_flat=is_flat, value_format=ValueFormat(unwrap=unwrap), **options)


def envelope(payload, **types):
    schema = {"type": "struct", "fields": [{"field": name, "type": kind} for name, kind in types.items()]}
    return json.dumps({"schema": schema, "payload": payload}).encode()


def key_of(number, kind="int32", name="id"):
    return envelope({name: str(number) if kind == "string" else number}, **{name: kind})


def change(key, op="u", **row):
    return Record(key, json.dumps({"op": op, "after": row, "source": {"ts_ms": 1000}}).encode())


def cells(kind):
    rows = [row | row.get("value", {}) for row in kind.rows().to_pylist()]
    return sorted(((row["n"], row["text"], row["_corrupt_record"]) for row in rows), key=lambda row: row[0] or 0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("kind", TABLES, indirect=True)
def test_mirror_equals_its_source_for_any_key_types_placeholders_and_commit_sizes(kind, run, seed):
    chance = random.Random(seed)
    export = run(columns_of(is_flat=seed % 2 == 0), upsert=True, bytes_per_task=[2000, 10**6][seed // 2])
    source = {}
    pending = []

    for n in range(80):
        number = chance.randrange(12)
        key = key_of(number, chance.choice(["int32", "int64", "string"]), chance.choice(["id", "ticket_id"]))
        if number in source and chance.random() < 0.2:
            del source[number]
            pending += [change(key, "d"), Record(key, None)]
        else:
            text = UNSENT if number in source and chance.random() < 0.7 else f"text {n}"
            source[number] = (n, source[number][1] if text == UNSENT else text, None)
            pending.append(change(key, n=n, text=text)._replace(time_ms=n // 40 * DAY_MS))
        if chance.random() < 0.06 or n == 79:
            export.commit(*pending)
            pending.clear()
            assert cells(kind) == sorted(source.values())


@delta
@pytest.mark.parametrize("commit_size", [pytest.param(1, marks=pytest.mark.slow), 4, 99])
def test_update_that_cannot_be_applied_marks_its_row_until_a_good_one_follows(kind, run, commit_size):
    misfit = change(b"a", n="SW1A", text=UNSENT)
    unreadable = Record(b"b", b"no json")
    reborn = change(b"c", n=6, text=UNSENT)
    records = [change(key, n=n, text="long") for n, key in enumerate([b"a", b"b", b"c", b"d"], 1)]
    records += [misfit, unreadable, change(b"c", "d"), reborn]
    records += [change(b"d", n="x", text=UNSENT), change(b"d", n=7, text=UNSENT)]
    export = run(columns_of(), upsert=True)
    incomplete = 0

    for start in range(0, len(records), commit_size):
        export.commit(*records[start : start + commit_size])
        incomplete += export.target.last_merge().incomplete_rows

    assert cells(kind) == [
        (None, "long", misfit.value),
        (2, "long", b"no json"),
        (6, None, reborn.value),
        (7, "long", None),
    ]
    assert incomplete == 1


@delta
def test_rows_and_marks_that_were_compared_by_bytes_are_found_by_value(kind, run):
    doubled = [Record(key_of(1, each), json.dumps({"text": each}).encode()) for each in ("int32", "int64")]
    run(columns_of(unwrap=None), upsert=True).commit(*doubled, Record(key_of(2), None, 20))

    run(columns_of(), upsert=True).commit(change(key_of(1), n=1, text=UNSENT), change(b'{"id":2}', n=2), partition=1)

    assert cells(kind) == [(1, "int64", None)]
    assert kind.rows()["_key"].to_pylist() == [key_of(1)]


@delta
def test_avro_key_may_widen_but_not_gain_a_column(kind, run):
    export = run(with_registry(columns_of()), upsert=True)
    export.commit(change(OLD_KEY, n=1))
    export.commit(change(NEW_KEY, n=2))

    with pytest.raises(SchemaDiffersError):
        export.commit(change(avro(WIDER, {"id": 7, "region": ""}, 3), n=3))
    assert cells(kind) == [(2, None, None)]


def test_keys_are_equal_exactly_if_their_values_are():
    decimal = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "1"}}
    groups = [
        [key_of(10), b'{"id": 10.0}', json.dumps({"schema": decimal, "payload": "ZA=="}).encode()],
        [b'{"id": "010"}'],
        [b'{"a": 1, "b": 2}', envelope({"b": 2, "a": 1}, b="int64", a="int32")],
        [b'{"b": 1, "a": 2}'],
        [b'{"schema": "x", "payload": 10}'],
        [b"{"],
        [b""],
        [None],
    ]

    found = [set(KeyIdentity(is_by_value=True).of(pa.array(keys, pa.binary())).to_pylist()) for keys in groups]

    assert sum(map(len, found)) == len(set().union(*found)) == len(groups)


@delta
def test_plain_connect_envelopes_are_rows(kind, run):
    rows = [(b"a", {"n": 1, "text": "long"}), (b"a", {"n": 2, "text": UNSENT}), (b"b", {"n": 3, "__deleted": "true"})]

    run(columns_of(), upsert=True).commit(*(Record(key, envelope(row, n="int32", text="string")) for key, row in rows))

    assert cells(kind) == [(2, "long", None)]


@pytest.mark.parametrize("kind", TABLES[:2], indirect=True)
def test_table_of_all_events_gains_the_operation_and_the_source_time(kind, run):
    run(columns_of()).commit(change(b"a", "c", n=1))

    run(columns_of(keeps_events=True)).commit(change(b"a", "d"), Record(b"a", None))

    rows = kind.rows().sort_by("_offset")
    assert rows["_source_op"].to_pylist() == [None, "d", None]
    assert rows["_source_time"].to_pylist() == [None, datetime.fromtimestamp(1, UTC), None]


@delta
@pytest.mark.parametrize("bytes_per_task", [pytest.param(300, marks=pytest.mark.slow), 10**6])
def test_change_feed_has_only_the_changed_rows(kind, run, bytes_per_task):
    export = run(columns_of(), upsert=True, bytes_per_task=bytes_per_task)
    export.commit(*(change(key_of(n), n=n) for n in range(4)))
    kind.table().alter.set_table_properties({"delta.enableChangeDataFeed": "true"})

    def feed_of(*records):
        export.commit(*records)
        rows = pa.table(kind.table().load_cdf(starting_version=export.target.version()).read_all())
        return sorted((row["n"], row["_change_type"]) for row in rows.to_pylist())

    records = [change(key_of(0), "d"), change(key_of(1), n=5), change(key_of(6), n=6), change(None, "c", n=7)]
    assert feed_of(*records, change(key_of(9), "d")) == [
        (0, "delete"),
        (1, "update_preimage"),
        (5, "update_postimage"),
        (6, "insert"),
        (7, "insert"),
    ]
    assert feed_of(change(None, "t"), change(key_of(2), n=8)) == [
        *((n, "delete") for n in (2, 3, 5, 6, 7)),
        (8, "insert"),
    ]


PAIR = b'{"id": 1, "region": "eu"}'


@pytest.mark.parametrize("kind", TABLES[:2], indirect=True)
@pytest.mark.parametrize(
    ("old", "new"),
    [(key_of(1), PAIR), (PAIR, key_of(1)), (PAIR, b'{"id": 1, "zone": "eu"}')],
    ids=["added", "dropped", "renamed"],
)
def test_json_key_with_other_columns_is_rejected_in_any_commit_or_run(kind, run, old, new):
    with pytest.raises(SchemaDiffersError, match="region"):
        run(columns_of(), upsert=True).commit(change(old, n=1), change(new, n=2))
    first = run(columns_of(), upsert=True)
    first.commit(change(old, n=1))

    for export in (first, run(columns_of(), upsert=True)):
        with pytest.raises(SchemaDiffersError, match="region"):
            export.commit(change(new, n=2))

    assert cells(kind) == [(1, None, None)]


@delta
def test_json_key_may_change_its_columns_after_a_truncate_or_with_an_accepted_loss(kind, run, caplog):
    export = run(columns_of(), upsert=True)
    export.commit(change(key_of(1), n=1))
    export.commit(change(None, "t"), change(PAIR, n=2))
    run(columns_of(), upsert=True).commit(change(PAIR, n=3))

    run(columns_of(), upsert=True, accepted_losses=frozenset({"schema-differs"})).commit(change(key_of(1), n=4))

    assert cells(kind) == [(3, None, None), (4, None, None)]
    assert "region" in caplog.text


@delta
@pytest.mark.parametrize("is_flat", [True, False])
def test_primary_key_that_moves_to_another_column_is_rejected_in_any_commit_or_run(kind, run, is_flat):
    old = change(b'{"n": 1}', n=1)
    new = change(b'{"text": "a"}', n=1, text="a")
    start = partial(run, columns_of(is_flat=is_flat), upsert=True)
    with pytest.raises(SchemaDiffersError, match=r"\(n\) and others have \(text\)"):
        start().commit(old, new)
    first = start()
    first.commit(old)

    for export in (first, start()):
        with pytest.raises(SchemaDiffersError, match=r"\(n\) and others have \(text\)"):
            export.commit(new)

    assert cells(kind) == [(1, None, None)]


@delta
def test_key_column_may_be_renamed(kind, run):
    export = run(columns_of(), upsert=True)
    export.commit(change(b'{"n": 1}', n=1))

    export.commit(change(b'{"text": "1"}', text="1"))

    assert cells(kind) == [(None, "1", None)]


@delta
def test_avro_key_column_with_a_default_may_be_renamed_but_not_replaced(kind):
    serial = ("long", {"default": 0})

    def framed(subject, schema, value):
        return avro(schema, value, Api(broker.registry_url).register(subject, schema))

    def send(key_name, **row):
        value_schema = record("Envelope", op="string", after=["null", record("Value", **dict.fromkeys(row, serial))])
        key = framed("t-key", record("Key", **{key_name: serial}), {key_name: row[key_name]})
        broker.produce("t", framed("t-value", value_schema, {"op": "u", "after": row}), key=key)

    def export():
        options = {"schema": "registry", "unwrap": "debezium", "flatten": True, "upsert": True}
        kind.run(SparkInProcess(), bootstrap=broker.bootstrap_servers, topics=["t"], target=kind.address, **options)

    with Broker(registry=True) as broker:
        for number in (1, 2):
            send("id", id=number)
            send("number", number=number)
        export()
        for number in (1, 2):
            send("code", number=number, code=100 + number)
        with pytest.raises(SchemaDiffersError, match=r"\(code\) and others have \(number\)"):
            export()

    assert sorted(kind.rows()["number"].to_pylist()) == [1, 2]
