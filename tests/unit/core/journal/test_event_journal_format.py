"""The record format of actions: kafka-journal's rules and exactlog's added fields."""

import re
from contextlib import suppress
from pathlib import Path
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.journal.actions import ActionRecord, Append, Delete, Mark, PayloadType, Purge
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.event_journal_format import (
    ACTION_HEADER,
    decode_action,
    decode_action_header,
    decode_row_metadata,
    encode_action,
    encode_action_header,
    encode_row_metadata,
)
from exactlog.core.journal.event_rows import payload_of, rows_of
from exactlog.core.journal.events import RecordMetadata
from exactlog.core.journal.expectation import ANY, EXISTS, NO_STREAM, Expectation
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import JournalKey, LogPosition, SeqRange
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import NO_TIMESTAMP, TopicPartition
from exactlog.core.record.record_format import Record
from tests.support.event_journals import append

PAGE = Path(__file__).parents[4] / "docs" / "formats" / "event_journal_format.md"
KEY = JournalKey("orders", "order-7")
ORDERS = TopicPartition("orders", 3)
LIFE = UUID("00000000-0000-0000-0000-0000000000ff")
APPEND = Append(range=SeqRange(1, 3), payload_type=PayloadType.JSON, payload=b"{}")

HEADERS = [
    (APPEND, '{"append":{"range":{"from":1,"to":3},"payloadType":"json","metadata":{}}}'),
    (
        Append(
            range=SeqRange(4, 4),
            payload_type=PayloadType.BINARY,
            payload=b"{}",
            origin="host",
            version="1.2",
            header_data='{"by":"a"}',
            event_ids=("e1",),
            expect=Expectation(seq_nr=3),
        ),
        (
            '{"append":{"range":{"from":4,"to":4},"origin":"host","version":"1.2","payloadType":"binary",'
            '"metadata":{"data":{"by":"a"}},"eventIds":["e1"],"expect":{"seqNr":3}}}'
        ),
    ),
    (Mark(id="m"), '{"mark":{"id":"m"}}'),
    (Mark(id="m", origin="host", version="1.2"), '{"mark":{"id":"m","origin":"host","version":"1.2"}}'),
    (Delete(to=3), '{"delete":{"to":3}}'),
    (Delete(to=3, expect=EXISTS), '{"delete":{"to":3,"expect":{"exists":true}}}'),
    (Purge(), '{"purge":{}}'),
    (
        Purge(origin="host", expect=Expectation(exists=True, seq_nr=9, record_id=LIFE)),
        f'{{"purge":{{"origin":"host","expect":{{"exists":true,"seqNr":9,"recordId":"{LIFE}"}}}}}}',
    ),
    (Purge(expect=NO_STREAM), '{"purge":{"expect":{"exists":false}}}'),
]


def a_record(header, *, key=b"order-7", value=b"{}", timestamp_ms=7, more=(), before=()):
    headers = (*before, *(() if header is None else ((ACTION_HEADER, header),)), *more)
    return Record(12, timestamp_ms, key, value, tuple(headers))


# --- the header -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("action", "header"), HEADERS)
def test_action_header_has_expected_json(action, header):
    assert encode_action_header(action).decode() == header
    assert decode_action_header(header.encode(), payload=b"{}") == action


def test_missing_or_null_metadata_is_absent():
    older = b'{"append":{"range":{"from":1,"to":3},"payloadType":"json"}}'
    nulls = b'{"append":{"range":{"from":1,"to":3},"payloadType":"json","metadata":{"data":null},"origin":null}}'

    assert decode_action_header(older, payload=b"{}") == APPEND
    assert decode_action_header(nulls, payload=b"{}") == APPEND


def test_unknown_header_fields_are_ignored():
    assert decode_action_header(b'{"mark":{"id":"m","new":[1]},"more":{}}', payload=None) == Mark(id="m")


def test_first_known_action_in_header_is_used():
    names = {
        "append": '{"range":{"from":1,"to":3},"payloadType":"json"}',
        "mark": '{"id":"m"}',
        "delete": '{"to":1}',
        "purge": "{}",
    }
    kinds = [Append, Mark, Delete, Purge]
    for number, kind in enumerate(kinds):
        fields = [f'"{name}":{body}' for name, body in reversed(list(names.items())[number:])]

        assert isinstance(decode_action_header(f"{{{','.join(fields)}}}".encode(), payload=b"{}"), kind)


