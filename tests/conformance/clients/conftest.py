"""Fixtures that run each test against exactlog with every client that supports it (see `adapters.py`).

With `--long`, the tests also run against Apache Kafka, which confirms that they expect Kafka's behavior.
"""

import asyncio
import contextlib
import time
import uuid

import pytest

from exactlog.client.adapters import connect
from tests.conformance.clients.adapters import CLIENTS, FEATURES
from tests.conformance.clients.client_interface import Membership
from tests.conformance.clients.kafka_python_adapter import kafka
from tests.conformance.clients.members import Members
from tests.peers.gate import skip_without_peer
from tests.support.broker_fixtures import exactlog_broker  # noqa: F401  a fixture
from tests.support.waiting import wait_until

BROKER_MARKS = {"exactlog": (), "apache-kafka": (pytest.mark.peer,)}


def pytest_configure(config):
    config.addinivalue_line("markers", "needs(*features): run the test with each client that has these features")
    config.addinivalue_line("markers", "only_exactlog: do not run the test against Apache Kafka")


def pytest_generate_tests(metafunc):
    brokers = ["exactlog"]
    if metafunc.config.getoption("--long") and not metafunc.definition.get_closest_marker("only_exactlog"):
        brokers.append("apache-kafka")
    if "broker_name" in metafunc.fixturenames:  # otherwise the test starts its own broker
        metafunc.parametrize("broker_name", [pytest.param(name, marks=BROKER_MARKS[name]) for name in brokers])
    if "client_name" in metafunc.fixturenames:
        needed = {feature for mark in metafunc.definition.iter_markers("needs") for feature in mark.args}
        assert needed, "the test must list its features in a needs marker"
        assert needed <= FEATURES, needed - FEATURES
        able = {name: client for name, client in CLIENTS.items() if needed.isdisjoint(client.cannot)}
        marks = {name: [pytest.mark.peer] if client.is_peer else [] for name, client in able.items()}
        metafunc.parametrize("client_name", [pytest.param(name, marks=marks[name]) for name in able])


@pytest.fixture(scope="session")
def judge(apache_kafka):
    """Apache Kafka with its coordinators loaded. Kafka creates them only on first use."""
    with contextlib.closing(
        kafka.KafkaConsumer(bootstrap_servers=apache_kafka.bootstrap_servers, group_id="first")
    ) as first:
        first.committed(kafka.TopicPartition("none", 0))
    asyncio.run(ask_every_transaction_coordinator(apache_kafka.bootstrap_servers))
    return apache_kafka


async def ask_every_transaction_coordinator(bootstrap_servers):
    """Load every transaction coordinator.

    The client retries while a coordinator is unavailable or loading. 200 ids reach every partition of the state topic.
    """
    async with connect(f"kafka://{bootstrap_servers}") as client:
        await client.describe_transactions([f"first-{number}" for number in range(200)])


@pytest.fixture
def bootstrap_servers(request, broker_name):
    """The address of the broker under test."""
    fixture = {"exactlog": "exactlog_broker", "apache-kafka": "judge"}[broker_name]
    return request.getfixturevalue(fixture).bootstrap_servers


@pytest.fixture(scope="module")
def open_clients():
    """Open adapters and cache them for the file, because a client program takes about a second to start."""
    with contextlib.ExitStack() as stack:
        opened = {}

        def open_client(name, address):
            if (name, address) not in opened:
                with skip_without_peer():
                    adapter = CLIENTS[name].open(address)
                stack.callback(getattr(adapter, "close", lambda: None))
                opened[name, address] = adapter
            return opened[name, address]

        yield open_client


@pytest.fixture
def client(open_clients, client_name, bootstrap_servers):
    """The client under test, connected to the broker under test."""
    return open_clients(client_name, bootstrap_servers)


@pytest.fixture
def client_of_its_own(client_name):
    """Open the client for a broker that the test started: ``with client_of_its_own(address) as client``."""

    @contextlib.contextmanager
    def opened(bootstrap_servers):
        with skip_without_peer():
            client = CLIENTS[client_name].open(bootstrap_servers)
        try:
            yield client
        finally:
            getattr(client, "close", lambda: None)()

    return opened


@pytest.fixture
def control(open_clients, bootstrap_servers):
    """A reference client for setup and for checking results."""
    return open_clients("confluent-kafka", bootstrap_servers)


@pytest.fixture
def let_time_pass(request, broker_name):
    """Return a function that advances exactlog's clock. For Apache Kafka it does nothing, and the test waits."""
    return request.getfixturevalue("exactlog_broker").clock.advance_ms if broker_name == "exactlog" else lambda _: None


@pytest.fixture
def now_ms(request, broker_name):
    """Return a function that reads the broker's clock, which other tests may have advanced."""
    if broker_name == "exactlog":
        return request.getfixturevalue("exactlog_broker").clock.now_ms
    return lambda: time.time_ns() // 1_000_000


@pytest.fixture
def found(broker_name):
    """Return a function that checks a condition.

    It checks exactlog immediately. It polls Apache Kafka, which responds before its broker's metadata is updated.
    """

    def holds(condition):
        return wait_until(condition) if broker_name == "apache-kafka" else condition()

    return holds


@pytest.fixture
def new_name():
    """A name that no topic or group uses."""
    return f"client-{uuid.uuid4().hex}"


@pytest.fixture
def topic(client, new_name):
    """A topic with one partition, created by the client under test."""
    client.create_topic(new_name)
    return new_name


@pytest.fixture
def members():
    """The members of this test's group."""
    with Members() as all_of_them:
        yield all_of_them


@pytest.fixture
def join(members, bootstrap_servers, new_name):
    """Return a function that starts a member: ``join(client_name, client_id, topics, **membership)``."""

    def join_group(client_name, client_id, topics, **more):
        with skip_without_peer():
            command = CLIENTS[client_name].member_command(bootstrap_servers)
        return members.join(command, Membership(topics=topics, group=new_name, client_id=client_id, **more))

    return join_group
