"""A broker for the tests of the eventsourcing persistence module."""

import pytest

from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY


@pytest.fixture
def running_broker(tmp_path):
    with Broker(tmp_path / "broker", config=KAFKA_EXPIRY) as broker:
        yield broker
