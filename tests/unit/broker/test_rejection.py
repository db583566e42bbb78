"""The response to a rejected request carries the error in every error field, in every API and version."""

import uuid

import pytest

from exactlog.broker.rejection import Rejection, reject
from exactlog.core.codec.message_codec import decoder, encode_bytes
from exactlog.core.codec.message_schema import ArrayOf, Structure, StructureOf, fields_of
from exactlog.core.codec.wire_types import Fixed
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData

VERSIONS = [(api, version) for api in APIS.values() for version in range(api.versions.lowest, api.versions.highest + 1)]
ENTRIES = 2
REJECTED = ErrorCode.KAFKA_STORAGE_ERROR


def filled(structure, version, number=1):
    """Return a structure with every field set. Each array has two entries with different keys."""
    return structure(
        **{
            field.name: value(field.type, version, number)
            for field in fields_of(structure)
            if version in field.versions
        }
    )


def value(wire_type, version, number):
    match wire_type:
        case ArrayOf(element):
            return tuple(value(element, version, number + index) for index in range(ENTRIES))
        case StructureOf(structure):
            return filled(structure, version, number)
        case Fixed("uuid"):
            return uuid.UUID(int=number)
        case Fixed("bool"):
            return True
        case Fixed():
            return number
        case _:
            return str(number) if wire_type.name == "string" else b"bytes"


def errors_in(structure):
    """Return every error code in a response as (path, code)."""
    found = []
    for field in fields_of(type(structure)):
        inside = getattr(structure, field.name)
        if field.name in ("error_code", "partition_error_code"):
            found.append((field.name, inside))
        for entry in inside if isinstance(inside, tuple) else ():
            if isinstance(entry, Structure):
                found += [(f"{field.name}.{where}", code) for where, code in errors_in(entry)]
    return found


def refused(request, version, error_code=REJECTED):
    """Return the error response to a request, as a client decodes it."""
    response = reject(request, Rejection(error_code, "because", version))
    read, _ = decoder(type(response), version)(encode_bytes(response, version), 0)
    return read


def is_there(structure, where, version):
    """Return whether this version of the response has the error field at path `where`."""
    name, _, rest = where.partition(".")
    (field,) = (field for field in fields_of(structure) if field.name == name)
    return version in field.versions and (not rest or is_there(field.type.element.structure, rest, version))


@pytest.mark.sample(80)
@pytest.mark.parametrize(("api", "version"), VERSIONS, ids=lambda of: getattr(of, "name", of))
def test_every_error_field_of_the_response_carries_the_error(api, version):
    told = [
        (where, code)
        for where, code in errors_in(refused(filled(api.request, version), version))
        if is_there(api.response, where, version)
    ]
    at_top = ("error_code", ErrorCode.NONE)

    if api.key == ApiKey.DESCRIBE_LOG_DIRS and version < 3:
        assert told == []  # these versions have errors only per directory, and requests name no directory
    elif api.key == ApiKey.FETCH and version >= 7:
        assert told.pop(0) == at_top
        assert {code for _, code in told} == {REJECTED}
    else:
        assert {code for _, code in told} == {REJECTED}


@pytest.mark.parametrize("version", [3, 8, 12, 13])
def test_produce_error_response_names_each_topic_and_partition(version):
    named = {"topic_id": uuid.UUID(int=7)} if version >= 13 else {"name": "orders"}
    parts = tuple(PartitionProduceData(index=index, records=None) for index in (0, 3))
    request = ProduceRequest(acks=-1, topic_data=(TopicProduceData(**named, partition_data=parts),))

    (topic,) = refused(request, version).responses

    assert (topic.name, topic.topic_id) == (named.get("name", ""), named.get("topic_id", ZERO_UUID))
    assert [(part.index, part.error_code, part.base_offset) for part in topic.partition_responses] == [
        (0, REJECTED, -1),
        (3, REJECTED, -1),
    ]
    assert topic.partition_responses[0].error_message == ("because" if version >= 8 else None)


def test_fetch_error_response_does_not_echo_request_offsets():
    part = FetchPartition(partition=2, fetch_offset=7, high_watermark=5, log_start_offset=3)
    request = FetchRequest(topics=(FetchTopic(topic_id=uuid.UUID(int=7), partitions=(part,)),))

    (topic,) = refused(request, 18).responses
    (told,) = topic.partitions

    assert (told.partition_index, told.error_code) == (2, REJECTED)
    assert (told.high_watermark, told.log_start_offset) == (-1, -1)


def test_fetch_uses_the_top_level_error_for_session_errors_and_empty_requests():
    part = FetchPartition(partition=2)
    request = FetchRequest(topics=(FetchTopic(topic="orders", partitions=(part,)),))

    assert refused(FetchRequest(session_id=1, session_epoch=2), 12).error_code == REJECTED
    assert refused(request, 12).error_code == ErrorCode.NONE
    assert refused(request, 12, ErrorCode.INVALID_FETCH_SESSION_EPOCH).error_code == 71


def test_find_coordinator_error_response_names_each_key():
    response = refused(FindCoordinatorRequest(key_type=0, coordinator_keys=("a", "b")), 4)

    assert [(found.key, found.error_code, found.node_id) for found in response.coordinators] == [
        ("a", REJECTED, -1),
        ("b", REJECTED, -1),
    ]


def test_leave_group_error_response_names_each_member():
    request = LeaveGroupRequest(group_id="g", members=(MemberIdentity(member_id="m", group_instance_id="i"),))

    (member,) = refused(request, 5).members

    assert (member.member_id, member.group_instance_id, member.error_code) == ("m", "i", REJECTED)


def test_metadata_error_response_for_all_topics_lists_none():
    assert refused(MetadataRequest(topics=None), 12).topics == ()
