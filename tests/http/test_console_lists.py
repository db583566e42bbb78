"""The console's sorted lists and charts, without a browser."""

import re

import pytest

from exactlog.http.activity import SAMPLES_MAX
from exactlog.http.trends import INTERVAL_MS, Series
from tests.http.support import commit_offset
from tests.support.waiting import wait_until


@pytest.fixture(scope="module", autouse=True)
def _shop(broker, http):
    for name, count in (("a", 2), ("b", 30), ("c", 10)):
        broker.create_topic(name, 2)
        http.append(name, "read", "unread")
        http.append(name, *["unread"] * count, partition=1)
        commit_offset(broker, name, name, 1)


def text_of(http, path):
    return " ".join(re.sub("<[^>]*>", " ", http.get(path).body.decode()).split())


@pytest.mark.parametrize(
    ("path", "order"), [("/topics?sort=-size", "bca"), ("/topics?sort=-name", "cba"), ("/groups?sort=unread", "acb")]
)
def test_list_is_sorted_by_a_column(http, path, order):
    assert re.findall(r'scope="row"><a [^>]*>(?:<bdi>)?(\w)<', http.get(path).body.decode()) == list(order)


def test_group_lag_and_its_chart_count_a_partition_without_a_commit(broker, http):
    broker.clock.advance_ms(INTERVAL_MS)
    wait_until(lambda: "Unread 31 Lag 31 offsets" in text_of(http, "/group?id=b"))
    assert "b:1 no commit" in text_of(http, "/group?id=b")
    assert http.get("groups/b").json["unread"] == 1


def test_series_keeps_only_its_newest_values():
    series = Series()
    for value in range(1_000):
        series.add(value)
    assert series.values() == list(range(1_000 - SAMPLES_MAX, 1_000))
