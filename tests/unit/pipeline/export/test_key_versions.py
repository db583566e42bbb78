"""An upsert rejects keys whose schema id has changed, because their bytes no longer match."""

import pytest
from msgspec.structs import replace

from exactlog.errors import SchemaDiffersError
from tests.support.export_targets import Record
from tests.support.generated_schemas import Schemas, avro, record
from tests.unit.pipeline.export.test_upsert import FLAT, NESTED, exporter, good, table_of

OLD, NEW = record("Key", id="int"), record("Key", id="long")
OLD_KEY, NEW_KEY = avro(OLD, {"id": 7}, 1), avro(NEW, {"id": 7}, 2)


def with_registry(columns, subject="t-key"):
    lookup = Schemas()
    ids = [lookup.add(OLD), lookup.add(NEW)]
    lookup.ids_of = lambda name: ids if name == subject else []
    return replace(columns, open_lookup=lambda: lookup)


def test_key_with_a_new_schema_id_is_rejected_in_the_same_run_and_in_a_later_one(tmp_path):
    columns, unknown = with_registry(FLAT), avro(OLD, {"id": 7}, 99)
    export = exporter(tmp_path, columns)
    with pytest.raises(SchemaDiffersError, match="topic t have the schema ids 1 and 2"):
        export.commit(good(OLD_KEY, 1), good(NEW_KEY, 2))
    export.commit(good(OLD_KEY, 1), good(unknown, 2), good(None, 3), good(b"\0\2", 4))

    for run in (export, exporter(tmp_path, columns)):
        with pytest.raises(SchemaDiffersError, match="schema ids 1 and 2"):
            run.commit(Record(NEW_KEY, None))

    assert export.offset() == 4
    assert table_of(tmp_path) == {(OLD_KEY, 1): 1, (unknown, 2): 1, (None, 3): 1, (b"\0\2", 4): 1}


@pytest.mark.parametrize(("subject", "accepts_loss"), [("t-key", True), ("t-value", False)])
def test_two_ids_pass_with_an_accepted_loss_or_without_a_key_subject(tmp_path, caplog, subject, accepts_loss):
    export = exporter(tmp_path, with_registry(NESTED, subject), accepts_loss=accepts_loss)

    export.commit(good(OLD_KEY, 1), good(NEW_KEY, 2))

    assert table_of(tmp_path) == {(OLD_KEY, 1): 1, (NEW_KEY, 2): 1}
    assert ("schema ids 1 and 2" in caplog.text) == accepts_loss
