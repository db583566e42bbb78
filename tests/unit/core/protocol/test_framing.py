"""A frame consists of a size, a header and a message."""

from exactlog.core.codec.message_codec import encode_bytes
from exactlog.core.protocol.framing import FRAME_SIZE, frame_request
from exactlog.core.protocol.headers import RequestHeader, encode_request_header
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.heartbeat import HeartbeatRequest
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData


def test_request_frame_is_size_header_and_body():
    header = RequestHeader(api_key=12, api_version=3, correlation_id=5, client_id="me")
    request = HeartbeatRequest(group_id="g", generation_id=1, member_id="m")
    content = encode_request_header(header) + encode_bytes(request, 3)

    assert frame_request(header, request) == [FRAME_SIZE.pack(len(content)) + content]


def test_api_versions_request_header_has_tagged_fields():
    header = RequestHeader(api_key=18, api_version=3, correlation_id=5)

    (frame,) = frame_request(header, ApiVersionsRequest(client_software_name="x", client_software_version="1"))

    assert frame[4:] == b"\x00\x12\x00\x03\x00\x00\x00\x05\xff\xff\x00" + b"\x02x\x021\x00"


def test_large_records_stay_separate_parts_and_count_in_the_size():
    records = memoryview(b"x" * 10_000)
    topic = TopicProduceData(name="t", partition_data=(PartitionProduceData(index=0, records=records),))
    request = ProduceRequest(acks=1, timeout_ms=1, topic_data=(topic,))

    first, second, third = frame_request(RequestHeader(api_key=0, api_version=9, correlation_id=5), request)

    assert second is records
    assert FRAME_SIZE.unpack(first[:4]) == (len(first) - 4 + len(second) + len(third),)
