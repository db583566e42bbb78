"""Measure the console's first pages at two sizes, and how a search delays another client's commits.

The larger broker has 2,000 small topics and a topic with a million records. The smaller has a tenth of
each. A librdkafka client commits one-record transactions, alone and while the million records are searched in a loop.
"""

import argparse
import json
import os
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench.quantiles import last_quantile
from demo.served_broker import ServedBroker

TOPICS = 2_000
RECORDS = 1_000_000
PAGES = {"topics": "/topics", "records": "/topics/orders"}
SEARCHES = {
    "for text that one record has": ("contains=order-0000007", 1),
    "that decodes every record": ("until=1", 0),
}
PAGE_RATIO_MAX = 1.5
P99_RATIO_MAX = 2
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


def page_ms(url: str) -> float:
    began = time.perf_counter()
    with urlopen(url) as response:
        response.read()
    return (time.perf_counter() - began) * 1000


def search(url: str, query: str, match_count: int) -> float:
    """Search all of `orders`, check the result, and return the seconds that it took."""
    began, found, scanned = time.perf_counter(), 0, 0
    cursor: str | None = ""
    while cursor is not None:
        with urlopen(f"{url}/api/v1/topics/orders/records?{query}&cursor={cursor}") as response:
            page = json.load(response)
        cursor, found, scanned = page["next_cursor"], found + len(page["records"]), scanned + page["scanned"]
    if (found, scanned) != (match_count, RECORDS):
        raise RuntimeError(f"the search {query} found {found} of {scanned} records")
    return time.perf_counter() - began


def commit_ms(producer: Producer, seconds: float) -> list[float]:
    times, end = [], time.perf_counter() + seconds
    while (began := time.perf_counter()) < end:
        producer.begin_transaction()
        producer.produce("events-0000", b"x", partition=0)
        producer.commit_transaction()
        times.append((time.perf_counter() - began) * 1000)
    return times


def commit_ms_during_search(producer: Producer, url: str, name: str, seconds: float) -> list[float]:
    stop = threading.Event()

    def repeat() -> None:
        while not stop.is_set():
            search(url, *SEARCHES[name])

    with ThreadPoolExecutor(1) as pool:
        searching = pool.submit(repeat)
        try:
            times = commit_ms(producer, seconds)
        finally:
            stop.set()
        searching.result()
    return times


def compare_pages(small: str, large: str) -> bool:
    is_met = True
    for name, path in PAGES.items():
        first = page_ms(small + path), page_ms(large + path)
        runs = [(page_ms(small + path), page_ms(large + path)) for _ in range(31)]
        low, high = map(statistics.median, zip(*runs, strict=True))
        print(
            f"first page of {name}: {low:.1f} ms, and {high:.1f} ms at ten times the size, ratio {high / low:.2f} "
            f"(after a restart: {first[0]:.0f} and {first[1]:.0f} ms)"
        )
        is_met &= high <= PAGE_RATIO_MAX * low
    return is_met


def compare_commits(broker: ServedBroker, seconds: float) -> bool:
    url = broker.ready["http_url"]
    alone_s = {name: search(url, *case) for name, case in SEARCHES.items()}
    producer = Producer({"bootstrap.servers": broker.address, "transactional.id": "bench", "linger.ms": 0})
    producer.init_transactions()
    producer.list_topics("events-0000")
    commit_ms(producer, 1)
    alone: list[float] = []
    during: dict[str, list[float]] = {name: [] for name in SEARCHES}
    for _ in range(3):  # alternate the cases, so that a change in the machine's load affects all of them
        alone += commit_ms(producer, seconds)
        for name in SEARCHES:
            during[name] += commit_ms_during_search(producer, url, name, seconds)
    base = last_quantile(alone, n=100)
    print(f"commit P99 without a search: {base:.2f} ms")
    for name, times in during.items():
        p99 = last_quantile(times, n=100)
        print(f"commit P99 during a search {name}: {p99:.2f} ms, ratio {p99 / base:.2f} (alone: {alone_s[name]:.2f} s)")
    return all(last_quantile(times, n=100) <= P99_RATIO_MAX * base for times in during.values())


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=2, help="duration of one run of commits (default: 2)")
    seconds = parser.parse_args().seconds
    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as name, ExitStack() as stack:
        brokers, log = [], Path(name) / "log"
        for divisor in (10, 1):
            data = Path(name) / f"data-{divisor}"
            with ServedBroker(data, log=log, options=("--flush-mode", "none")) as filled:
                fill(filled.address, topic_count=TOPICS // divisor, record_count=RECORDS // divisor)
            brokers.append(stack.enter_context(ServedBroker(data, log=log, options=("--http-port", "0"))))
        os.sync()  # otherwise the first commits would wait for the unsynced topics
        is_met = compare_pages(*(broker.ready["http_url"] for broker in brokers))
        is_met &= compare_commits(brokers[1], seconds)
    print(f"targets (pages at most {PAGE_RATIO_MAX}, P99 at most {P99_RATIO_MAX}): {'met' if is_met else 'MISSED'}")
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
