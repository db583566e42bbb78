"""Single-record appends over HTTP, compared with the Kafka protocol.

Both protocols get the same load from the same loop: 50 connections, each with one request in flight, that append one
100-byte record to one partition. Requests are encoded in advance, so the broker is the bottleneck.
"""

import json
import selectors
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final
from urllib.parse import urlsplit

from bench.harness.loads import create_topic, end_offset, on
from bench.harness.rows import P99, VALUE, Figures, MeasurementError, Row, Run, Session, p99
from bench.harness.systems import WITH_HTTP, exactlog, shared_broker
from exactlog.core.model.ids import TimestampMs
from exactlog.core.protocol.framing import frame_request
from exactlog.core.protocol.headers import RequestHeader
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.record.batch_builder import NewRecord, build_batch

CONNECTIONS = 50
TEXT = "x" * 100


def kafka_request(topic: str) -> bytes:
    batch = build_batch([NewRecord(TEXT.encode(), timestamp_ms=TimestampMs(time.time_ns() // 1_000_000))])
    data = TopicProduceData(name=topic, partition_data=(PartitionProduceData(index=0, records=batch),))
    header = RequestHeader(api_key=0, api_version=12, correlation_id=0, client_id="bench")
    return b"".join(frame_request(header, ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=(data,))))


def http_request(path: str) -> bytes:
    body = json.dumps({"records": [{"value": TEXT}]})
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    return f"{head}\r\n\r\n{body}".encode()


def is_kafka_response(received: bytes) -> bool:
    return len(received) == 4 + int.from_bytes(received[:4])


def is_http_response(received: bytes) -> bool:
    return received.endswith(b"}\n")


def _load(port: int, request: bytes, is_complete: Callable[[bytes], bool], seconds: float) -> tuple[list[float], float]:
    """Keep one request in flight on each connection. Return each request's milliseconds, and the total seconds."""
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        received, sent_at, latencies = dict[int, bytes](), dict[int, float](), list[float]()
        connections = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(CONNECTIONS)]
        began = time.perf_counter()
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ, connection)
            connection.sendall(request)
        while selector.get_map():
            for key, _ in selector.select():
                chunk = key.data.recv(65_536)
                if not chunk:
                    raise ConnectionError("the broker closed a connection")
                content = received.pop(key.fd, b"") + chunk
                if not is_complete(content):
                    received[key.fd] = content
                    continue
                now = time.perf_counter()
                latencies.append((now - sent_at.get(key.fd, began)) * 1000)
                sent_at[key.fd] = now
                if now - began < seconds:
                    key.data.sendall(request)
                else:
                    selector.unregister(key.fileobj)
        return latencies, time.perf_counter() - began


def _checked(address: str, topic: str, latencies: list[float], seconds: float) -> Figures:
    """Return the figures of a load, after checking that every response stored a record."""
    if (stored := end_offset(address, topic)) != len(latencies):
        raise MeasurementError(f"{len(latencies)} responses, but {stored} records were stored")
    return {VALUE: stored / seconds, P99: p99(latencies)}


def single_produce(address: str, seconds: float) -> Figures:
    """Append over the Kafka protocol."""
    topic, port = create_topic(address), int(address.rpartition(":")[2])
    end_offset(address, topic)  # waits until the partition has a leader
    return _checked(address, topic, *_load(port, kafka_request(topic), is_kafka_response, seconds))


def _posts(session: Session) -> Run:
    port = urlsplit(shared_broker(session, *WITH_HTTP).ready["http_url"]).port

    def post(address: str, seconds: float) -> Figures:
        topic = create_topic(address)
        request = http_request(f"/api/v1/topics/{topic}/records")
        return _checked(address, topic, *_load(port, request, is_http_response, seconds))

    return on(exactlog(*WITH_HTTP), post)(session)


_PEER: Final = on(exactlog(*WITH_HTTP), single_produce)

ROWS: Final = (
    Row("http-records", "`POST .../records`, one record", "appends/s", _posts, _PEER, "Bare Produce requests"),
)
