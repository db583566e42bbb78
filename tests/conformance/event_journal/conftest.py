"""One in-memory broker per module. Each test uses its own topic."""

from itertools import count

import pytest

from exactlog.testing import Broker
from tests.conformance.event_journal.replication_stages import FOR_EVER
from tests.conformance.event_journal.scripts import Log
from tests.support.broker_fixtures import NO_RETENTION

_numbers = count()


@pytest.fixture(scope="module")
def broker():
    with Broker(config={"in.memory": True, **NO_RETENTION}) as broker:
        yield broker


@pytest.fixture
def log_url(broker):
    return f"kafka://{broker.bootstrap_servers}"


@pytest.fixture
def log(broker, log_url):
    name = f"parity-{next(_numbers)}"
    broker.create_topic(name, partitions=1, config=FOR_EVER)
    return Log(name, log_url)
