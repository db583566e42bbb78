"""The batch reader, without a JVM."""

import pytest

from exactlog.pipeline import read_arrow
from tests.support.generated_logs import write_log
from tests.support.naive_reader import whole_rows

COLUMNS = ["topic", "partition", "offset", "row_seq"]


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", range(2, 12))
def test_read_of_a_generated_log_cuts_no_transaction(tmp_path, seed):
    write_log(tmp_path, seed=seed)

    found = read_arrow(path=tmp_path, columns=COLUMNS, wait_for_transactions=False).read_all().to_pylist()

    assert found == [{name: row[name] for name in COLUMNS} for row in whole_rows(tmp_path)]
