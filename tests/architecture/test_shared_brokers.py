"""A fault point applies to a shared broker only in a test that uses the broker."""

import pytest

from exactlog.testing import Broker
from exactlog.testing.faults import armed


@pytest.fixture(scope="session")
def shared():
    with Broker(config={"in.memory": True}) as broker:
        yield broker


@pytest.mark.parametrize("is_used", [False, True])
def test_only_a_broker_that_the_test_uses_reaches_its_fault_points(request, shared, monkeypatch, is_used):
    if not is_used:
        monkeypatch.delitem(request.node.funcargs, "shared")
    with armed("storage.publish.after_link", lambda: None) as action:
        shared.create_topic(f"used-{is_used}")

    assert action.has_fired is is_used
