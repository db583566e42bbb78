"""A blocking client on a plain socket. It uses exactlog's codec, handles one frame at a time, and never retries."""

import itertools
import socket
import struct
import uuid
from collections import deque
from contextlib import suppress
from typing import NamedTuple

from exactlog.core.codec.message_codec import decoder, encode_bytes
from exactlog.core.protocol.api_keys import APIS
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_response_header,
    encode_request_header,
    response_header_version,
)
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from exactlog.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from exactlog.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import iter_headers
from exactlog.core.record.record_format import decode_records

RESPONSE_TIMEOUT_S = 20
BY_NAME = 12
"""The highest version of Produce and Fetch that identifies topics by name."""
BY_ID = 13


class ConnectionClosed(Exception):  # noqa: N818  an expected result in many tests
    """The broker closed the connection."""


class Topic(NamedTuple):
    """A topic that a test created."""

    name: str
    topic_id: uuid.UUID


class RawClient:
    """One connection to a local broker."""

    def __init__(self, port):
        self.patience_s = RESPONSE_TIMEOUT_S
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=RESPONSE_TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._correlation_ids = itertools.count(1)
        self._asked = deque()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.close()

    def close(self):
        self._socket.close()

    # --- requests and responses ---------------------------------------------------------------------------------

    def ask(self, request, version):
        """Send a request and return its response. All earlier responses must have been received."""
        self.send(request, version)
        return self.receive()

    def send(self, request, version, *, expects_response=True):
        """Send a request. `receive` returns the responses in request order."""
        self.send_all((request, version), expects_response=expects_response)

    def send_all(self, *requests, expects_response=True):
        """Send (request, version) pairs in a single write, before reading any response."""
        self.send_bytes(b"".join(self._frame(request, version, expects_response) for request, version in requests))

    def _frame(self, request, version, expects_response):
        correlation_id = next(self._correlation_ids)
        if expects_response:
            self._asked.append((request.api_key, version, correlation_id))
        return frame(encode_request(request, version, correlation_id))

    def receive(self):
        """Return the next response. Assert that it belongs to the oldest request and has no trailing bytes."""
        api_key, version, asked_id = self._asked.popleft()
        received = self.receive_frame()
        header_version = response_header_version(api_key, version)
        correlation_id, body = decode_response_header(received, header_version=header_version)
        assert correlation_id == asked_id, "the answer of another request"
        response, end = decoder(APIS[api_key].response, version)(received, body)
        assert end == len(received), f"{len(received) - end} bytes behind the response"
        return response

    # --- bytes --------------------------------------------------------------------------------------------------

    def send_bytes(self, content):
        self._socket.sendall(content)

    def receive_frame(self):
        """Return the next frame, without its size prefix."""
        (size,) = struct.unpack(">i", self._receive_exactly(4))
        return self._receive_exactly(size)

    def finish_sending(self):
        """Shut down the sending half of the connection, as a departing client does."""
        self._socket.shutdown(socket.SHUT_WR)

    def has_response(self):
        """Return whether unread bytes have arrived."""
        self._socket.setblocking(False)
        try:
            return bool(self._socket.recv(1, socket.MSG_PEEK))
        except BlockingIOError:
            return False
        finally:
            self._socket.settimeout(RESPONSE_TIMEOUT_S)

    def waits_for_response(self):
        """Wait for response bytes without consuming them. Return False if the connection closes instead."""
        return bool(self._receive(1, socket.MSG_PEEK))

    def is_closed(self):
        """Wait for the connection to close. Return False if data arrives first."""
        try:
            return self._receive(1) == b""
        except ConnectionResetError:
            return True

    def _receive(self, size, flags=0):
        """Receive like `socket.recv`, in one-second waits so that a long pause of the machine counts as one second."""
        self._socket.settimeout(1)
        try:
            for _ in range(self.patience_s):
                with suppress(TimeoutError):
                    return self._socket.recv(size, flags)
        finally:
            self._socket.settimeout(RESPONSE_TIMEOUT_S)
        raise TimeoutError(f"nothing came within {self.patience_s} s")

    def _receive_exactly(self, size):
        parts = bytearray()
        while len(parts) < size:
            try:
                part = self._receive(size - len(parts))
            except ConnectionResetError:
                part = b""
            if not part:
                raise ConnectionClosed
            parts += part
        return bytes(parts)

    # --- common requests ------------------------------------------------------------------------------------------

    def create_topic(self, name=None, *, partitions=1, **config):
        """Create a topic. Underscores in a key of `config` stand for dots, as in `max_message_bytes`."""
        name = name or f"topic-{uuid.uuid4().hex[:12]}"
        configs = tuple(
            CreatableTopicConfig(name=key.replace("_", "."), value=str(value)) for key, value in config.items()
        )
        topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=1, configs=configs)
        (created,) = self.ask(CreateTopicsRequest(topics=(topic,), timeout_ms=10_000), 7).topics
        assert created.error_code == 0, created.error_message
        return Topic(name, created.topic_id)

    def produce(self, topic, records, *, partition=0, acks=-1, version=BY_NAME, conditions=None):
        """Produce to one partition, and return that partition's response."""
        response = self.ask(
            produce_request(topic, records, partition=partition, acks=acks, conditions=conditions), version
        )
        (of_topic,) = response.responses
        (of_partition,) = of_topic.partition_responses
        return of_partition

    def fetch(self, topic, offset, *, version=BY_NAME, **limits):
        """Fetch from one partition, and return that partition's response. See `fetch_request` for the options."""
        (of_topic,) = self.ask(fetch_request(topic, offset, **limits), version).responses
        (of_partition,) = of_topic.partitions
        return of_partition

    def delete_records(self, topic, offset, *, partition=0, version=2):
        """Send DeleteRecords for one partition, and return that partition's response."""
        part = DeleteRecordsPartition(partition_index=partition, offset=offset)
        request = DeleteRecordsRequest(topics=(DeleteRecordsTopic(name=topic.name, partitions=(part,)),))
        (of_topic,) = self.ask(request, version).topics
        (of_partition,) = of_topic.partitions
        return of_partition

    def list_offset(self, topic, timestamp, *, partition=0, version=11, isolation_level=0, leader_epoch=-1):
        """Send ListOffsets for one partition, and return that partition's response."""
        part = ListOffsetsPartition(partition_index=partition, timestamp=timestamp, current_leader_epoch=leader_epoch)
        request = ListOffsetsRequest(
            replica_id=-1,
            isolation_level=isolation_level,
            topics=(ListOffsetsTopic(name=topic.name, partitions=(part,)),),
        )
        (of_topic,) = self.ask(request, version).topics
        (of_partition,) = of_topic.partitions
        return of_partition


