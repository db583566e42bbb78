"""Like Kafka, the broker closes a connection that sends an invalid frame. Other connections are unaffected."""

import contextlib
import struct
import tracemalloc

import pytest

from exactlog.broker.api_table import API_TABLE
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import FRAME_BYTES_MAX, REQUEST_ENTRIES_MAX, REQUEST_WITHOUT_RECORDS_BYTES_MAX
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from tests.support.raw_client import BY_NAME, ConnectionClosed, batch_of, encode_request, frame, produce_request
from tests.support.valid_requests import VALID_REQUESTS

EACH_API = pytest.mark.parametrize("api", API_TABLE.values(), ids=lambda api: api.name)
HANDLER_ERRORS = "kafka_server_socket_server_metrics_handler_error_total"


@pytest.fixture(autouse=True)
def bystander(broker, connect):
    """Yield a second connection. After the test, check that it still works and that no handler failed."""
    other = connect()
    errors_before = broker.metrics()[HANDLER_ERRORS]
    yield other
    assert other.ask(ApiVersionsRequest(), 0).error_code == 0
    assert broker.metrics()[HANDLER_ERRORS] == errors_before


def header(api_key, version, correlation_id=1, client_id=b"\x00\x03raw"):
    return struct.pack(">hhi", api_key, version, correlation_id) + client_id


# --- unsupported APIs and versions --------------------------------------------------------------------------------


@pytest.mark.parametrize("api_key", [4, 5, 6, 7, 38, 58, 99, 1_000, 32_767, -1, -32_768])
@pytest.mark.parametrize("version", [0, 3, -1])
def test_unknown_api_key_closes_the_connection(raw, api_key, version):
    raw.send_bytes(frame(header(api_key, version) + bytes(64)))

    assert raw.is_closed()


# An unknown version of ApiVersions gets a response, which the conformance tests cover.
@pytest.mark.parametrize(
    "api", [api for api in API_TABLE.values() if api.key != ApiKey.API_VERSIONS], ids=lambda api: api.name
)
def test_unsupported_version_closes_the_connection(connect, api):
    served = APIS[api.key].versions
    for version in (-1, served.lowest - 1, served.highest + 1, 32_767):
        stranger = connect()
        stranger.send_bytes(frame(header(api.key, version) + bytes(64)))
        assert stranger.is_closed()


@pytest.mark.parametrize("version", [0, 1, 2])
def test_advertised_but_unsupported_produce_version_closes_the_connection(raw, version):
    raw.send_bytes(frame(header(ApiKey.PRODUCE, version) + bytes(64)))

    assert raw.is_closed()


# --- truncated requests and trailing bytes ------------------------------------------------------------------------


@pytest.mark.sample(12)
@EACH_API
def test_request_truncated_at_any_byte_closes_the_connection(connect, raw, topic, api):
    whole = encode_request(VALID_REQUESTS[api.key](topic, api.max_version), api.max_version)

    for size in range(1, len(whole)):
        cut = connect()
        cut.send_bytes(frame(whole[:size]))
        assert cut.is_closed(), f"cut after {size} of {len(whole)} bytes"
        cut.close()


@EACH_API
def test_incomplete_frame_gets_no_response(connect, raw, topic, api):
    whole = frame(encode_request(VALID_REQUESTS[api.key](topic, api.max_version), api.max_version))
    half = connect()

    half.send_bytes(whole[:-1])
    half.finish_sending()

    assert half.is_closed()


@EACH_API
def test_trailing_bytes_after_a_request_are_ignored(raw, topic, api):
    whole = encode_request(VALID_REQUESTS[api.key](topic, api.max_version), api.max_version, 77)

    raw.send_bytes(frame(whole + b"more"))

    assert struct.unpack_from(">i", raw.receive_frame()) == (77,)


def test_only_requests_before_an_invalid_frame_get_responses(raw):
    good = frame(encode_request(ApiVersionsRequest(), 0, 1))

    raw.send_bytes(good + good + frame(b"\x00") + good)

    for _ in range(2):
        assert struct.unpack_from(">i", raw.receive_frame()) == (1,)
    assert raw.is_closed()


# --- invalid lengths ----------------------------------------------------------------------------------------------

