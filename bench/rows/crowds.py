"""What crowds cost the broker: memory for many readers, and a scrape with many idle groups."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, seconds_of
from bench.harness.systems import WITH_HTTP, new_broker, new_folder, processor_ms
from bench.rows.baseline import PEER, baseline_checkout
from demo.served_broker import ServedBroker
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from tests.peers import PROJECT
from tests.peers.probe import peak_mb
from tests.support import reader_crowds as crowds

_PAUSE: Final = "pause_ms"
_COMMITTERS: Final = 20

Measure = Callable[[Session, ServedBroker, Path], Figures]


def _replay(session: Session, broker: ServedBroker, data: Path) -> Figures:
    crowds.evict_from_page_cache(data)
    crowds.read_together(broker.port, [crowds.fetch_from_start()] * session.size(150, quick=5))
    return {VALUE: peak_mb(broker.ready["pid"])}


def _stall(session: Session, broker: ServedBroker, _: Path) -> Figures:
    with crowds.stalled_reads(broker.ready["http_url"], crowds.LARGE_READ, session.size(200, quick=5), together=False):
        return {VALUE: peak_mb(broker.ready["pid"])}


def _scrape(session: Session, broker: ServedBroker, _: Path) -> Figures:
    count = session.size(10_000, quick=100)
    with crowds.connected(broker.port) as other, ThreadPoolExecutor(_COMMITTERS) as threads:
        list(
            threads.map(
                partial(_commit_all, broker.port), (range(first, count, _COMMITTERS) for first in range(_COMMITTERS))
            )
        )
        time.sleep(session.options.seconds)  # the broker publishes the commits
        began_ms = processor_ms(broker.ready["pid"])
        scraping = threads.submit(_get_metrics, broker.ready["http_url"])
        pause_s = 0.0
        while not scraping.done() or not pause_s:
            pause_s = max(pause_s, seconds_of(lambda: other.ask(ApiVersionsRequest(), 0)))
            time.sleep(0.01)
    if scraping.result().count(b"\nkafka_consumergroup_lag{") != count * crowds.PARTITIONS:
        raise MeasurementError("the scrape lacks the lag of some groups")
    return {VALUE: processor_ms(broker.ready["pid"]) - began_ms, _PAUSE: pause_s * 1000}


def _commit_all(port: int, numbers: range) -> None:
    with crowds.connected(port) as committer:
        for number in numbers:
            committer.ask(_commit(number), 8)


def _commit(number: int) -> OffsetCommitRequest:
    """Return a group's commit. The groups are at a thousand different offsets."""
    parts = tuple(
        OffsetCommitRequestPartition(partition_index=index, committed_offset=number % 1_000)
        for index in range(crowds.PARTITIONS)
    )
    topic = OffsetCommitRequestTopic(name=crowds.TOPIC, partitions=parts)
    return OffsetCommitRequest(group_id=f"job-{number}", topics=(topic,))


def _get_metrics(url: str) -> bytes:
    with closing(HTTPConnection(urlsplit(url).netloc)) as connection:
        connection.request("GET", "/metrics")
        return connection.getresponse().read()


def _side(measure: Measure, session: Session, *, is_baseline: bool) -> Run:
    checkout = baseline_checkout(session) if is_baseline else PROJECT

    def run(_seconds: float) -> Figures:
        data = new_folder() / "data"
        with new_broker(session, *WITH_HTTP, data=data, checkout=checkout) as broker:
            crowds.fill_topic(broker.port)
            return measure(session, broker, data)

    return run


_OURS: Final = {each: partial(_side, each, is_baseline=False) for each in (_replay, _stall, _scrape)}
_BASELINE: Final = {each: partial(_side, each, is_baseline=True) for each in _OURS}
_FIGURES: Final = (
    ("replay", "Peak memory with 150 replaying consumers, cold cache", "MB", _replay, VALUE),
    ("http", "Peak memory with 200 stalled HTTP reads", "MB", _stall, VALUE),
    ("scrape", "Processor time of a scrape with 10,000 idle groups of 12 offsets", "ms", _scrape, VALUE),
    ("pause", "Longest wait of another client during that scrape", "ms", _scrape, _PAUSE),
)

ROWS: Final = (
    *(
        Row(f"crowd-{name}", work, unit, _OURS[measure], figures=(key, key), is_default=False, rounds_max=1)
        for name, work, unit, measure, key in _FIGURES
    ),
    *(
        Row(
            f"baseline-crowd-{name}",
            work,
            unit,
            _OURS[measure],
            _BASELINE[measure],
            PEER,
            (key, key),
            is_default=False,
            rounds_max=1,
        )
        for name, work, unit, measure, key in _FIGURES
    ),
)
