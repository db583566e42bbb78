"""Conditional appends: an expected delta version and a txn_id in tagged fields of Produce (`exactlog.append`)."""

import re
import zlib

import pytest

from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY, print_commit_name
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.produce import ProduceConditions
from exactlog.testing import Broker
from tests.support.faulty_broker import FaultyBroker
from tests.support.raw_client import (
    BY_ID,
    BY_NAME,
    RawClient,
    batch_of,
    encode_request,
    frame,
    offsets_and_values,
    produce_request,
    sequenced,
)
from tests.support.watching import RequestCount

pytestmark = pytest.mark.both_engines

CREATION = 0
"""The delta version of a new, empty partition."""


def conditions_of(*values, expected_version=-1, txn_id=None):
    """Build the conditions for appending `values`. The client chooses the checksum, and the broker only compares it."""
    return ProduceConditions(
        expected_version=expected_version, txn_id=txn_id, payload_crc=zlib.crc32(repr(values).encode())
    )


def append(client, topic, *values, **conditions):
    """Append conditionally. Return the error code, the offset and the delta version."""
    return told(client.produce(topic, batch_of(*values), conditions=conditions_of(*values, **conditions)))


def told(response):
    return ErrorCode(response.error_code), response.base_offset, response.delta_version


def receive(client):
    return told(client.receive().responses[0].partition_responses[0])


def request_of(topic, *values, **conditions):
    return produce_request(topic, batch_of(*values), conditions=conditions_of(*values, **conditions)), BY_NAME


def values_of(client, topic):
    return [value for _, value in offsets_and_values(client.fetch(topic, 0).records)]


@pytest.mark.parametrize("version", range(9, 14))
def test_append_that_expects_the_newest_version_creates_the_next(raw, topic, version):
    responses = [
        raw.produce(topic, batch_of(value), conditions=conditions_of(value, expected_version=expected), version=version)
        for expected, value in enumerate([b"a", b"b", b"c"])
    ]

    assert [told(response) for response in responses] == [(ErrorCode.NONE, n, n + 1) for n in range(3)]
    assert [response.log_start_offset for response in responses] == [0, 0, 0]
    assert values_of(raw, topic) == [b"a", b"b", b"c"]


def test_wrong_expected_version_is_a_conflict_that_names_both_versions(raw, topic):
    append(raw, topic, b"a", expected_version=CREATION)

    responses = [
        raw.produce(topic, batch_of(b"b"), conditions=conditions_of(b"b", expected_version=expected))
        for expected in (0, 2, 99)
    ]

    assert [told(response) for response in responses] == [(ErrorCode.INVALID_UPDATE_VERSION, -1, 1)] * 3
    assert re.findall(r"\d+", responses[2].error_message) == ["99", "1"]
    assert values_of(raw, topic) == [b"a"]
    assert append(raw, topic, b"b", expected_version=1) == (ErrorCode.NONE, 1, 2)


def test_one_of_two_appends_with_the_same_expectation_wins_and_one_can_retry(raw, topic):
    raw.send_all(*(request_of(topic, value, expected_version=CREATION) for value in (b"first", b"second")))

    assert [receive(raw), receive(raw)] == [(ErrorCode.NONE, 0, 1), (ErrorCode.INVALID_UPDATE_VERSION, -1, 1)]
    assert append(raw, topic, b"second", expected_version=1) == (ErrorCode.NONE, 1, 2)
    assert values_of(raw, topic) == [b"first", b"second"]


def test_expected_version_conflicts_with_a_pipelined_unconditional_append(raw, topic):
    blind = (produce_request(topic, batch_of(b"blind")), BY_NAME)

    raw.send_all(blind, request_of(topic, b"late", expected_version=CREATION), blind)

    assert [receive(raw) for _ in range(3)] == [
        (ErrorCode.NONE, 0, -1),
        (ErrorCode.INVALID_UPDATE_VERSION, -1, 1),
        (ErrorCode.NONE, 1, -1),
    ]
    assert append(raw, topic, b"next", expected_version=2) == (ErrorCode.NONE, 2, 3)


