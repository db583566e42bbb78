"""A broker for the tests of the eventsourcing persistence module."""

import pytest

from exactlog.testing import Broker


@pytest.fixture
def running_broker(tmp_path):
    with Broker(tmp_path / "broker") as broker:
        yield broker
