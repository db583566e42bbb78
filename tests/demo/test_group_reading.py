"""The demo retries an offset fetch with a new client if it gets no response."""

import pytest

from demo import group_reading
from demo.exchange import create_topic
from demo.group_reading import Committed
from demo.story import DemoFailedError
from exactlog.testing import Broker

pytestmark = pytest.mark.xdist_group("own_spark")

HOUR_MS = 3_600_000


class Place:
    """A stand-in for the demo's broker that has only the address, which `create_topic` needs."""

    def __init__(self, broker: Broker) -> None:
        self.address = broker.bootstrap_servers


def test_offset_fetch_that_hangs_is_retried_with_a_new_client(
    exactlog_own_broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(group_reading, "CLIENTS_MAX", int(group_reading.CLIENT_SECONDS_MAX))  # one second per client
    create_topic(Place(exactlog_own_broker))
    committed = Committed(exactlog_own_broker.bootstrap_servers, "readers")

    with exactlog_own_broker.faults.delay("OffsetFetch", HOUR_MS, times=2) as fault:
        assert committed.count() == 0
        assert fault.hits == 2


def test_offset_fetch_fails_when_every_client_times_out(
    exactlog_own_broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(group_reading, "CLIENT_SECONDS_MAX", 3)
    create_topic(Place(exactlog_own_broker))
    committed = Committed(exactlog_own_broker.bootstrap_servers, "readers")

    with (
        exactlog_own_broker.faults.delay("OffsetFetch", HOUR_MS),
        pytest.raises(DemoFailedError, match=r"readers\b.*\b3 s"),
    ):
        committed.count()