@pytest.mark.parametrize("header", [b"{}", b'{"tick":{"id":"m"}}', b'{"append":null}'])
def test_unknown_action_is_ignored(header):
    assert decode_action_header(header, payload=b"{}") is None


@pytest.mark.parametrize(
    "header",
    [
        b"",
        b"append",
        b"[]",
        b"null",
        b"\xff",
        b'{"append":{}}',
        b'{"append":{"range":{"from":3,"to":1},"payloadType":"json"}}',
        b'{"append":{"range":{"from":0,"to":1},"payloadType":"json"}}',
        b'{"append":{"range":{"from":1,"to":9223372036854775808},"payloadType":"json"}}',
        b'{"append":{"range":{"from":1,"to":1},"payloadType":"xml"}}',
        b'{"append":{"range":{"from":1,"to":1},"payloadType":"json","expect":{"moon":"full"}}}',
        b'{"mark":{}}',
        b'{"delete":{"to":0}}',
        b'{"delete":{"to":"1"}}',
        b'{"delete":3}',
        b'{"purge":{"expect":{"recordId":"x"}}}',
    ],
)
def test_malformed_header_is_error(header):
    with pytest.raises(DecodeError):
        decode_action_header(header, payload=b"{}")


# --- records ----------------------------------------------------------------------------------------------------------


def test_record_key_is_the_id_and_action_header_is_first():
    action = Append(
        range=SeqRange(1, 1), payload_type=PayloadType.JSON, payload=b"events", headers={"trace": "é", "b": ""}
    )

    written = encode_action(KEY, action, timestamp_ms=7)

    assert (written.key, written.value, written.timestamp_ms) == (b"order-7", b"events", 7)
    assert [name for name, _ in written.headers] == [ACTION_HEADER, "trace", "b"]
    read = decode_action(ORDERS, Record(12, 7, written.key, written.value, written.headers))
    assert read == ActionRecord(KEY, LogPosition(3, 12), 7, action)


@pytest.mark.parametrize("action", [Mark(id="m"), Delete(to=3), Purge()])
def test_only_append_has_a_value(action):
    written = encode_action(KEY, action, timestamp_ms=7)

    assert (written.value, len(written.headers)) == (None, 1)


@pytest.mark.parametrize(
    "record",
    [
        a_record(HEADERS[0][1].encode(), key=None),
        a_record(HEADERS[0][1].encode(), timestamp_ms=NO_TIMESTAMP),
        a_record(None, more=(("other", b"{}"),)),
        a_record(b'{"tick":{}}'),
        a_record(HEADERS[0][1].encode(), value=None),
    ],
    ids=["no key", "no timestamp", "no action header", "unknown action", "append without a value"],
)
def test_record_without_action_is_ignored(record):
    assert decode_action(ORDERS, record) is None


def test_decode_error_names_partition_and_offset():
    with pytest.raises(DecodeError, match=r"orders-3 offset 12: .*journal\.action") as told:
        decode_action(ORDERS, a_record(b"{"))
    assert told.value.hint

    with pytest.raises(DecodeError, match="orders-3 offset 12"):
        decode_action(ORDERS, a_record(HEADERS[2][1].encode(), key=b"\xff"))


def test_invalid_utf8_in_headers_is_replaced():
    record = a_record(HEADERS[0][1].encode(), before=(("first", b"1"),), more=(("blob", b"\xff"), ("null", None)))

    assert decode_action(ORDERS, record).action.headers == {"first": "1", "blob": "�", "null": ""}


def test_invalid_json_metadata_is_rejected():
    action = Append(range=SeqRange(1, 1), payload_type=PayloadType.JSON, payload=b"", header_data="{")

    with pytest.raises(JournalInputError):
        encode_action(KEY, action, timestamp_ms=7)


# --- rows -------------------------------------------------------------------------------------------------------------


def test_rows_carry_the_attributes_of_their_append():
    record = append(12, 4, 5, event_ids=("e4", "e5"), origin="host", expire_after=ExpireAfter.of_ms(1))

    rows = rows_of(record)

    assert [(row.seq_nr, row.event_id, row.event.payload.content) for row in rows] == [
        (4, "e4", "4@12"),
        (5, "e5", "5@12"),
    ]
    assert {(row.place, row.origin, row.metadata.expire_after) for row in rows} == {
        (LogPosition(0, 12), "host", ExpireAfter.of_ms(1))
    }