def test_unconditional_append_gets_no_version_tag(raw, topic):
    raw.send(produce_request(topic, batch_of(b"a")), BY_NAME)

    response = raw.receive_frame()

    assert b"\x90\x4e" not in response  # the tag number as a varint
    assert response[-7:] == bytes(7)  # no partition tags, topic tags, throttle time or response tags


def test_empty_conditions_still_return_the_version(raw, topic):
    assert [append(raw, topic, b"a") for _ in range(2)] == [(ErrorCode.NONE, 0, 1), (ErrorCode.NONE, 1, 2)]


def test_repeated_txn_id_returns_the_first_result(raw, topic):
    first = append(raw, topic, b"a", b"b", txn_id="t", expected_version=CREATION)
    append(raw, topic, b"c", txn_id="u")

    assert append(raw, topic, b"a", b"b", txn_id="t", expected_version=CREATION) == first == (ErrorCode.NONE, 0, 1)
    assert append(raw, topic, b"a", b"b", txn_id="t") == first
    assert values_of(raw, topic) == [b"a", b"b", b"c"]


def test_repeated_txn_id_with_another_payload_is_rejected_with_the_first_version(raw, topic):
    append(raw, topic, b"a", txn_id="t")
    append(raw, topic, b"b")

    response = raw.produce(topic, batch_of(b"other"), conditions=conditions_of(b"other", txn_id="t"))

    assert told(response) == (ErrorCode.INVALID_REQUEST, -1, 1)
    assert "'t'" in response.error_message
    assert values_of(raw, topic) == [b"a", b"b"]


def test_pipelined_duplicates_of_a_txn_id_are_appended_once(raw, topic):
    raw.send_all(*[request_of(topic, b"a", txn_id="t")] * 3)

    assert [receive(raw) for _ in range(3)] == [(ErrorCode.NONE, 0, 1)] * 3
    assert values_of(raw, topic) == [b"a"]


def test_txn_id_is_scoped_to_its_partition(raw):
    topic = raw.create_topic(partitions=2)

    responses = [
        raw.produce(topic, batch_of(b"a"), partition=index, conditions=conditions_of(b"a", txn_id="t"))
        for index in (0, 1)
    ]

    assert [told(response) for response in responses] == [(ErrorCode.NONE, 0, 1)] * 2


@pytest.mark.parametrize("txn_id", ["", "x" * 257])
def test_empty_or_overlong_txn_id_is_rejected(raw, topic, txn_id):
    response = raw.produce(topic, batch_of(b"a"), conditions=conditions_of(b"a", txn_id=txn_id))

    assert told(response) == (ErrorCode.INVALID_REQUEST, -1, -1)
    assert "256" in response.error_message


def test_idempotent_batch_with_conditions_is_rejected(raw, topic):
    response = raw.produce(topic, sequenced(1, 0, b"a"), conditions=conditions_of(b"a", txn_id="t"))

    assert told(response) == (ErrorCode.INVALID_REQUEST, -1, -1)
    assert raw.fetch(topic, 0).high_watermark == 0


def test_corrupt_batch_does_not_use_up_its_txn_id(raw, topic):
    corrupt = batch_of(b"a")
    corrupt[-1] ^= 1

    assert (
        raw.produce(topic, corrupt, conditions=conditions_of(b"a", txn_id="t")).error_code == ErrorCode.CORRUPT_MESSAGE
    )
    assert append(raw, topic, b"other", txn_id="t") == (ErrorCode.NONE, 0, 1)


def test_acks_1_gets_the_same_response(raw, topic):
    response = raw.produce(topic, batch_of(b"a"), acks=1, conditions=conditions_of(b"a", expected_version=CREATION))

    assert told(response) == (ErrorCode.NONE, 0, 1)


def test_acks_0_with_conditions_closes_the_connection(connect, raw, topic):
    lost = connect()
    request = produce_request(topic, batch_of(b"a"), acks=0, conditions=conditions_of(b"a", expected_version=CREATION))
    lost.send(request, BY_NAME, expects_response=False)

    assert lost.is_closed()
    assert raw.fetch(topic, 0).high_watermark == 0


