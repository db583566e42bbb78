"""Fixtures for the projection tests."""

import pytest

from exactlog.journal.projections import partition_worker
from exactlog.testing import Broker
from tests.support.broker_fixtures import NO_RETENTION
from tests.unit.journal.projections.views import PostgresView, SqliteView, TopicView

POSTGRES = pytest.param("postgres", marks=pytest.mark.peer)


@pytest.fixture(scope="module")
def broker():
    with Broker(config={"in.memory": True, "group.initial.rebalance.delay.ms": 0, **NO_RETENTION}) as broker:
        yield broker


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(partition_worker, "_BACKOFF_S", partition_worker._BACKOFF_S._replace(first=0.001))


@pytest.fixture
def sqlite_view(tmp_path):
    return SqliteView(tmp_path / "view.db")


@pytest.fixture
def postgres_view(postgresql):
    return PostgresView(postgresql)


@pytest.fixture
def topic_view(broker, journals, topic):
    broker.create_topic(f"view-{topic}.out")
    return TopicView(journals, f"view-{topic}.out")


@pytest.fixture(params=["sqlite", POSTGRES])
def sql_view(request):
    return request.getfixturevalue(f"{request.param}_view")


@pytest.fixture(params=["sqlite", "topic", POSTGRES])
def view(request, journals):  # an async fixture cannot be requested dynamically
    return request.getfixturevalue(f"{request.param}_view")
