"""The console's first pages at two sizes, and how a search delays another client's commits.

The larger broker has 2,000 small topics and a topic with a million records. The smaller has a tenth of each.
"""

import io
import json
import statistics
import threading
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from typing import Final
from urllib.request import Request, urlopen

import fastavro
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench.harness.loads import client_settings
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, latencies_ms, p99
from bench.harness.systems import UNSYNCED, WITH_HTTP, WITH_REGISTRY, new_broker, new_folder
from demo.served_broker import ServedBroker
from exactlog.client.registry import RegistryClient
from exactlog.core.schemas.framing import id_prefix
from exactlog.http import trends
from exactlog.http.activity import SAMPLES_MAX
from exactlog.schemas.values.registration import register
from exactlog.testing import Broker

TOPICS = 2_000
RECORDS = 1_000_000
GROUPS = 5_000
_TOPICS_PER_REQUEST = 250


def fill(address: str, *, topic_count: int, record_count: int) -> None:
    """Create the topics `events-N`, and the topic `orders` with records of about 100 bytes."""
    admin = AdminClient({"bootstrap.servers": address})
    names = [f"events-{number:04}" for number in range(topic_count)]
    for first in range(0, topic_count, _TOPICS_PER_REQUEST):
        topics = [NewTopic(name, 1) for name in names[first : first + _TOPICS_PER_REQUEST]]
        for created in admin.create_topics(topics, request_timeout=300, operation_timeout=300).values():
            created.result()
    admin.create_topics([NewTopic("orders", 3)])["orders"].result()
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True, "linger.ms": 100})
    for number in range(record_count):
        value = b'{"id": "order-%07d", "status": "placed", "total": %d, "note": "leave at the door"}' % (number, number)
        producer.produce("orders", value, b"customer-%d" % (number % 1_000))
        if number % 50_000 == 49_999:
            producer.flush()
    producer.flush()


def _divisor(session: Session, *, is_large: bool) -> int:
    return session.size(1, quick=100) * (1 if is_large else 10)


