"""Each client copies a topic through a consumer group and transactions, while the leader's process is killed."""

import uuid

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from demo.served_cluster import NODE_IDS, ServedCluster
from tests.cluster.support import WAIT_S, new_producer, numbered, produce, values_of
from tests.conformance.clients.adapters import CLIENTS
from tests.conformance.clients.client_interface import Copying
from tests.conformance.clients.copiers import Copier
from tests.peers.gate import skip_without_peer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("etcd")]


@pytest.fixture(scope="module")
def cluster(etcd, tmp_path_factory):
    with ServedCluster(tmp_path_factory.mktemp("cluster"), etcd.url, name="clients") as running:
        yield running


class InterruptedCopier(Copier):
    """Calls `interruption` once, after the broker has the writes of a transaction and before the commit."""

    interruption = None

    def wait_until_open(self):
        values = super().wait_until_open()
        if self.interruption is not None:
            self.interruption, interruption = None, self.interruption
            interruption()
        return values


@pytest.mark.parametrize("client", ["confluent-kafka", "java-4.4", "franz-go", "aiokafka"])
def test_open_transaction_commits_on_the_next_leader(cluster, client):
    name, records, leader = uuid.uuid4().hex, numbered(0, 60), cluster.wait_in_sync()
    how = Copying(source=f"{name}-from", target=f"{name}-to", group=name, transactional_id=name)
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
    for future in admin.create_topics([NewTopic(how.source, 1, 3), NewTopic(how.target, 1, 3)]).values():
        future.result(WAIT_S)
    produce(new_producer(cluster.bootstrap_servers), how.source, records)
    with skip_without_peer():
        command = CLIENTS[client].copy_command(cluster.members[min(set(NODE_IDS) - {leader})].address)
    try:
        with InterruptedCopier(command, how) as copier:
            copied = copier.copy_some()
            copier.interruption = cluster.members[leader].kill
            while len(copied) < len(records):
                copied += copier.copy_some()
        assert cluster.leader != leader
        assert values_of(cluster.bootstrap_servers, how.target) == copied == records
    finally:
        if cluster.members[leader].has_ended:
            wait_until(lambda: cluster.leader != leader)
            cluster.members[leader].start()
