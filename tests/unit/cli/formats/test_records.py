import json
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.cli.formats.records import encode_bytes, record_line, record_printer, record_row
from exactlog.core.model.ids import NO_TIMESTAMP, TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.record_format import Record, decode_records
from exactlog.core.text.decoding import InputError
from exactlog.inputs.records import RECORD_FIELDS, parse_record

ORDERS = TopicPartition("orders", 3)


def rows_of(records, *, delta_version=None, **batch):
    content = build_batch(records, **batch)
    header = decode_header(content)
    return [record_row(ORDERS, record, batch=header, delta_version=delta_version) for record in decode_records(content)]


def test_record_row_has_all_fields_in_order():
    [row] = rows_of([NewRecord(b"v", key=b"k", headers=[("h", b"x"), ("n", None)], timestamp_ms=5)], base_offset=9)

    assert tuple(row) == RECORD_FIELDS
    assert row == {
        "topic": "orders",
        "partition": 3,
        "offset": 9,
        "timestamp": 5,
        "timestamp_type": "CreateTime",
        "key": "k",
        "value": "v",
        "headers": [["h", "x"], ["n", None]],
        "transactional": False,
        "control": False,
        "producer_id": None,
        "producer_epoch": None,
        "sequence": None,
        "delta_version": None,
    }


def test_record_sequence_wraps_around_within_a_batch():
    rows = rows_of(
        [NewRecord(b"a", timestamp_ms=1), NewRecord(b"b", timestamp_ms=1)],
        producer_id=7,
        producer_epoch=2,
        base_sequence=2**31 - 1,
        is_transactional=True,
        base_offset=40,
        delta_version=11,
    )

    assert [row["sequence"] for row in rows] == [2**31 - 1, 0]
    assert {(row["producer_id"], row["producer_epoch"], row["transactional"]) for row in rows} == {(7, 2, True)}
    assert {row["delta_version"] for row in rows} == {11}


def test_log_append_time_is_reported():
    [row] = rows_of([NewRecord(b"v", timestamp_ms=1)], append_time_ms=77)

    assert (row["timestamp"], row["timestamp_type"]) == (77, "LogAppendTime")


def test_unknown_record_fields_are_null():
    row = record_row(ORDERS, Record(4, 1, None, b"v"), batch=None)

    unknown = {"timestamp_type", "transactional", "control", "producer_id", "producer_epoch", "sequence"}
    assert tuple(row) == RECORD_FIELDS
    assert {row[name] for name in unknown} == {None}


def test_missing_timestamp_is_null():
    [row] = rows_of([NewRecord(None)])

    assert (row["timestamp"], row["value"]) == (None, None)


def test_bytes_print_as_text_if_valid_utf_8_and_as_base64_otherwise():
    assert encode_bytes("é".encode()) == "é"
    assert encode_bytes(b"") == ""
    assert encode_bytes(b"\xff\x00") == {"base64": "/wA="}
    assert encode_bytes(None) is None


new_records = st.builds(
    NewRecord,
    value=st.none() | st.binary(),
    key=st.none() | st.binary(),
    headers=st.lists(st.tuples(st.text(), st.none() | st.binary()), max_size=3).map(tuple),
    timestamp_ms=st.just(NO_TIMESTAMP) | st.integers(0, 2**53),
)


@given(new_records)
def test_printed_record_parses_back_to_the_same_record(record):
    [row] = rows_of([record])

    again = parse_record(json.dumps(row), number=1)

    assert (again.record, again.partition) == (record, 3)


def test_input_record_fields_are_all_optional():
    assert parse_record("{}", number=1).record == NewRecord(None)


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ("no json", "JSON"),
        ("[]", "`object`"),
        ('{"vlaue": "x"}', "`vlaue`"),
        ('{"value": 1}', "$.value"),
        ('{"value": {"base64": "?"}}', "base64"),
        ('{"value": {"hex": "00"}}', "`hex`"),
        ('{"headers": {"a": "b"}}', "$.headers"),
        ('{"headers": [["a"]]}', "$.headers[0]"),
        ('{"partition": -1}', "$.partition"),
        ('{"timestamp": true}', "$.timestamp"),
        (r'{"value": "\ud800"}', "valid"),
        ("\ud800", "valid"),
        ('{"timestamp": 9999999999999999999}', "$.timestamp"),
    ],
)
def test_invalid_record_is_rejected_with_its_line_and_field(line, fault):
    with pytest.raises(InputError) as caught:
        parse_record(line, number=4)

    assert str(caught.value).startswith("line 4 ")
    assert fault in str(caught.value)


def test_table_line_aligns_with_its_heading_and_escapes_control_characters(capsys):
    [row] = rows_of([NewRecord(b"a\x1b[2J\nb", key=b"\xff", timestamp_ms=1_732_701_600_000)], base_offset=12)

    heading, line = printed(capsys, [row], "table").splitlines()

    assert line == "        3          12  2024-11-27T10:00:00.000Z  base64:/w==  a\\x1b[2J\\nb"
    assert (heading.index("KEY"), heading.index("VALUE")) == (line.index("base64:"), line.index("a\\x1b"))


def test_transaction_marker_is_labelled():
    [row] = rows_of([NewRecord(b"v", timestamp_ms=2**62)], is_control=True)

    assert record_line(row).endswith("v  (transaction marker)")


def printed(capsys, rows, output):
    with record_printer(output) as printer:
        for row in rows:
            printer.write(row)
    return capsys.readouterr().out


def test_records_print_as_json_lines_array_or_table(capsys):
    rows = rows_of([NewRecord(b"a", timestamp_ms=1), NewRecord(b"b", timestamp_ms=1)])

    assert [json.loads(line) for line in printed(capsys, rows, "jsonl").splitlines()] == rows
    assert json.loads(printed(capsys, rows, "json")) == rows
    assert [line[49:] for line in printed(capsys, rows, "table").splitlines()] == ["KEY  VALUE", "-    a", "-    b"]


def test_values_line_up_after_keys_of_any_width(capsys):
    keys = ["a", "日本", "Zoe\u0308", "a\tb", "carol", "k" * 100]
    rows = rows_of([NewRecord(b"v", key=key.encode(), timestamp_ms=1) for key in keys])

    lines = [line[49:] for line in printed(capsys, rows * 50, "table").splitlines()]

    assert lines[0] == "KEY    VALUE"
    assert lines[1:] == ["a      v", "日本   v", "Zoe\u0308    v", "a\\tb   v", "carol  v", "k" * 100 + "  v"] * 50


def test_live_table_prints_each_record_immediately(capsys):
    with record_printer("table", is_live=True) as printer:
        for row in rows_of([NewRecord(b"v", key=key, timestamp_ms=1) for key in (b"a", b"carol")]):
            printer.write(row)
            assert capsys.readouterr().out.endswith(f"{row['key']:<12}  v\n")


def test_table_prints_the_records_before_an_error(capsys):
    with suppress(KeyboardInterrupt), record_printer("table") as printer:
        printer.write(*rows_of([NewRecord(b"last", timestamp_ms=1)]))
        raise KeyboardInterrupt

    assert capsys.readouterr().out.endswith("last\n")


def test_empty_record_list_prints_an_empty_array(capsys):
    assert json.loads(printed(capsys, [], "json")) == []
    assert printed(capsys, [], "jsonl") == ""
