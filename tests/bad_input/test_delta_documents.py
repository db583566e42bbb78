"""Corrupt and half-written commit and checkpoint files are rejected with an error that names the file and cause."""

import json
import re
from collections.abc import Callable
from typing import Any

import pytest

from exactlog.core.deltalog.checkpoint_format import decode_checkpoint, encode_checkpoint
from exactlog.core.deltalog.commit_format import decode_commit, encode_commit
from exactlog.core.model.errors import DamageError
from tests.unit.core.deltalog.histories import METADATA, History, details_of, history_of, replayed, seal, spell

COMMIT_PATH = "topic=orders-part=0/_delta_log/00000000000000000001.json"
CHECKPOINT_PATH = "topic=orders-part=0/_delta_log/00000000000000000001.checkpoint.json"


def a_history() -> History:
    history = history_of(versions=0)
    history.commit(history.add(txn_id="payment-93", payload_crc="9090a0ae"), metadata=METADATA)
    return history


def a_commit() -> bytes:
    return a_history().documents[1]


def a_checkpoint() -> bytes:
    snapshot = replayed(a_history().commits).freeze()
    return encode_checkpoint(snapshot.to_checkpoint(segment_details=details_of(snapshot)))


def reject_commit(document: bytes) -> str:
    return _reject(decode_commit, document, COMMIT_PATH)


def reject_checkpoint(document: bytes) -> str:
    return _reject(decode_checkpoint, document, CHECKPOINT_PATH)


def _reject(decode: Callable[..., Any], document: bytes, path: str) -> str:
    with pytest.raises(DamageError) as damage:
        decode(document, path_hint=path)
    assert str(damage.value).startswith(f"{path}: ")
    return str(damage.value).removeprefix(f"{path}: ")


both = pytest.mark.parametrize(
    ("reject", "document"),
    [(reject_commit, a_commit()), (reject_checkpoint, a_checkpoint())],
    ids=["commit", "checkpoint"],
)


@both
@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "empty"),
        (b"\n", "valid JSON"),
        (b" \n\n", "valid JSON"),
        (b"\0" * 484, "valid JSON"),  # a crash can keep a file's size but lose its content
        (b"{", "valid JSON"),
        (b"{}\n", "crc"),
        (b"[]\n", "JSON object"),
        (b"null\n", "JSON object"),
        (b'"crc"\n', "JSON object"),
        (b"11\n", "JSON object"),
        (b"\xff\xfe{\0}\0", "valid JSON"),
        (b"[" * 1_000_000, "nested"),
        (b'{"crc":' * 100_000, "nested"),
        (b'{"crc":"00000000"}\n', "missing required field"),
    ],
)
def test_malformed_file_is_rejected_with_the_cause(reject, document, content, reason):
    assert reason in reject(content)


@both
def test_file_truncated_at_any_byte_is_rejected(reject, document):
    for size in range(len(document)):
        assert reject(document[:size])


@pytest.mark.sample(1)
@both
def test_any_flipped_bit_is_detected(reject, document):
    for position in range(len(document)):
        for bit in range(8):
            damaged = bytearray(document)
            damaged[position] ^= 1 << bit
            assert reject(bytes(damaged))


@both
def test_file_without_a_final_newline_is_reported_as_truncated(reject, document):
    assert "truncated" in reject(document[:-1])


@both
def test_trailing_bytes_are_rejected(reject, document):
    assert "valid JSON" in reject(document + b"{}")
    assert "valid JSON" in reject(document + document)
    assert "valid JSON" in reject(document + b"\0")


@both
def test_byte_order_mark_is_rejected(reject, document):
    assert "valid JSON" in reject(b"\xef\xbb\xbf" + document)


@both
def test_invalid_utf8_is_rejected(reject, document):
    assert "valid JSON" in reject(document.replace(b"payment-93", b"payment-\xff3"))


@both
@pytest.mark.parametrize("crc", ["00000000", "", "0", 0, None, True, [], "ABCDEF00", "0x12345678"])
def test_crc_mismatch_error_names_both_values(reject, document, crc):
    found = json.loads(document)
    right = found["crc"]

    message = reject(spell(found | {"crc": crc}))
    assert re.search(f"crc .*{re.escape(repr(crc))}.*'{right}'", message)


@both
def test_upper_case_crc_is_rejected(reject, document):
    found = json.loads(document)
    number = 0
    while found["crc"].upper() == found["crc"]:  # until the CRC contains a letter
        number += 1
        found = json.loads(seal(found, unknown={"note": number}))

    assert found["crc"] in reject(spell(found | {"crc": found["crc"].upper()}))