@pytest.mark.parametrize(
    "damaged",
    [b"", b"\x01", b"\x02" + bytes(14), b"\x01" + bytes(8) + b"\x09t" + bytes(5), b"\x01" + bytes(15)],
    ids=["empty", "cut short", "neither there nor null", "a length that lies", "too long"],
)
def test_malformed_conditions_close_the_connection(connect, raw, topic, damaged):
    whole = encode_request(produce_request(topic, batch_of(b"a"), conditions=ProduceConditions()), BY_ID)
    value = b"\x01" + b"\xff" * 8 + b"\x00" + bytes(4) + b"\x00"
    tagged = b"\x90\x4e" + bytes([len(value)]) + value
    assert whole.count(tagged) == 1
    lost = connect()

    lost.send_bytes(frame(whole.replace(tagged, b"\x90\x4e" + bytes([len(damaged)]) + damaged)))

    assert lost.is_closed()
    assert raw.fetch(topic, 0).high_watermark == 0


@pytest.mark.parametrize("mode", ["commit", "interval", "none"])
@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_acknowledged_version_and_txn_id_survive_a_restart(mode, ending):
    with Broker(config={"flush.mode": mode}) as broker:
        with RawClient(broker.port) as raw:
            topic = raw.create_topic()
            first = append(raw, topic, b"a", expected_version=CREATION)
            raw.produce(topic, batch_of(b"blind"))
            second = append(raw, topic, b"b", txn_id="t")
            table = broker.data_dir / f"topic={topic.name}-part=0" / DELTA_LOG_DIRECTORY
            assert (table / print_commit_name(second[2])).exists()
        if ending == "kill":
            broker.kill()
        broker.restart()

        with RawClient(broker.port) as raw:
            assert first == (ErrorCode.NONE, 0, 1)
            assert append(raw, topic, b"b", txn_id="t") == second
            assert append(raw, topic, b"c", txn_id="t")[0] == ErrorCode.INVALID_REQUEST
            conflict = append(raw, topic, b"c", expected_version=CREATION)
            assert conflict == (ErrorCode.INVALID_UPDATE_VERSION, -1, second[2])
            assert append(raw, topic, b"c", expected_version=second[2]) == (ErrorCode.NONE, 3, second[2] + 1)
            assert values_of(raw, topic) == [b"a", b"blind", b"b", b"c"]


@pytest.fixture
def faulty():
    with FaultyBroker() as faulty:
        yield faulty


def test_version_and_conflict_responses_wait_for_the_sync(faulty):
    winner, loser, again = faulty.connect(), faulty.connect(), faulty.connect()
    topic = winner.create_topic()
    count = RequestCount(faulty.broker, "Produce")

    with faulty.files.syncs_held():
        winner.send(*request_of(topic, b"a", txn_id="t", expected_version=CREATION))
        faulty.files.wait_for_sync()
        loser.send(*request_of(topic, b"b", expected_version=CREATION))
        again.send(*request_of(topic, b"a", txn_id="t", expected_version=CREATION))
        count.wait_for(3)
        assert not any(client.has_response() for client in (winner, loser, again))

    assert receive(winner) == receive(again) == (ErrorCode.NONE, 0, 1)
    assert receive(loser) == (ErrorCode.INVALID_UPDATE_VERSION, -1, 1)


def test_full_disk_rejects_the_append_and_leaves_its_version_and_txn_id_free(faulty):
    client = faulty.connect()
    topic = client.create_topic()

    faulty.files.capacity_bytes = faulty.files.used_bytes
    rejected = append(client, topic, b"a", expected_version=CREATION, txn_id="t")
    faulty.files.capacity_bytes = None

    assert rejected == (ErrorCode.KAFKA_STORAGE_ERROR, -1, -1)
    assert append(client, topic, b"other", expected_version=CREATION, txn_id="t") == (ErrorCode.NONE, 0, 1)
    assert values_of(client, topic) == [b"other"]