@cache
def _broker(session: Session, *, is_large: bool) -> ServedBroker:
    data, divisor = new_folder(), _divisor(session, is_large=is_large)
    with new_broker(session, *UNSYNCED, data=data) as filled:
        fill(filled.address, topic_count=TOPICS // divisor, record_count=RECORDS // divisor)
    return session.enter_context(new_broker(session, *WITH_REGISTRY, data=data))


def _get(url: str) -> bytes:
    with urlopen(url) as response:
        return bytes(response.read())


def _page(path: str, session: Session, *, is_large: bool) -> Run:
    load = partial(_get, _broker(session, is_large=is_large).ready["http_url"] + path)
    load()
    return lambda seconds: {VALUE: statistics.median(latencies_ms(load, seconds / 5))}


@cache
def _groups_url(session: Session, *, is_large: bool) -> str:
    """Return the console of a broker with many groups, each of which has unread records in `orders`."""
    count = GROUPS // _divisor(session, is_large=is_large)
    broker = session.enter_context(new_broker(session, *UNSYNCED, *WITH_HTTP))
    fill(broker.address, topic_count=0, record_count=100)
    url, body = broker.ready["http_url"], json.dumps({"offsets": [{"topic": "orders", "offset": 0}]}).encode()
    for number in range(count):
        urlopen(Request(f"{url}/api/v1/groups/group-{number:04}/offsets", body, method="PUT")).close()
    return str(url)


def _groups_page(session: Session, *, is_large: bool, path: str = "/groups", expected: bytes = b"group-0000") -> Run:
    load = partial(_get, _groups_url(session, is_large=is_large) + path)
    if expected not in load():
        raise MeasurementError(f"the page {path} lacks {expected.decode()}")
    return lambda seconds: {VALUE: statistics.median(latencies_ms(load, seconds / 5))}


def _fill_avro(session: Session) -> None:
    """Create the topic `avro-orders`. The search for an order's number must decode each of its records."""
    broker = _broker(session, is_large=True)
    fields = {"id": "long", "status": "string", "total": "double", "note": "string"}
    schema = {"type": "record", "name": "Order", "fields": [{"name": n, "type": t} for n, t in fields.items()]}
    prefix = id_prefix(register(RegistryClient(broker.ready["http_url"]), "avro-orders-value", json.dumps(schema)).id)
    parsed = fastavro.parse_schema(schema)
    producer = Producer({"bootstrap.servers": broker.address, "enable.idempotence": True, "linger.ms": 100})
    for number in range(RECORDS // _divisor(session, is_large=True)):
        stream = io.BytesIO()
        order = {"id": 90_000_000 + number, "status": "placed", "total": 19.5, "note": "leave at the door"}
        fastavro.schemaless_writer(stream, parsed, order)
        producer.produce("avro-orders", prefix + stream.getvalue(), b"customer-%d" % (number % 1_000))
        if number % 50_000 == 49_999:
            producer.flush()
    producer.flush()


def _search(session: Session, topic: str, query: str, match_count: int) -> None:
    """Search all of a topic, and check the result."""
    url, found, scanned = _broker(session, is_large=True).ready["http_url"], 0, 0
    cursor: str | None = ""
    while cursor is not None:
        page = json.loads(_get(f"{url}/api/v1/topics/{topic}/records?{query}&cursor={cursor}"))
        cursor, found, scanned = page["next_cursor"], found + len(page["records"]), scanned + page["scanned"]
    if (found, scanned) != (match_count, RECORDS // _divisor(session, is_large=True)):
        raise MeasurementError(f"the search {query} found {found} of {scanned} records")


@cache
def _commits(session: Session) -> Run:
    """Time the one-record transactions of a librdkafka client."""
    address = _broker(session, is_large=True).address
    producer = Producer({**client_settings(address), "transactional.id": "bench", "linger.ms": 0})
    session.callback(producer.close)

    def commit() -> None:
        producer.begin_transaction()
        producer.produce("events-0000", b"x", partition=0)
        producer.commit_transaction()

    producer.init_transactions()
    producer.list_topics("events-0000")
    latencies_ms(commit, session.brief_s)
    return lambda seconds: {VALUE: p99(latencies_ms(commit, seconds))}


def _commits_during_search(topic: str, query: str, match_count: int, session: Session) -> Run:
    commits = _commits(session)

    def run(seconds: float) -> Figures:
        stop = threading.Event()

        def repeat() -> None:
            while not stop.is_set():
                _search(session, topic, query, match_count)

        with ThreadPoolExecutor(1) as pool:
            searching = pool.submit(repeat)
            try:
                figures = commits(seconds)
            finally:
                stop.set()
            searching.result()
        return figures

    return run


def _commits_during_avro_search(session: Session) -> Run:
    _fill_avro(session)
    return _commits_during_search("avro-orders", "contains=90000007", 1, session)


@cache
def _chart_sizes(session: Session) -> tuple[float, float]:
    """Return the MiB that the charts hold after a few samples, and after more samples than they keep."""
    count = TOPICS // _divisor(session, is_large=True)

    def size_after(sample_count: int) -> float:
        for _ in range(sample_count):
            broker.clock.advance_ms(trends.INTERVAL_MS)
            time.sleep(count / 8_000)  # a sample is taken in many turns of the broker's loop
        held = tracemalloc.take_snapshot().filter_traces(
            [tracemalloc.Filter(inclusive=True, filename_pattern=trends.__file__)]
        )
        return sum(each.size for each in held.traces) / 2**20

    with Broker(http=True, config={"in.memory": True}) as broker:
        fill(broker.bootstrap_servers, topic_count=count, record_count=0)
        for number in range(count):
            body = json.dumps({"offsets": [{"topic": f"events-{number:04}", "offset": 0}]}).encode()
            urlopen(Request(f"{broker.http_url}/api/v1/groups/group-{number}/offsets", body, method="PUT")).close()
        tracemalloc.start()
        try:
            return size_after(10), size_after(SAMPLES_MAX)
        finally:
            tracemalloc.stop()


def _chart_memory(index: int, session: Session) -> Run:
    size = _chart_sizes(session)[index]
    return lambda _: {VALUE: size}


def _page_row(name: str, path: str) -> Row:
    large, small = (partial(_page, path, is_large=is_large) for is_large in (True, False))
    return Row(
        f"console-{name}",
        f"The console's first page of {name}",
        "ms",
        large,
        small,
        "A tenth of the size",
        is_default=False,
    )


def _search_row(name: str, work: str, query: str, match_count: int) -> Row:
    ours = partial(_commits_during_search, "orders", query, match_count)
    return Row(
        f"console-search-{name}",
        f"Commit P99 during a search {work}",
        "ms",
        ours,
        _commits,
        "No search",
        is_default=False,
    )


ROWS: Final = (
    _page_row("topics", "/topics"),
    _page_row("records", "/topics/orders"),
    Row(
        "console-groups",
        "The console's first page of 5,000 groups",
        "ms",
        partial(_groups_page, is_large=True),
        partial(_groups_page, is_large=False),
        "500 groups",
        is_default=False,
    ),
    Row(
        "console-overview",
        "The console's overview with 5,000 groups",
        "ms",
        partial(_groups_page, is_large=True, path="/", expected=b"No group needs help"),
        partial(_groups_page, is_large=True),
        "Their list",
        is_default=False,
    ),
    _search_row("text", "for rare text", "contains=order-0000007", 1),
    _search_row("decoding", "that decodes every record", "until=1", 0),
    Row(
        "console-search-avro",
        "Commit P99 during a search that decodes a million Avro records",
        "ms",
        _commits_during_avro_search,
        _commits,
        "No search",
        rounds_max=3,
        is_default=False,
    ),
    Row(
        "console-charts",
        "Memory of the charts of 2,000 topics and 2,000 groups after 11 minutes",
        "MiB",
        partial(_chart_memory, 1),
        partial(_chart_memory, 0),
        "After a minute",
        rounds_max=1,
        is_default=False,
    ),
)
