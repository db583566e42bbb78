"""Filter pushdown narrows a read only on Spark versions that keep the filters with one scan."""

import pytest
from pyspark.sql.datasource import EqualTo, GreaterThanOrEqual
from pyspark.sql.types import IntegerType, LongType, StringType, StructType

from exactlog.pipeline.read import batch_reader
from exactlog.pipeline.read.batch_reader import BatchReader, open_batch_reader
from tests.support.generated_logs import write_log
from tests.support.naive_reader import naive_rows

SCHEMA = (
    StructType()
    .add("topic", StringType())
    .add("partition", IntegerType())
    .add("offset", LongType())
    .add("row_seq", LongType())
)


def test_push_down_on_spark_4_2_warns_and_takes_no_filter(monkeypatch, capsys):
    monkeypatch.setattr(batch_reader, "_KEEPS_FILTERS_WITH_SCAN", False)

    reader = open_batch_reader(SCHEMA, {"path": "data", "pushDown": "true"})

    assert type(reader) is BatchReader
    assert "pushDown" in capsys.readouterr().err


@pytest.mark.parametrize("column", ["offset", "delta_version"])
def test_push_down_on_later_versions_reads_only_matching_rows(monkeypatch, tmp_path, column):
    monkeypatch.setattr(batch_reader, "_KEEPS_FILTERS_WITH_SCAN", True)
    write_log(tmp_path, seed=1, removes=False)
    reader = open_batch_reader(SCHEMA, {"path": str(tmp_path), "pushDown": "true"})

    reader.pushFilters([EqualTo(("topic",), "payments"), GreaterThanOrEqual((column,), 12)])

    found = [row for task in reader.partitions() for batch in reader.read(task) for row in batch.to_pylist()]
    matching = [row for row in naive_rows(tmp_path) if row["topic"] == "payments" and row[column] >= 12]
    assert found == [{name: row[name] for name in SCHEMA.names} for row in matching]
    assert found
