"""The batch reader, without a JVM."""

from pyspark.sql.types import IntegerType, LongType, StringType, StructType

from exactlog.pipeline.read.batch_reader import BatchReader
from tests.support.generated_logs import write_log
from tests.support.naive_reader import naive_rows

SCHEMA = (
    StructType()
    .add("topic", StringType())
    .add("partition", IntegerType())
    .add("offset", LongType())
    .add("row_seq", LongType())
)


def test_push_down_is_accepted_with_a_warning_and_reads_every_row(tmp_path, capsys):
    write_log(tmp_path, seed=1, removes=False)

    reader = BatchReader(SCHEMA, {"path": str(tmp_path), "pushDown": "true"})

    found = [row for task in reader.partitions() for batch in reader.read(task) for row in batch.to_pylist()]
    assert found == [{name: row[name] for name in SCHEMA.names} for row in naive_rows(tmp_path)]
    assert "pushDown" in capsys.readouterr().err
