"""A test that holds a timer does not stall a broker that outlives the test."""

import time

from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from tests.support.held_timers import hold_publications


def test_held_publication_runs_after_the_patch_is_undone(tmp_path, monkeypatch):
    def version():
        return open_table(tmp_path / "topic=orders-part=0").snapshot().version

    with Broker(tmp_path, config={"commit.engine": "journal"}) as broker:
        broker.create_topic("orders")
        with monkeypatch.context() as patch:
            hold_publications(patch)
            broker.produce("orders", "a")
            time.sleep(0.3)  # several times the usual delay
            assert version() == 0

    assert version() == 1
