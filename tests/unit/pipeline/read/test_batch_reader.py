"""The batch reader, without a JVM."""

import pytest
from pyspark.sql.types import IntegerType, LongType, StringType, StructType

from exactlog.pipeline import read_arrow
from exactlog.pipeline.read.batch_reader import BatchReader
from tests.support.generated_logs import write_log
from tests.support.naive_reader import whole_rows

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
    assert found == [{name: row[name] for name in SCHEMA.names} for row in whole_rows(tmp_path)]
    assert "pushDown" in capsys.readouterr().err


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", range(2, 12))
def test_read_of_a_generated_log_cuts_no_transaction(tmp_path, seed):
    write_log(tmp_path, seed=seed)

    found = read_arrow(path=tmp_path, columns=SCHEMA.names).read_all().to_pylist()

    assert found == [{name: row[name] for name in SCHEMA.names} for row in whole_rows(tmp_path)]
