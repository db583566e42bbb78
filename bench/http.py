"""Compare single-record appends over HTTP with the Kafka protocol, and measure the idle cost of HTTP.

Both protocols get the same load from the same loop: 50 connections, each with one request in flight, that append one
100-byte record to one partition. Requests are encoded in advance, so the broker is the bottleneck.
"""

import argparse
import json
import selectors
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

from demo.served_broker import ServedBroker
from exactlog.core.model.ids import TimestampMs
from exactlog.core.protocol.framing import frame_request
from exactlog.core.protocol.headers import RequestHeader
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.record.batch_builder import NewRecord, build_batch
from tests.peers.probe import resident_mb

CONNECTIONS = 50
VALUE = "x" * 100
RATIO_MIN = 0.2
IDLE_MB_MAX = 80
WITH_HTTP = ("--http-port", "0")


def kafka_request(topic: str) -> bytes:
    batch = build_batch([NewRecord(VALUE.encode(), timestamp_ms=TimestampMs(time.time_ns() // 1_000_000))])
    data = TopicProduceData(name=topic, partition_data=(PartitionProduceData(index=0, records=batch),))
    header = RequestHeader(api_key=0, api_version=12, correlation_id=0, client_id="bench")
    return b"".join(frame_request(header, ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=(data,))))


def http_request(path: str) -> bytes:
    body = json.dumps({"records": [{"value": VALUE}]})
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    return f"{head}\r\n\r\n{body}".encode()


def is_kafka_response(received: bytes) -> bool:
    return len(received) == 4 + int.from_bytes(received[:4])


def is_http_response(received: bytes) -> bool:
    return received.endswith(b"}\n")


def load(port: int, request: bytes, is_complete: Callable[[bytes], bool], seconds: float) -> tuple[int, float]:
    """Keep one request in flight on each connection. Return the number of responses and the time that they took."""
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        received: dict[int, bytes] = {}
        connections = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(CONNECTIONS)]
        began, count = time.perf_counter(), 0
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
                count += 1
                if time.perf_counter() - began < seconds:
                    key.data.sendall(request)
                else:
                    selector.unregister(key.fileobj)
        return count, time.perf_counter() - began


def rate(broker: ServedBroker, case: str, topic: str, seconds: float) -> float:
    """Return a case's appends per second on a new topic, after checking that every response stored a record."""
    url, path = broker.ready["http_url"], f"/api/v1/topics/{topic}"
    urlopen(Request(f"{url}/api/v1/topics", json.dumps({"name": topic}).encode())).close()
    if case == "kafka":
        count, elapsed = load(broker.port, kafka_request(topic), is_kafka_response, seconds)
    else:
        route = f"{path}/partitions/0/batch" if case == "batch" else f"{path}/records"
        count, elapsed = load(urlsplit(url).port or 0, http_request(route), is_http_response, seconds)
    with urlopen(url + path) as response:
        stored = json.load(response)["partitions"][0]["end_offset"]
    if stored != count:
        raise RuntimeError(f"{case}: {count} responses, but {stored} records were stored")
    return count / elapsed


def idle(folder: Path, options: tuple[str, ...]) -> tuple[float, float]:
    """Return a new broker's resident memory in MB after a second, and its time to the ready line in ms."""
    with ServedBroker(folder / "data", log=folder / "log", options=options) as broker:
        time.sleep(1)
        return resident_mb(broker.ready["pid"]), broker.start_seconds * 1000


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=5, help="duration of one measurement (default: 5)")
    parser.add_argument("--repeats", type=int, default=3, help="measurements per case; the median counts (default: 3)")
    arguments = parser.parse_args()
    repeats = range(arguments.repeats)
    rates: dict[str, list[float]] = {"kafka": [], "batch": [], "records": []}
    memory = {}
    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as name:
        folder = Path(name)
        for label, options in (("without HTTP", ()), ("with HTTP", WITH_HTTP)):
            megabytes, start_ms = map(statistics.median, zip(*(idle(folder, options) for _ in repeats), strict=True))
            memory[label] = megabytes
            print(f"idle {label:<13} {megabytes:5.1f} MB, ready after {start_ms:.0f} ms")
        with ServedBroker(folder / "data", log=folder / "log", options=WITH_HTTP) as broker:
            for repeat in repeats:  # alternate the cases, so that a change in the machine's load affects all of them
                for case, measured in rates.items():
                    measured.append(rate(broker, case, f"{case}-{repeat}", arguments.seconds))
    medians = {case: statistics.median(measured) for case, measured in rates.items()}
    for case, label in (("kafka", "Kafka Produce"), ("batch", "HTTP .../batch"), ("records", "HTTP .../records")):
        print(
            f"{label:<18} {medians[case]:7,.0f} appends/s, {medians[case] / medians['kafka']:.2f} of Kafka's protocol"
        )
    is_met = min(medians.values()) >= RATIO_MIN * medians["kafka"] and memory["with HTTP"] < IDLE_MB_MAX
    print(f"targets (ratio of {RATIO_MIN} or more, idle below {IDLE_MB_MAX} MB): {'met' if is_met else 'MISSED'}")
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
