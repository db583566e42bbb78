"""Each client's transactions and group members continue when the leader's process is killed."""

import signal
import time
import uuid

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from demo.served_cluster import NODE_IDS, ServedCluster
from tests.cluster.support import WAIT_S, new_producer, numbered, produce, values_of
from tests.conformance.clients.adapters import CLIENTS
from tests.conformance.clients.client_interface import SESSION_TIMEOUT_MS, Copying, Membership
from tests.conformance.clients.copiers import Copier
from tests.conformance.clients.members import Members
from tests.peers.gate import skip_without_peer
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.peer,
    pytest.mark.xdist_group("etcd"),
    pytest.mark.parametrize("client", ["confluent-kafka", "java-4.4", "franz-go", "aiokafka"]),
]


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


def test_new_busy_and_resubscribed_members_consume_after_a_long_failover(cluster, etcd, client, tmp_path):
    leader = cluster.wait_in_sync()
    orders, refunds = f"{client}-orders", f"{client}-refunds"
    for topic in (orders, refunds):
        produce(new_producer(cluster.bootstrap_servers), topic, [b"before"])
    with skip_without_peer():
        command = CLIENTS[client].member_command(cluster.bootstrap_servers)
    busy_file = tmp_path / "busy"
    busy_file.touch()

    def join(name, topic, **options):
        return members.join(command, Membership([topic], f"{client}-{name}", name, **options))

    with Members() as members:
        busy = join("busy", orders, instance_id="a", busy_file=str(busy_file))
        moved = join("moved", orders, instance_id="a", session_timeout_ms=300_000)
        members.wait_until(lambda: busy.committed and moved.committed)
        moved.kill()
        etcd.send_signal(signal.SIGSTOP)  # no member can take over
        try:
            cluster.members[leader].kill()
            new = join("new", orders)
            moved = join("moved", refunds, instance_id="a")
            time.sleep(2 * SESSION_TIMEOUT_MS / 1000)  # the clients measure their sessions in real time
        finally:
            etcd.send_signal(signal.SIGCONT)
            wait_until(lambda: cluster.leader != leader)
            cluster.members[leader].start()
        for topic in (orders, refunds):
            produce(new_producer(cluster.bootstrap_servers), topic, [b"after"])

        members.wait_until(lambda: (orders, 0, 1, b"after") in new.records)
        members.wait_until(lambda: (refunds, 0, 1, b"after") in moved.records)
        busy_file.unlink()
        members.wait_until(lambda: (orders, 0, 1, b"after") in busy.records)
