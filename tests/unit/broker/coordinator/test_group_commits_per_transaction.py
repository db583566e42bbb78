"""The number of rounds that each EndTxn strategy needs for one transaction in a loop."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.testing import Broker
from tests.support.held_timers import hold_deferred_writes
from tests.support.raw_client import RawClient
from tests.support.raw_transactions import COMMIT, TransactionalProducer

NONE = ErrorCode.NONE
TRANSACTIONS = 10


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """Make deferred writes and requests wait for the next round, however late it is."""
    monkeypatch.setattr("exactlog.core.transaction.deferred_requests.DEFERRED_REQUEST_MS_MAX", 3_600_000)
    hold_deferred_writes(monkeypatch)


@pytest.mark.parametrize(
    ("config", "rounds"),
    [
        ({"flush.mode": "none"}, 2),  # one for the data, one for the outcome and its markers
        ({"flush.mode": "interval"}, 2),
        ({"commit.engine": "journal"}, 2),
        ({"commit.engine": "files"}, 3),  # a crash can persist any subset of a round
    ],
)
def test_transaction_takes_the_minimum_number_of_rounds_for_its_strategy(tmp_path, config, rounds):
    with Broker(tmp_path / "data", config=config) as broker:
        raw = RawClient(broker.port)
        topic = raw.create_topic("topic", partitions=2)
        producer = TransactionalProducer(raw, "mine")
        assert producer.init() is NONE
        counts = []
        for number in range(1 + TRANSACTIONS):
            assert producer.produce((topic, 0, b"%d" % number), (topic, 1, b"%d" % number)) == [NONE, NONE]
            counts.append(broker.metrics()["exactlog_rounds_total"])  # no write is in flight
            assert producer.end(COMMIT) is NONE
        raw.close()

    assert counts[-1] - counts[0] == rounds * TRANSACTIONS
