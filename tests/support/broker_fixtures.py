"""Fixtures for raw protocol tests. Each `conftest.py` imports those that its directory uses."""

import pytest

from exactlog.testing import Broker
from tests.support.raw_client import RawClient

NO_RETENTION = {"retention.check.interval.ms": 2**31 - 1}
"""Disables retention, which could otherwise delete a test's old records when time passes or a test moves the clock."""
KAFKA_EXPIRY = {
    "retention.ms": 7 * 86_400_000,
    "offsets.retention.minutes": 7 * 24 * 60,
    "transactional.id.expiration.ms": 7 * 86_400_000,
}
"""Apache Kafka's defaults, under which records, idle groups and idle transactional ids expire after a week."""
CHECKS_REPLICAS = {"replication.factor.check.enable": True}
"""Makes a test broker reject too many replicas, as a server and Apache Kafka do."""


@pytest.fixture(scope="module")
def broker():
    """The broker of one test file. It runs in memory, because the tests that use it check only its responses."""
    with Broker(config={"in.memory": True, **NO_RETENTION, **CHECKS_REPLICAS}) as running:
        yield running


@pytest.fixture
def connect(broker):
    """Return a function that opens a connection to the broker. Connections are closed after the test."""
    clients = []

    def open_connection():
        clients.append(RawClient(broker.port))
        return clients[-1]

    yield open_connection
    for client in clients:
        client.close()


@pytest.fixture
def raw(connect):
    """A connection."""
    return connect()


@pytest.fixture
def topic(raw):
    """A topic of one partition that no other test uses."""
    return raw.create_topic()


@pytest.fixture(scope="module")
def exactlog_broker():
    """Overrides the plugin's broker with one that has no retention, for tests that advance its clock."""
    with Broker(config=NO_RETENTION | CHECKS_REPLICAS) as running:
        yield running
