"""A scrape has every group, at a cost that does not grow by a request for each."""

import asyncio
import threading
from contextlib import closing
from http.client import HTTPConnection

import pytest
from prometheus_client.parser import text_string_to_metric_families

from exactlog.cli.main import main
from exactlog.core.group.classic_group import ClassicGroup
from exactlog.http import group_metrics, monitoring, trends
from exactlog.http.operations import groups
from exactlog.testing import Broker
from tests.http.support import Http, commit_offset, commit_offset_in_transaction, transact
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_groups import Member, commit, form_group
from tests.support.waiting import TIMEOUT_S, wait_until


@pytest.fixture
def broker():
    with Broker(http=True) as running:
        yield running


def scrape(broker):
    """Return the samples' values by family and group. Each family must be in one piece."""
    families = list(text_string_to_metric_families(Http(broker.http_url).get("/metrics").body.decode()))
    assert len({family.name for family in families}) == len(families)
    return {
        family.name: {each.labels.get("consumergroup"): each.value for each in family.samples} for family in families
    }


def test_scrape_has_every_group_without_any_kafka_request_for_them(broker):
    offsets = {f'{number} "é\\\n'.ljust(900): number % 4 for number in range(150)}
    with RawClient(broker.port) as raw:
        topic = raw.create_topic()
        raw.produce(topic, batch_of(b"a", b"b", b"c"))
        for group, offset in offsets.items():
            commit(raw, group, topic, offset)

    found = scrape(broker)

    assert found["kafka_consumergroup_current_offset"] == offsets
    assert found["kafka_consumergroup_lag"] == {group: 3 - offset for group, offset in offsets.items()}
    assert found["kafka_consumergroup_lag_sum"] == found["kafka_consumergroup_lag"]
    assert found["kafka_consumergroup_members"] == dict.fromkeys(offsets, 0)
    assert not any(value for name, value in broker.metrics().items() if "OffsetFetch" in name)


def test_scrape_omits_only_the_oldest_of_many_abandoned_groups(broker, monkeypatch):
    monkeypatch.setattr(group_metrics, "ABANDONED_GROUPS_MAX", 1)
    broker.create_topic("orders")
    commit_offset_in_transaction(broker, "billing", "orders", 0)
    for group in ("exactlog-reader-lake", "first", "second", "third"):
        commit_offset(broker, group, "orders", 0)
        broker.clock.advance_ms(8 * 86_400_000)
    commit_offset(broker, "first", "orders", 0)

    found = scrape(broker)

    assert set(found["kafka_consumergroup_lag"]) == {"billing", "exactlog-reader-lake", "first", "third"}
    assert found["exactlog_groups_omitted"] == {None: 1}


def test_old_groups_do_not_take_the_lag_charts_of_new_and_running_ones(broker, monkeypatch):
    monkeypatch.setattr(trends, "SERIES_MAX", 2)
    charted = []
    begin = trends.Trends._begin
    monkeypatch.setattr(trends.Trends, "_begin", lambda self: (charted.append(set(self.lag)), begin(self)))
    with RawClient(broker.port) as raw:
        topic = raw.create_topic()
        form_group(Member(raw, "running"))
        for group in ("older", "old", "new"):
            commit(raw, group, topic, 0)
        for _ in range(2):
            broker.clock.advance_ms(trends.INTERVAL_MS)
        wait_until(lambda: charted and "new" in charted[-1])

    assert charted[-1] == {"running", "new"}


def test_groups_with_members_and_then_the_newest_get_the_exact_lags(broker, monkeypatch):
    monkeypatch.setattr(groups, "LAG_BATCHES_MAX", 4)  # each count reads one batch and its marker
    with RawClient(broker.port) as raw:
        topic = raw.create_topic()
        transact(broker, "t", topic.name, "a", "b", "c", end="commit")
        wait_until(lambda: raw.fetch(topic, 0).last_stable_offset == 4)
        for offset, group in enumerate(("working", "earlier", "later")):
            commit(raw, group, topic, offset)
            broker.clock.advance_ms(10)
        form_group(Member(raw, "working"))

        found = scrape(broker)

    assert found["kafka_consumergroup_lag"] == {"working": 3, "later": 1, "earlier": 2 + 1}
    assert found["exactlog_groups_with_estimated_lag"] == {None: 1}


def test_scrape_ends_when_its_client_disconnects(broker, monkeypatch):
    has_begun, has_ended = threading.Event(), threading.Event()

    async def measure_forever(_caller):
        has_begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            has_ended.set()

    monkeypatch.setattr(monitoring, "measure_groups", measure_forever)
    with closing(HTTPConnection(*Http(broker.http_url).address)) as connection:
        connection.request("GET", "/metrics")
        assert has_begun.wait(TIMEOUT_S)

    assert has_ended.wait(TIMEOUT_S)


def test_scrape_does_not_visit_the_records_of_loaded_files(broker, monkeypatch):
    with RawClient(broker.port) as raw:
        topic = raw.create_topic()
    for group in ("billing", "gone", "exactlog-sink-file-1", "exactlog-sink-file-2"):
        commit_offset(broker, group, topic.name, 0)
    assert main(["group", "delete", "gone", "--yes", "-b", broker.bootstrap_servers]) == 0
    visited = set()

    def spy(group, name):
        visited.add(object.__getattribute__(group, "group_id"))
        return object.__getattribute__(group, name)

    with monkeypatch.context() as patch:
        patch.setattr(ClassicGroup, "__getattribute__", spy)
        assert scrape(broker)["kafka_consumergroup_members"] == {"billing": 0}

    assert visited == {"billing"}