@both
def test_duplicate_key_is_rejected(reject, document):
    assert "duplicated" in reject(document.replace(b'{"version":1,', b'{"version":0,"version":1,', 1))
    assert "duplicated" in reject(document.replace(b'{"version":1,', b'{"version":1,"version":1,', 1))


@both
def test_non_canonical_value_is_rejected(reject, document):
    assert "canonical" in reject(document.replace(b'"payment-93"', b'"\\u0070ayment-93"', 1))
    assert "canonical" in reject(document.replace(b'"offset_start":0', b'"offset_start":-0', 1))


@both
def test_every_key_is_required(reject, document):
    found = json.loads(document)
    optional = {"metadata"} if reject is reject_commit else set()

    for key in found.keys() - {"crc"} - optional:
        rest = {name: value for name, value in found.items() if name != key}
        assert f"missing required field `{key}`" in reject(seal(rest))


def wrong_values(value: object) -> list[object]:
    """Return values of other types, and out-of-range values of the same type."""
    others = {"bool": True, "int": 1, "float": 1.5, "str": "x", "null": None, "list": [1], "dict": {"x": 1}}
    if isinstance(value, bool):
        return [others[name] for name in others if name != "bool"] + [0]
    if isinstance(value, int):
        return [others[name] for name in others if name != "int"] + [-(2**63) - 1, 2**63, 2**80, 1.0, "1"]
    if isinstance(value, str):
        return [others[name] for name in others if name != "str"]
    if isinstance(value, list):
        return [others[name] for name in others if name != "list"] + [[1], [None], [[]], {}]
    return [others[name] for name in others if name != "dict"] + [{}, []]


@both
def test_wrong_type_or_range_is_rejected_with_its_json_path(reject, document):
    found = json.loads(document)
    for key, value in found.items():
        if key == "crc":
            continue
        for wrong in wrong_values(value):
            message = reject(seal(found | {key: wrong}))
            assert f"$.{key}" in message, (key, wrong, message)


@pytest.mark.parametrize("key", list(json.loads(a_commit())["operations"][0]))
def test_every_operation_field_is_validated(key):
    found = json.loads(a_commit())
    operation = found["operations"][0]

    for wrong in wrong_values(operation[key]):
        message = reject_commit(seal(found | {"operations": [operation | {key: wrong}]}))
        assert f"$.operations[0].{key}" in message or f"`{key}`" in message, (wrong, message)


@pytest.mark.parametrize(
    ("path", "value"),
    [
        (("operations", 0, "type"), "update"),
        (("operations", 0, "size"), 0),
        (("operations", 0, "offset_start"), -1),
        (("operations", 0, "payload_crc"), "9090A0AE"),
        (("operations", 0, "payload_crc"), "9090a0ae\n"),
        (("metadata", "topic_id"), "not a uuid"),
        (("metadata", "config"), {"retention.ms": 1}),
        (("metadata", "format_version"), 0),
        (("metadata", "partition"), -1),
        (("prev_crc",), "123"),
        (("data_crc",), "0000000g"),
        (("leader_epoch",), -1),
        (("leader_epoch",), 2**31),
    ],
)
def test_invalid_field_value_is_rejected(path, value):
    found = json.loads(a_commit())
    place: Any = found
    for step in path[:-1]:
        place = place[step]
    place[path[-1]] = value

    assert f"- at `$.{path[0]}" in reject_commit(seal(found))


@pytest.mark.parametrize(
    "timestamp", ["", "2025-11-07", "2025-11-07T18:15:02Z", "2025-02-30T00:00:00.000Z", "2025-11-07T18:15:02.883+00:00"]
)
def test_invalid_timestamp_is_rejected(timestamp):
    found = json.loads(a_commit())

    assert "is not a timestamp" in reject_commit(seal(found | {"timestamp": timestamp}))
    assert "is not a timestamp" in reject_commit(seal(found | {"metadata": found["metadata"] | {"created": timestamp}}))


def test_commit_whose_version_differs_from_its_file_name_is_rejected():
    with pytest.raises(DamageError, match=r"00000000000000000002\.json: .*version 1\b.* 2$"):
        decode_commit(a_commit(), path_hint="_delta_log/00000000000000000002.json")


def test_commit_and_checkpoint_cannot_be_decoded_as_each_other():
    assert "missing required field" in reject_commit(a_checkpoint())
    assert "missing required field" in reject_checkpoint(a_commit())


def test_commit_without_operations_or_changes_fails_replay():
    history = a_history()
    empty = decode_commit(encode_commit(history.build()).document, path_hint="_delta_log/00000000000000000002.json")

    with pytest.raises(DamageError, match=r"delta version 2 .* no operations"):
        replayed([*history.commits, empty])
