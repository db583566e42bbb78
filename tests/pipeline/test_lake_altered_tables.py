"""After Spark's Delta library has altered a table, the next export is right, or names what stops it."""

import re

import pytest

from exactlog.errors import ExactlogError
from exactlog.pipeline import export_delta
from exactlog.testing import Broker
from tests.peers.delta_sql import running_delta_sql
from tests.peers.gate import skip_without_peer
from tests.support.spark_in_process import SparkInProcess
from tests.support.table_shapes import REAL_NAMES, growing_rows

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.timeout(1200)]

FIRST = [{"id": 1, "q": 1}, {"id": 2, "q": 2}]
NEXT = [{"id": 2, "q": 3}]
SELECT = "SELECT id, q FROM {}"
CHECK = "ALTER TABLE {} ADD CONSTRAINT positive CHECK (Q > 0 AND _topic RLIKE '^[a-z]')"
CREATE = "CREATE TABLE {} (id INT NOT NULL, q BIGINT, shop VARCHAR(3)) USING delta PARTITIONED BY (shop)"


def setting(name, value="true"):
    return f"ALTER TABLE {{}} SET TBLPROPERTIES ('delta.{name}' = '{value}')"


CASES = {
    "added": (
        [
            FIRST,
            "ALTER TABLE {} ADD COLUMN note STRING FIRST",
            "UPDATE {} SET note = 'x'",
            CHECK,
            NEXT,
            "SELECT id, q, note FROM {}",
        ],
        [[1, 1, "x"], [2, 3, None]],
    ),
    "checked": ([FIRST, CHECK, [{"id": 3, "q": 0.5}], [{"id": 2, "q": -1}]], "constraint-violated: .*positive"),
    "created": ([CREATE, FIRST, NEXT, SELECT], [[1, 1], [2, 3]]),
    "append-varchar": ([CREATE, FIRST, [{"id": 3, "shop": "long"}]], "constraint-violated: .*varchar"),
    "feed": (
        [FIRST, setting("enableChangeDataFeed"), NEXT, "SELECT id, q, _change_type FROM table_changes('{}', 3)"],
        [[2, 2, "update_preimage"], [2, 3, "update_postimage"]],
    ),
    "renamed": (
        [FIRST, setting("columnMapping.mode", "name"), "ALTER TABLE {} RENAME COLUMN q TO quantity", NEXT],
        "invalid-target: .*columnMapping",
    ),
    "append-vectors": (
        [FIRST, setting("enableDeletionVectors"), "DELETE FROM {} WHERE id = 1", NEXT, SELECT],
        [[2, 2], [2, 3]],
    ),
    "append-checkpoints": (
        [FIRST, setting("checkpointPolicy", "v2"), setting("checkpointInterval", 1), NEXT, NEXT, SELECT],
        [[1, 1], [2, 2], [2, 3], [2, 3]],
    ),
    "vectors": ([FIRST, setting("enableDeletionVectors"), NEXT], "invalid-target: .*deletionVectors"),
    "widened": ([FIRST, setting("enableTypeWidening"), NEXT], "invalid-target: .*typeWidening"),
    "clustered": (["CREATE TABLE {} (id INT) USING delta CLUSTER BY (id)", FIRST], "invalid-target: .*clustering"),
}
"""The steps of each case, and the rows or the error with which it ends. Only names with `append` have no upserts."""


@pytest.fixture(scope="module")
def sql(tmp_path_factory):
    with skip_without_peer(), running_delta_sql(tmp_path_factory.mktemp("delta-sql")) as run:
        yield run


@pytest.mark.parametrize("name", CASES)
def test_export_after_an_alteration_is_right_or_names_the_feature(spark, sql, tmp_path, name):
    (*steps, last), expected = CASES[name]

    def run(step):
        if isinstance(step, str):
            return sql(step.format(f"delta.`{tmp_path}`"))
        for row in step:
            broker.produce("items", row, key=str(row["id"]))
        source = {"bootstrap": broker.bootstrap_servers, "topics": ["items"]}
        return export_delta(spark, **source, target=tmp_path, flatten=True, upsert="append" not in name)

    with Broker() as broker:
        for step in steps:
            run(step)
        if isinstance(expected, list):
            assert sorted(run(last)) == expected
            return
        commits = set(tmp_path.glob("_delta_log/*.json"))
        with pytest.raises(ExactlogError) as raised:
            run(last)

    assert re.match(expected, f"{raised.value.code}: {raised.value}")
    assert set(tmp_path.glob("_delta_log/*.json")) == commits


def test_filter_equals_a_full_scan_after_the_table_has_grown(sql, tmp_path):
    """A new column adds the stored files again, which must keep the deletion vector in Spark's checkpoint."""

    def export(rows):
        for row in rows:
            broker.produce("items", row | dict.fromkeys(REAL_NAMES if row["id"] == 5 else (), "x"), partition=0)
        source = {"bootstrap": broker.bootstrap_servers, "topics": ["items"]}
        export_delta(SparkInProcess(), **source, target=tmp_path, flatten=True, partition_by=["shop"])

    table = f"delta.`{tmp_path}`"
    first, *later = growing_rows()
    with Broker() as broker:
        export(first)
        for statement in (
            setting("enableDeletionVectors"),
            setting("checkpointInterval", 4),
            "DELETE FROM {} WHERE id = 0",
        ):
            sql(statement.format(table))
        for rows in later:
            export(rows)

    expected = {
        "NOT _is_deleted": [1, 2, 3, 4, 5],
        "field_2 IS NULL": [1],
        "field_2 IS NOT NULL": [2, 3, 4, 5],
        "field_39 = 4": [4],
        "`Sepal.Length` = 'x' AND `price ($)` = 'x'": [5],
    }
    assert {text: sorted(n for (n,) in sql(f"SELECT id FROM {table} WHERE {text}")) for text in expected} == expected
