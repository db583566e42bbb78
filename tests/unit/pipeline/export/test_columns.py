"""How an export builds and widens its columns, without a JVM."""

import pickle
from datetime import date
from decimal import Decimal

import pyarrow as pa
import pytest
from pyspark.sql.types import ArrayType, DecimalType, MapType, StringType, StructType

from exactlog.pipeline.export.columns.evolution import (
    DigitsLostError,
    differing_columns,
    evolved,
    needs_rewrite,
    value_type_of,
)
from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.typed.infer import widen
from exactlog.pipeline.typed.shapes import merge
from exactlog.pipeline.typed.value_schema import ValueSchemaError

SALE = StructType().add("price", DecimalType(12, 2)).add("date", "date").add("offset", "long")


def built(columns, *values):
    rows = [{"key": b"k", "value": value, "topic": "t", "offset": offset} for offset, value in enumerate(values)]
    in_worker = pickle.loads(pickle.dumps(columns))
    return in_worker.build(pa.RecordBatch.from_pylist(rows, schema=columns.read_schema))


def fields_of(*values):
    fields = {}
    widen(fields, pa.array(values))
    return fields


@pytest.mark.parametrize("is_flat", [False, True])
def test_rows_are_marked_as_corrupt_or_deleted(is_flat):
    columns = export_columns(SALE, is_by_date=True, is_flat=is_flat)

    rows = built(columns, b'{"price": 12.5, "date": "20240115", "offset": 7}', b'{"price": "12,50"}', None, b"text")

    first = rows.to_pylist()[0]
    assert [(first if is_flat else first["value"])[name] for name in SALE.names] == [
        Decimal("12.5"),
        date(2024, 1, 15),
        7,
    ]
    assert rows[columns.name_of("offset")].to_pylist() == [0, 1, 2, 3]
    assert columns.is_corrupt(rows).to_pylist() == [False, True, False, True]
    assert columns.is_deleted(rows).to_pylist() == [False, False, True, False]
    assert "--decimal-comma" in columns.corrupt_example(rows)
    assert value_type_of(columns.written_type) == SALE


def test_flat_table_may_gain_a_field_but_not_change_its_layout():
    def written(value_type, **layout):
        return export_columns(value_type, **{"is_by_date": True, "is_flat": True} | layout).written_type

    stored = written(StructType(SALE.fields[:1]))

    assert differing_columns(stored, written(SALE)) == []
    assert differing_columns(written(SALE), stored) == ["date", "offset"]
    assert differing_columns(written(SALE, is_by_date=False), written(SALE)) == ["record_date"]
    assert "value" in differing_columns(stored, written(SALE, is_flat=False))
    with pytest.raises(ValueSchemaError, match="_Key"):
        written(StructType().add("_Key", "long"))


def test_new_fields_are_appended_at_any_depth():
    stored = StructType().add("items", ArrayType(StructType().add("id", "long"))).add("n", "long")
    found = fields_of(b'{"new": "x", "none": null, "n": 1.5, "items": [{"color": "red", "id": 1}]}')

    assert evolved(stored, found, can_widen=False).simpleString() == (
        "struct<items:array<struct<id:bigint,color:string>>,n:bigint,new:string>"
    )
    with pytest.raises(ValueSchemaError, match="N"):
        evolved(stored, fields_of(b'{"N": 1}'), can_widen=True)


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("10", ["10.5"], "double"),
        ("10", ["10.5", '"unknown"'], "double"),
        ("10", ['"unknown"'], "bigint"),
        ("10", ["18446744073709551616"], "decimal(38,0)"),
        ("9007199254740993", ["0.5"], "decimal(38,1)"),
        ("1e-7", ["12345678901234567.89"], "decimal(38,7)"),
        ("12345678901234567.89", ["0.125"], "decimal(38,3)"),
        ("1e300", ["12345678901234567.89"], "double"),
    ],
)
def test_widened_column_keeps_the_stored_digits(old, new, expected):
    first = b'{"n": [%s]}' % old.encode()
    stored = export_columns(evolved(None, fields_of(first), can_widen=True), is_by_date=False)
    rows, fields = built(stored, None, first), fields_of(*(b'{"n": [%s]}' % text.encode() for text in new))

    def widened():
        columns = export_columns(evolved(stored.value_type, fields, can_widen=True), is_by_date=False)
        return columns, columns.convert(rows.slice(1))

    try:
        columns, converted = widened()
    except DigitsLostError as error:
        merge(fields, error.fields["value"])
        columns, converted = widened()

    assert columns.value_type.simpleString() == f"struct<n:array<{expected}>>"
    assert Decimal(str(converted["value"][0]["n"][0].as_py())) == Decimal(old)
    assert needs_rewrite(stored.written_type, columns.written_type) == (columns.value_type != stored.value_type)


def test_stored_rows_gain_null_fields_and_wider_map_items():
    stored = export_columns(StructType().add("m", MapType(StringType(), DecimalType(3, 1))), is_by_date=False)
    wider = StructType().add("new", "string").add("m", MapType(StringType(), DecimalType(9, 3)))
    rows = pa.Table.from_batches([built(stored, b'{"m": {"z": 0}}', b'{"m": {"a": 1.5}}', b"{}", None)]).slice(1)

    assert export_columns(wider, is_by_date=True).convert(rows)["value"].to_pylist() == [
        {"new": None, "m": [("a", Decimal("1.5"))]},
        {"new": None, "m": None},
        None,
    ]
