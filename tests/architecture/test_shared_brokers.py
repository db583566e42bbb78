"""A shared broker reaches the fault points and the log of a test only if the test uses the broker."""

import pytest

from exactlog.testing import Broker
from exactlog.testing.faults import armed
from tests.support.raw_client import RawClient, frame


@pytest.fixture(scope="module")
def shared():
    with Broker(config={"in.memory": True}) as broker:
        yield broker


@pytest.mark.parametrize("is_used", [False, True])
def test_only_a_broker_that_the_test_uses_reaches_its_fault_points_and_log(request, monkeypatch, caplog, is_used):
    shared = request.getfixturevalue("shared")
    if not is_used:
        monkeypatch.delitem(request._fixture_defs, "shared")
    with armed("storage.publish.after_link", lambda: None) as action:
        shared.create_topic(f"used-{is_used}")
    with caplog.at_level("INFO", "exactlog"), RawClient(shared.port) as raw:
        raw.send_bytes(frame(b"not a request"))
        assert raw.is_closed()

    assert action.has_fired is is_used
    assert ("closing the connection" in caplog.text) is is_used
