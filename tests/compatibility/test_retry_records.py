"""The records of a processor's retry topics keep their meaning."""

import json
from pathlib import Path

from exactlog.core.group.pass_format import FIRST_FORMAT_PASS
from exactlog.core.group.retry_format import RetrySource, encode_retry_headers
from exactlog.eos import Processor
from exactlog.eos.processing.positions.starts import StartResolver

STORED = json.loads(Path(__file__).with_name("retry_records_1.json").read_text())


def test_stored_retries_are_handled_as_their_originals(exactlog_own_broker, monkeypatch):
    broker = exactlog_own_broker
    topics, seen = ["charges", "charges.eu"], []
    for topic in topics:
        broker.create_topic(topic)

    def note(each, _transaction):
        seen.append((each.topic(), each.partition(), each.offset(), each.timestamp(), each.value(), each.headers()))

    pay = Processor(broker.bootstrap_servers, group="pay", topics=topics, handle=note)
    with monkeypatch.context() as earlier_release:  # a group without that release's offsets would skip the retries
        earlier_release.setattr(StartResolver, "_pass_of", lambda *_: FIRST_FORMAT_PASS)
        pay.run(follow=False)
    for key, value, headers in STORED:
        broker.produce("pay.exactlog-retry-1", value, key=key, headers=dict(headers))

    pay.run(follow=False)

    assert seen == [
        ("charges", 0, 42, (1, 1772442900000), b"tea", [("trace", b"7")]),
        ("charges.eu", 3, 0, (0, -1), None, None),
    ]


def test_new_retry_has_the_stored_headers():
    source = RetrySource("charges", 0, 42, 1, 1772442900000)

    headers = encode_retry_headers([("trace", b"7")], source, "TimeoutError: no response")

    assert [[name, value.decode()] for name, value in headers] == STORED[0][2]
