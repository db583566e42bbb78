"""The columns of a log, and the validation of user schemas."""

import re

import pytest
from pyspark.sql.types import ArrayType, BinaryType, LongType, StringType, StructField, StructType, TimestampNTZType

from exactlog.pipeline.read.schema_check import check_schema
from exactlog.pipeline.schema import COLUMN_NAMES, COLUMNS, InvalidSchemaError, arrow_schema, ddl_of
from tests.support.spark_schemas import HEADERS, schema_of


def checked(schema):
    return check_schema(arrow_schema(schema))


def rejection(*fields):
    with pytest.raises(InvalidSchemaError) as caught:
        checked(StructType(list(fields)))
    assert caught.value.code == "invalid-schema"
    return str(caught.value), caught.value.hint


def test_ddl_lists_the_documented_columns():
    assert ddl_of(COLUMNS) == (
        "`key` binary, `value` binary, `headers` array<struct<name:string,value:binary>>, `topic` string, "
        "`partition` int, `offset` bigint, `timestamp` timestamp, `timestamp_type` string, `producer_id` bigint, "
        "`producer_epoch` int, `sequence` int, `transactional` boolean, `control` boolean, `delta_version` bigint, "
        "`origin_id` string, `row_seq` bigint"
    )


def test_schema_may_select_columns_in_any_order():
    assert checked(schema_of()) == COLUMN_NAMES
    assert checked(schema_of("value", "offset")) == ("value", "offset")


def test_non_nullable_column_may_be_declared_not_null():
    assert checked(StructType([StructField("offset", LongType(), nullable=False)])) == ("offset",)


def test_unknown_column_error_suggests_nearest_and_lists_all():
    message, hint = rejection(StructField("ofset", LongType()))

    assert "ofset" in message
    assert ", ".join(COLUMN_NAMES) in message
    assert "offset?" in hint
    assert ddl_of(COLUMNS) in hint


def test_column_names_are_case_sensitive():
    assert "value?" in rejection(StructField("Value", BinaryType()))[1]


def test_wrong_column_type_is_rejected():
    message, hint = rejection(StructField("value", StringType()))
    assert re.search(r"value .*binary.*string", message)
    assert "cast" in hint
    entries = ArrayType(StructType([StructField("name", StringType())]))
    assert "array<struct<name:string>>" in rejection(StructField("headers", entries))[0]


def test_timestamp_without_zone_names_the_setting_of_the_session():
    assert "spark.sql.timestampType" in rejection(StructField("timestamp", TimestampNTZType()))[1]


def test_nullable_column_declared_not_null_is_rejected():
    message, hint = rejection(StructField("key", BinaryType(), nullable=False))
    assert re.search(r"key .*NOT NULL", message)
    assert "NOT NULL" in hint
    entries = ArrayType(StructType([StructField("name", StringType()), StructField("value", BinaryType(), False)]))
    assert re.search(r"headers .*NULL", rejection(StructField("headers", entries))[0])


def test_empty_schema_and_duplicate_column_are_rejected():
    assert "no column" in rejection()[0]
    assert "offset twice" in rejection(StructField("offset", LongType()), StructField("offset", LongType()))[0]


def test_arrow_schema_matches_the_one_spark_expects():
    found = arrow_schema(StructType([StructField("headers", HEADERS), StructField("offset", LongType(), False)]))

    assert str(found.field("headers").type) == "list<element: struct<name: string, value: binary>>"
    assert not found.field("offset").nullable
