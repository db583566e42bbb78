"""The console's first pages at two sizes, and how a search delays another client's commits.

The larger broker has 2,000 small topics and a topic with a million records. The smaller has a tenth of each.
"""

import json
import statistics
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from typing import Final
from urllib.request import urlopen

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench.loads import client_settings
from bench.rows import VALUE, Figures, MeasurementError, Row, Run, Session, latencies_ms, p99
from bench.systems import UNSYNCED, WITH_HTTP, new_broker, new_folder
from demo.served_broker import ServedBroker

TOPICS = 2_000
RECORDS = 1_000_000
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
    return session.enter_context(new_broker(session, *WITH_HTTP, data=data))


def _get(url: str) -> bytes:
    with urlopen(url) as response:
        return bytes(response.read())


def _page(path: str, session: Session, *, is_large: bool) -> Run:
    load = partial(_get, _broker(session, is_large=is_large).ready["http_url"] + path)
    load()
    return lambda seconds: {VALUE: statistics.median(latencies_ms(load, seconds / 5))}


def _search(session: Session, query: str, match_count: int) -> None:
    """Search all of `orders`, and check the result."""
    url, found, scanned = _broker(session, is_large=True).ready["http_url"], 0, 0
    cursor: str | None = ""
    while cursor is not None:
        page = json.loads(_get(f"{url}/api/v1/topics/orders/records?{query}&cursor={cursor}"))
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


def _commits_during_search(query: str, match_count: int, session: Session) -> Run:
    commits = _commits(session)

    def run(seconds: float) -> Figures:
        stop = threading.Event()

        def repeat() -> None:
            while not stop.is_set():
                _search(session, query, match_count)

        with ThreadPoolExecutor(1) as pool:
            searching = pool.submit(repeat)
            try:
                figures = commits(seconds)
            finally:
                stop.set()
            searching.result()
        return figures

    return run


def _page_row(name: str, path: str) -> Row:
    large, small = (partial(_page, path, is_large=is_large) for is_large in (True, False))
    return Row(f"console-{name}", f"The console's first page of {name}", "ms", large, small, "A tenth of the size")


def _search_row(name: str, work: str, query: str, match_count: int) -> Row:
    ours = partial(_commits_during_search, query, match_count)
    return Row(f"console-search-{name}", f"Commit P99 during a search {work}", "ms", ours, _commits, "No search")


ROWS: Final = (
    _page_row("topics", "/topics"),
    _page_row("records", "/topics/orders"),
    _search_row("text", "for rare text", "contains=order-0000007", 1),
    _search_row("decoding", "that decodes every record", "until=1", 0),
)
