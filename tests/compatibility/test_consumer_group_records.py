"""`consumer_group_0.json` holds the keys and values, in hex, that version 0 of the records wrote during a rebalance."""

import json
from pathlib import Path

from exactlog.core.group.group_record import decode_record
from exactlog.core.model.error_code import ErrorCode
from tests.support.consumer_group_runtime import ConsumerRuntime

LOG = [
    (bytes.fromhex(key), value and bytes.fromhex(value))
    for key, value in json.loads(Path(__file__).with_name("consumer_group_0.json").read_text())
]


def test_stored_records_are_written_back_unchanged():
    records = [decode_record(key, value) for key, value in LOG]

    assert [(record.encode_key(), record.encode_value()) for record in records] == LOG


def test_stored_rebalance_continues():
    group = ConsumerRuntime()
    group.topics.put("cat", 1)
    group.topics.denied = frozenset({"cat"})
    group.log = list(LOG)
    group.crash()

    a, b = group.described().members
    assert (a.metadata.instance_id, a.metadata.hidden_topics, b.member_id) == ("i", ("cat",), "b")
    assert group.beat("a", 2, owned=group.of(0, 1)).member_epoch == 5
    assert group.beat("b", 3).assignment == group.of(2, 3)


def test_stored_group_with_a_classic_member_continues():
    stored = json.loads(Path(__file__).with_name("consumer_group_mixed.json").read_text())
    group = ConsumerRuntime()
    group.log = [(bytes.fromhex(key), bytes.fromhex(value)) for key, value in stored]
    group.crash()

    assert group.heartbeat("c-id1", 1) is ErrorCode.REBALANCE_IN_PROGRESS
    group.advance(10_000)
    assert group.beat("a", 2).assignment == group.of(0, 1, 2, 3)
