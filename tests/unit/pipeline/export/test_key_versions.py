"""An upsert rejects keys whose schema id has changed, because their bytes no longer match."""

import json

import pytest
from msgspec.structs import replace

from exactlog.core.schemas.framing import KEY_ID_HEADER, id_prefix
from exactlog.core.schemas.schemas_format import Schema
from exactlog.errors import SchemaDiffersError
from tests.support.export_targets import Record
from tests.support.generated_schemas import Schemas, avro, record
from tests.unit.pipeline.export.test_upsert import FLAT, NESTED, exporter, good, table_of

OLD, NEW = record("Key", id="int"), record("Key", id="long")
OLD_KEY, NEW_KEY = avro(OLD, {"id": 7}, 1), avro(NEW, {"id": 7}, 2)
WIDER = record("Key", id="int", region=("string", {"default": ""}))
OTHER = record("Customer", name="string")


def guid_frame(schema):
    return b"\1" + Schema(json.dumps(schema)).guid.bytes


def with_header(key, n, frame):
    return good(key, n)._replace(header=(KEY_ID_HEADER, frame))


def with_registry(columns, subject="t-key"):
    lookup = Schemas()
    ids = [lookup.add(schema) for schema in (OLD, NEW, WIDER, OTHER)]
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
    export = exporter(tmp_path, with_registry(NESTED, subject), accepted_losses=["schema-differs"] * accepts_loss)

    export.commit(good(OLD_KEY, 1), good(NEW_KEY, 2))

    assert table_of(tmp_path) == {(OLD_KEY, 1): 1, (NEW_KEY, 2): 1}
    assert ("schema ids 1 and 2" in caplog.text) == accepts_loss


@pytest.mark.parametrize("subject", ["t-key", "t-value"])
@pytest.mark.parametrize("frame", [guid_frame(WIDER), id_prefix(3)], ids=["guid", "id"])
def test_key_with_a_new_schema_in_its_header_is_rejected(tmp_path, frame, subject):
    columns, old = with_registry(FLAT, subject), avro(OLD, {"id": 7})
    export = exporter(tmp_path, columns)
    export.commit(with_header(old, 1, guid_frame(OLD)))

    for run in (export, exporter(tmp_path, columns)):
        with pytest.raises(SchemaDiffersError, match=r"\(in a header\) and .* \(in a header\)"):
            run.commit(with_header(avro(WIDER, {"id": 7, "region": ""}), 2, frame))

    assert table_of(tmp_path) == {(old, 1): 1}


@pytest.mark.parametrize("order", [1, -1])
def test_change_of_framing_is_rejected(tmp_path, order):
    first, second = [good(OLD_KEY, 1), with_header(avro(OLD, {"id": 7}), 1, id_prefix(1))][::order]
    exporter(tmp_path, with_registry(NESTED)).commit(first)

    with pytest.raises(SchemaDiffersError, match=r"schema ids 1 and 1 \(in a header\)"):
        exporter(tmp_path, with_registry(NESTED)).commit(second)

    assert table_of(tmp_path) == {(first.key, 1): 1}


def test_headers_may_name_one_schema_in_two_ways_and_another_record_type(tmp_path):
    key, other = avro(OLD, {"id": 7}), avro(OTHER, {"name": "a"})
    export = exporter(tmp_path, with_registry(FLAT, "t-value"))

    export.commit(with_header(key, 1, guid_frame(OLD)), with_header(None, 2, guid_frame(WIDER)))
    export.commit(with_header(key, 3, id_prefix(1)), with_header(other, 4, guid_frame(OTHER)))

    assert table_of(tmp_path) == {(None, 2): 1, (key, 3): 1, (other, 4): 1}
