"""The comparison in docs/mirror.md finds each different cell, and ignores how a mirror spells an equal one."""

from decimal import Decimal
from types import SimpleNamespace

import pyarrow as pa
import pytest

from tests.pipeline.test_lake_mirror_page import differences

LONG, JSON, NEWDECIMAL, VAR_STRING = 3, 245, 246, 253  # MySQL's type codes


@pytest.mark.parametrize(
    ("type_code", "cell", "row", "expected"),
    [
        (VAR_STRING, "1.1", {"c": "1.10"}, ([("1.1",)], [("1.10",)])),
        (VAR_STRING, None, {"c": "null"}, ([(None,)], [("null",)])),
        (LONG, 3, {"other": 3}, ([(3,)], [(None,)])),
        (NEWDECIMAL, Decimal("1.1"), {"C": "1.10"}, ([], [])),
        (JSON, "[1, 2]", {"c": "[1,2]"}, ([], [])),
    ],
)
def test_recipe_compares_a_cell_by_its_type_in_the_database(type_code, cell, row, expected):
    cursor = SimpleNamespace(execute=lambda _: None, description=[("c", type_code)], fetchall=lambda: [(cell,)])

    assert differences(cursor, "orders", SimpleNamespace(rows=lambda: pa.Table.from_pylist([row]))) == expected
