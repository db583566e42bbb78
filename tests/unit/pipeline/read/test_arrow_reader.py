"""`read_arrow`, and the module by which Spark finds the data source."""

import subprocess
import sys
from decimal import Decimal

import duckdb
import pytest

from exactlog.log import open_partition
from exactlog.pipeline import NotFoundError, read_arrow
from exactlog.pipeline.typed.value_schema import ValueSchemaError

SCHEMA = "total DECIMAL(5,2), topic STRING"
WITHOUT_SPARK = """
import sys

class Missing:
    def find_spec(self, name, *_):
        if name in {"pyspark", "py4j", "pandas", "deltalake", "obstore"}:
            raise ModuleNotFoundError(name)

sys.meta_path.insert(0, Missing())
import pyspark_exactlog
from exactlog.pipeline import read_arrow
print(read_arrow(path=sys.argv[1], schema="total INT", flatten=True).read_all()["total"].to_pylist())
inferred = read_arrow(path=sys.argv[1], schema="infer").schema.field("value").type
print([field.name for field in inferred], hasattr(pyspark_exactlog, "DefaultSource"))
"""


@pytest.fixture
def path(tmp_path):
    with open_partition(tmp_path / "topic=orders-part=0") as table:
        table.append([b'{"total": 1.5, "topic": "tea"}', b'{"total": 2}'])
        table.append([b"oops"])
    return tmp_path / "topic=orders-part=0"


@pytest.mark.parametrize("schema", ["note STRING", "note INT", "note MAP<STRING,STRING>", "infer"])
@pytest.mark.parametrize("depth", [600, 950, 2_000])
def test_deeply_nested_value_is_a_corrupt_row(tmp_path, schema, depth):
    deep = b'{"note":' * depth + b"1" + b"}" * depth
    with open_partition(tmp_path / "topic=orders-part=0") as table:
        table.append([b'{"id": 1}', deep])

    rows = read_arrow(path=tmp_path / "topic=orders-part=0", schema=schema, flatten=True).read_all()

    assert rows["_corrupt_record"].to_pylist() == [None, deep]


def test_flat_rows_can_be_queried_by_duckdb(path):
    rows = duckdb.from_arrow(read_arrow(path=path, schema=SCHEMA, flatten=True))

    assert rows.select("total, topic, _topic, _corrupt_record").fetchall() == [
        (Decimal("1.50"), "tea", "orders", None),
        (2, None, "orders", None),
        (None, None, "orders", b"oops"),
    ]


def test_fields_are_in_the_struct_value_without_flatten(path):
    first = read_arrow(path=path, schema=SCHEMA).read_all().to_pylist()[0]

    assert (first["value"], first["topic"]) == ({"total": Decimal("1.50"), "topic": "tea"}, "orders")


def test_stream_ends_where_the_log_ended_at_the_call_or_at_the_version(path):
    rows = read_arrow(path=path)
    with open_partition(path) as table:
        table.append([b"later"])
    versions = rows.read_all()["delta_version"].to_pylist()

    assert len(versions) == 3
    assert read_arrow(path=path, version_as_of=versions[0]).read_all()["offset"].to_pylist() == [0, 1]


@pytest.mark.parametrize("ddl", ["a", "a NUMBER", "a DECIMAL(39)", "a ARRAY<INT", "a MAP<INT>", "a MAP<INT,INT>"])
def test_invalid_schema_is_rejected_by_the_call(path, ddl):
    with pytest.raises(ValueSchemaError):
        read_arrow(path=path, schema=ddl)


def test_missing_directory_is_rejected_by_the_call(tmp_path):
    with pytest.raises(NotFoundError):
        read_arrow(path=tmp_path / "missing")


@pytest.mark.slow
def test_read_and_lookup_module_work_without_pyspark(path):
    done = subprocess.run([sys.executable, "-c", WITHOUT_SPARK, path], capture_output=True, text=True, check=False)

    assert done.stdout == "[None, 2, None]\n['total', 'topic'] False\n", done.stderr
    assert "2 value(s)" in done.stderr
