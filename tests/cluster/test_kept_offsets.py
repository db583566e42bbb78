"""A new leader knows which offsets were committed in a transaction."""

import pytest

from exactlog.testing import Cluster
from exactlog.testing.clock import MovableClock, RealClock
from tests.cluster.support import FAST
from tests.http.support import commit_offset, commit_offset_in_transaction, with_client
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def test_new_leader_expires_only_plain_offsets(monkeypatch):
    clock = MovableClock(RealClock())
    monkeypatch.setattr("exactlog.testing.cluster.RealClock", lambda: clock)
    with Cluster(config=FAST | KAFKA_EXPIRY | {"offsets.retention.check.interval.ms": 100}) as cluster:

        def group_ids():
            return [
                each.group_id for each in with_client(cluster.bootstrap_servers, lambda client: client.list_groups())
            ]

        with_client(cluster.bootstrap_servers, lambda client: client.create_topic("orders", partitions=1))
        commit_offset_in_transaction(cluster, "billing", "orders", 0)
        commit_offset(cluster, "plain", "orders", 0)
        cluster.kill(cluster.leader)
        assert group_ids() == ["billing", "plain"]

        clock.advance_ms(8 * 86_400_000)

        assert wait_until(group_ids, accept=lambda found: "plain" not in found) == ["billing"]