def frame(content):
    """Prefix bytes with their size."""
    return struct.pack(">i", len(content)) + bytes(content)


def encode_request(request, version, correlation_id=1, client_id="raw"):
    """Encode a request with its header, without the size prefix."""
    header = RequestHeader(
        api_key=request.api_key, api_version=version, correlation_id=correlation_id, client_id=client_id
    )
    return encode_request_header(header) + encode_bytes(request, version)


def produce_request(topic, records, *, partition=0, acks=-1, conditions=None):
    """Build a Produce request for one partition, with both the topic name and the topic id."""
    part = PartitionProduceData(index=partition, records=records, conditions=conditions)
    data = TopicProduceData(name=topic.name, topic_id=topic.topic_id, partition_data=(part,))
    return ProduceRequest(acks=acks, timeout_ms=10_000, topic_data=(data,))


def fetch_request(
    topic,
    offset,
    *,
    partition=0,
    max_wait_ms=0,
    min_bytes=1,
    max_bytes=2**31 - 1,
    partition_max_bytes=2**31 - 1,
    isolation_level=0,
    leader_epoch=-1,
):
    """Build a Fetch request for one partition, with both the topic name and the topic id."""
    part = FetchPartition(
        partition=partition,
        fetch_offset=offset,
        current_leader_epoch=leader_epoch,
        partition_max_bytes=partition_max_bytes,
    )
    return FetchRequest(
        max_wait_ms=max_wait_ms,
        min_bytes=min_bytes,
        max_bytes=max_bytes,
        isolation_level=isolation_level,
        topics=(FetchTopic(topic=topic.name, topic_id=topic.topic_id, partitions=(part,)),),
    )


def batch_of(*values, timestamp_ms=1_700_000_000_000, **fields):
    """Build a batch with one record for each value. `fields` are passed to `build_batch`."""
    return build_batch([NewRecord(value, timestamp_ms=timestamp_ms) for value in values], **fields)


def sequenced(producer_id, sequence, *values, epoch=0, **fields):
    """Build a batch from an idempotent producer."""
    return batch_of(*values, producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence, **fields)


def offsets_and_values(records):
    """Return the (offset, value) pairs in the records of a Fetch response."""
    return [
        (record.offset, record.value)
        for position, header in iter_headers(records)
        for record in decode_records(records, position, header=header)
    ]


def base_offsets(records):
    """Return the base offset of each batch in a Fetch response."""
    return [header.base_offset for _, header in iter_headers(records)]
