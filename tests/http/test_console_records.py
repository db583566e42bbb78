"""The console's forms write where a key is, and its pages show a record as what it is. No browser is needed."""

import html
import json
import re
import zlib
from urllib.parse import quote, urlencode

import pytest

from exactlog.client.wire.partitioner import partition_of_key
from exactlog.http.console.change_events import summary
from exactlog.testing import Broker
from tests.http.support import BROWSER
from tests.registry.support import PARCELS, Api

HASHES = {"java": lambda key: partition_of_key(key, partition_count=6), "librdkafka": lambda key: zlib.crc32(key) % 6}
PARCEL = {"grams": 1, "state": "LOST", "note": "a"}


@pytest.fixture(scope="module")
def broker():
    with Broker(registry=True) as running:
        yield running


@pytest.fixture
def wide(broker, topic):
    broker.create_topic(f"{topic}-wide", 6)
    return f"{topic}-wide"


def submit(http, path, **fields):
    return http.post(f"/topics/{path}", urlencode(fields).encode(), BROWSER)


def text_of(reply):
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", reply.body.decode())).split())


def test_tombstone_goes_to_the_partition_that_has_its_key(broker, http, wide):
    for number in range(6):
        broker.produce(wide, "value", key=f"key-{number}", partition=number)
        assert submit(http, wide, key=f"key-{number}", tombstone="true").status == 303
    assert {each.key: each.partition for each in broker.records(wide) if each.value is None} == {
        b"key-%d" % number: number for number in range(6)
    }


@pytest.mark.parametrize("producer", HASHES)
def test_new_key_is_hashed_like_the_topics_other_keys(broker, http, wide, producer):
    for key in (b"a", b"b", b"c"):
        broker.produce(wide, "value", key=key, partition=HASHES[producer](key))
    for key in "xyz":
        submit(http, wide, key=key, value="new")
    assert [each.partition == HASHES[producer](each.key) for each in broker.records(wide)] == [True] * 6


@pytest.mark.parametrize("key", ["in-two", "beyond-the-search"])
def test_form_asks_for_the_partition_if_the_log_does_not_tell_it(broker, http, wide, monkeypatch, key):
    if key == "beyond-the-search":
        monkeypatch.setattr("exactlog.http.limits.SEARCH_S_MAX", 0)
    for partition in (1, 4):
        broker.produce(wide, "value", key="in-two", partition=partition)
    reply = submit(http, wide, key=key, value="typed text")
    assert (reply.status, len(broker.records(wide))) == (400, 2)
    assert "typed text" in text_of(reply)
    assert submit(http, wide, key=key, value="typed text", partition=4).status == 303


def test_tombstone_for_an_unknown_key_needs_a_partition(broker, http, wide):
    assert submit(http, wide, key="mistyped", tombstone="true").status == 400
    assert broker.records(wide) == []


def test_value_that_replaces_a_tombstone_gets_the_topics_schema(broker, http, topic):
    Api(http.url).register(f"{topic}-value", PARCELS["AVRO"])
    broker.produce(topic, None, key="a")
    submit(http, f"{topic}/resend?partition=0&offset=0", key="a", value=json.dumps(PARCEL))
    assert http.get(f"topics/{topic}/records").json["records"][0]["decoded_value"]["json"] == PARCEL


def test_resend_and_tombstone_keep_the_bytes_that_a_form_cannot_hold(broker, http, wide):
    headers = (("null", None), ("binary", b"\xff"))
    broker.produce(wide, b"one\r\ntwo\nthree", key=b"\0\xfe", headers=headers, partition=3)
    at = "partition=3&offset=0"
    assert http.get(f"/topics/{wide}/resend?{at}").body.count(b" disabled ") == 2
    submit(http, f"{wide}/resend?{at}", value="one\r\ntwo\r\nthree")
    submit(http, f"{wide}/resend?{at}", value="edited")
    submit(http, f"{wide}/tombstone?{at}")
    assert [(each.partition, each.key, each.value, each.headers) for each in broker.records(wide)[1:]] == [
        (3, b"\0\xfe", b"one\r\ntwo\nthree", headers),
        (3, b"\0\xfe", b"edited", headers),
        (3, b"\0\xfe", None, ()),
    ]


def test_resend_with_another_key_goes_where_that_key_is(broker, http, wide):
    broker.produce(wide, "value", key="a", partition=0)
    broker.produce(wide, "other", key="b", partition=5)
    submit(http, f"{wide}/resend?partition=0&offset=0", key="b", value="value", headers="by=me")
    assert [(each.partition, each.key) for each in broker.records(wide) if each.headers] == [(5, b"b")]


@pytest.mark.parametrize(("kind", "label"), [("AVRO", "Avro"), ("PROTOBUF", "Protobuf"), ("JSON", "JSON Schema")])
def test_typed_value_is_labelled_and_resent_in_its_format(http, topic, kind, label):
    Api(http.url).register(f"{topic}-value", PARCELS[kind], schemaType=kind)
    http.append(topic, {"typed": PARCEL})
    path = f"{topic}/resend?partition=0&offset=0"
    assert submit(http, path, value=json.dumps(PARCEL | {"grams": "heavy"})).status == 400
    assert submit(http, path, value=json.dumps(PARCEL | {"grams": 2})).status == 303
    assert re.search(f'Value {label}, .*"grams": 2', text_of(http.get(f"/topics/{topic}/record?partition=0&offset=1")))


@pytest.mark.parametrize("text", ["Müller", '"name": "Müller', "\N{PACKAGE}"])
def test_search_finds_escaped_json(http, topic, text):
    row = {"name": "Müller \N{PACKAGE}"}
    values = [json.dumps(row), json.dumps(row, ensure_ascii=False), r'{"name":"M\u00FCller \uD83D\uDCE6"}']
    for value in (*values, json.dumps({"name": "Möller"})):
        http.append(topic, value)
    found = http.get(f"topics/{topic}/records?order=oldest&contains={quote(text)}").json["records"]
    assert [each["value"] for each in found] == values


def test_change_events_line_shows_its_operation_and_row(broker, http, topic):
    schema = {"type": "struct", "fields": [{"field": "padding"}] * 50}
    event = {"before": {"id": 1}, "after": {"id": 2}, "source": {"connector": "postgresql"}, "op": "u"}
    for value in ({"schema": schema, "payload": event}, event | {"op": "d", "after": None}):
        broker.produce(topic, json.dumps(value), key=json.dumps({"schema": schema, "payload": {"id": 7}}))
    assert re.search('{"id": 7} delete {"id": 1} .* {"id": 7} update {"id": 2}', text_of(http.get(f"/topics/{topic}")))
    for key, count in (('{"id": 7}', 2), ('{"id": 8}', 0)):
        assert len(http.get(f"topics/{topic}/records?key={quote(key)}").json["records"]) == count


@pytest.mark.parametrize(
    "content", [b'{"op":"c","after":1}', b'{"schema":"v1","payload":2}', b'{"\xff":1}', b"[", None]
)
def test_other_content_is_not_summarized(content):
    assert summary(content) == content