LYING_BODIES = {
    "a client id longer than the frame": (ApiKey.METADATA, 1, b"\x7f\xff", b""),
    "a client id of negative length": (ApiKey.METADATA, 1, b"\xff\xfe", bytes(8)),
    "a client id that is not UTF-8": (ApiKey.METADATA, 1, b"\x00\x02\xff\xfe", bytes(8)),
    "more header tags than there are": (ApiKey.METADATA, 9, b"\xff\xff", b"\xff\xff\xff\xff\x07"),
    "an array of two billion": (ApiKey.METADATA, 1, b"\xff\xff", b"\x7f\xff\xff\xff"),
    "an array of negative length": (ApiKey.METADATA, 1, b"\xff\xff", b"\xff\xff\xff\xfe"),
    "null where there may be no null": (ApiKey.METADATA, 0, b"\xff\xff", b"\xff\xff\xff\xff"),
    "a string longer than the frame": (ApiKey.METADATA, 1, b"\xff\xff", b"\x00\x00\x00\x01\x7f\xff" + b"abc"),
    "a string of negative length": (ApiKey.METADATA, 1, b"\xff\xff", b"\x00\x00\x00\x01\xff\xfe" + b"abc"),
    "a string that is not UTF-8": (ApiKey.METADATA, 1, b"\xff\xff", b"\x00\x00\x00\x01\x00\x01\xff"),
    "a compact array of four billion": (ApiKey.METADATA, 9, b"\xff\xff", b"\x00\xff\xff\xff\xff\x0f"),
    "a varint without an end": (ApiKey.METADATA, 9, b"\xff\xff", b"\x00" + b"\xff" * 20),
    "records longer than the frame": (
        ApiKey.PRODUCE,
        3,
        b"\xff\xff",
        b"\xff\xff\xff\xff" + bytes(4) + b"\x00\x00\x00\x01\x00\x01t\x00\x00\x00\x01" + bytes(4) + b"\x7f\xff\xff\xff",
    ),
}


@pytest.mark.parametrize(("api_key", "version", "client_id", "body"), LYING_BODIES.values(), ids=LYING_BODIES)
def test_invalid_length_field_closes_the_connection(raw, api_key, version, client_id, body):
    raw.send_bytes(frame(header(api_key, version, client_id=client_id) + body))

    assert raw.is_closed()


@pytest.mark.own_process
def test_declared_frame_size_is_not_allocated_before_the_bytes_arrive(connect, bystander):
    connections = [connect() for _ in range(30)]
    bystander.ask(ApiVersionsRequest(), 0)

    tracemalloc.start()
    try:
        for connection in connections:
            connection.send_bytes(struct.pack(">i", FRAME_BYTES_MAX) + b"a few bytes")
        bystander.ask(ApiVersionsRequest(), 0)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < FRAME_BYTES_MAX / 10


@pytest.mark.parametrize("size", [0, -1, FRAME_BYTES_MAX + 1, 2**31 - 1, -(2**31)])
def test_out_of_range_frame_size_closes_the_connection(raw, size):
    raw.send_bytes(struct.pack(">i", size) + bytes(16))

    assert raw.is_closed()


def test_request_without_records_has_a_lower_size_limit_than_produce(raw, connect):
    name = "x" * 1_000
    count = REQUEST_WITHOUT_RECORDS_BYTES_MAX // len(name) + 1
    large = MetadataRequest(topics=(MetadataRequestTopic(name=name),) * count)

    with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # the broker may close mid-send
        raw.send_bytes(frame(encode_request(large, 12)))
    assert raw.is_closed()

    topic = connect().create_topic(max_message_bytes=2 * REQUEST_WITHOUT_RECORDS_BYTES_MAX)
    batch = batch_of(bytes(REQUEST_WITHOUT_RECORDS_BYTES_MAX))
    assert connect().produce(topic, batch).error_code == ErrorCode.NONE


@pytest.mark.parametrize(
    "hello", [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"]
)
def test_http_or_tls_closes_the_connection(raw, hello):
    raw.send_bytes(hello)

    assert raw.is_closed()


# --- many bad connections -----------------------------------------------------------------------------------------


def test_good_connection_survives_a_thousand_bad_ones(connect, bystander):
    topic = bystander.create_topic()
    request = (produce_request(topic, batch_of(b"v")), BY_NAME)

    for turn in range(1_000):
        bad = connect()
        bad.send_bytes(frame(header(turn, turn)))
        bad.close()
        if turn % 100 == 0:
            bystander.ask(*request)

    assert bystander.fetch(topic, 0).high_watermark == 10


def test_valid_request_after_an_invalid_frame_fails(raw):
    raw.send_bytes(frame(b"\x00"))
    assert raw.is_closed()

    with pytest.raises((ConnectionClosed, BrokenPipeError, ConnectionResetError)):
        raw.ask(ApiVersionsRequest(), 0)


def test_request_with_the_most_entries_is_answered_in_order_and_one_more_closes_the_connection(raw):
    topics = tuple(MetadataRequestTopic(name=f"t{number}") for number in range(REQUEST_ENTRIES_MAX + 1))
    within, beyond = (MetadataRequest(topics=each, allow_auto_topic_creation=False) for each in (topics[1:], topics))

    raw.send_all((within, 9), (ApiVersionsRequest(), 0), (beyond, 9))

    assert len(raw.receive().topics) == REQUEST_ENTRIES_MAX
    assert raw.receive().error_code == 0
    assert raw.is_closed()


@pytest.mark.parametrize(("count", "is_closed"), [(1_000, False), (1_001, True)])
def test_produce_may_repeat_a_partition_only_in_a_request_of_few_batches(raw, count, is_closed):
    parts = (PartitionProduceData(records=batch_of(bytes(300))),) * count
    request = ProduceRequest(acks=1, topic_data=(TopicProduceData(name=raw.create_topic().name, partition_data=parts),))

    raw.send(request, 9)

    assert raw.is_closed() if is_closed else raw.receive().responses[0].partition_responses[-1].base_offset == count - 1