@pytest.mark.parametrize(
    ("record", "what"),
    [
        (append(12, None, numbers=(1, 2)), None),
        (append(12, None, numbers=(1, 3, 7)), None),
        (append(12, None, numbers=(3, 2, 4)), "increase"),
        (append(12, None, numbers=(1, 1, 2)), "increase"),
        (append(12, 1, 2, event_ids=("a",)), "2 events.* 1 ids"),
    ],
)
def test_seq_nrs_must_increase(record, what):
    if what is None:
        assert len(payload_of(record).events) == len(rows_of(record))
    else:
        with pytest.raises(DecodeError, match=f"orders-0 offset 12, journal order-7: .*{what}"):
            rows_of(record)


def test_events_that_contradict_header_are_rejected():
    honest = append(12, 1, 3)
    lying = Append(range=SeqRange(1, 4), payload_type=honest.action.payload_type, payload=honest.action.payload)

    with pytest.raises(DecodeError, match=r"1 to 4.* 1 to 3"):
        rows_of(ActionRecord(KEY, LogPosition(0, 12), 7, lying))


# --- the metadata column ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("metadata", "column"),
    [
        (RecordMetadata(), '{"header":{},"payload":{}}'),
        (RecordMetadata('{"a":1}'), '{"header":{"data":{"a":1}},"payload":{}}'),
        (
            RecordMetadata("1", "[2]", ExpireAfter.of_ms(60_000)),
            '{"header":{"data":1},"payload":{"expireAfter":"1 minute","data":[2]}}',
        ),
    ],
)
def test_metadata_column_holds_header_and_payload_metadata(metadata, column):
    assert encode_row_metadata(metadata) == column
    assert decode_row_metadata(column) == metadata


def test_old_metadata_column_holds_only_header_metadata():
    assert decode_row_metadata('{"data":{"a":1}}') == RecordMetadata('{"a":1}')
    assert decode_row_metadata("{}") == decode_row_metadata("") == decode_row_metadata(None) == RecordMetadata()


def test_malformed_metadata_column_is_error():
    for column in ("{", '{"payload":{"expireAfter":"soon"}}', '{"header":3}'):
        with pytest.raises(DecodeError):
            decode_row_metadata(column)


# --- arbitrary actions and documented examples ------------------------------------------------------------------------

texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=6)
expectations = st.builds(
    Expectation,
    exists=st.none() | st.booleans(),
    seq_nr=st.none() | st.integers(1, 2**63 - 1),
    record_id=st.none() | st.uuids(),
)
who = {"origin": st.none() | texts, "version": st.none() | texts}
any_action = st.one_of(
    st.builds(
        Append,
        range=st.lists(st.integers(1, 2**63 - 1), min_size=2, max_size=2).map(sorted).map(lambda pair: SeqRange(*pair)),
        payload_type=st.sampled_from(PayloadType),
        payload=st.binary(max_size=8),
        header_data=st.none() | st.sampled_from(['{"a":[1.50,null]}', "0", '""']),
        headers=st.dictionaries(texts.filter(lambda name: name != ACTION_HEADER), texts, max_size=2),
        event_ids=st.lists(texts, max_size=2).map(tuple),
        expect=expectations,
        **who,
    ),
    st.builds(Mark, id=texts, **who),
    st.builds(Delete, to=st.integers(1, 2**63 - 1), expect=expectations, **who),
    st.builds(Purge, expect=expectations, **who),
)


@given(any_action, texts)
def test_action_round_trips(action, key_id):
    key = JournalKey("orders", key_id)
    written = encode_action(key, action, timestamp_ms=7)

    read = decode_action(ORDERS, Record(12, 7, written.key, written.value, tuple(written.headers)))

    assert read == ActionRecord(key, LogPosition(3, 12), 7, action)
    assert (b'"expect"' in dict(written.headers)[ACTION_HEADER]) >= (getattr(action, "expect", ANY) != ANY)


@given(st.binary(max_size=40))
def test_arbitrary_header_decodes_or_raises_decode_error(header):
    with suppress(DecodeError):
        decode_action_header(header, payload=b"{}")


def test_documented_examples_round_trip():
    examples = re.findall(r"^journal\.action  (\{.*\})$", PAGE.read_text(), re.MULTILINE)

    assert len(examples) == 5
    for example in examples:
        assert encode_action_header(decode_action_header(example.encode(), payload=b"{}")).decode() == example
