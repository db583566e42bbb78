"""Runs four clients against three members under signals and network partitions: ``python -m ... FOLDER ETCD``.

`test_partitions.py` starts this program in new namespaces. It fails with a traceback if a guarantee is broken.
"""

import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from demo.etcd import Etcd
from demo.served_cluster import NODE_IDS, ServedCluster
from exactlog.core.codec.message_codec import decode
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from exactlog.testing import check
from exactlog.testing.history import Recorder, load
from exactlog.testing.history_format import LogRead, Place
from exactlog.testing.workload import audit
from exactlog.testing.workload_wire import WireSystem
from tests.cluster.client_load import PARTITIONS, WRITTEN, ZOMBIES, GroupCopier, Reader, Writer
from tests.cluster.namespaces import CLIENTS, ETCD, HOSTS, Network
from tests.cluster.support import assert_identical_and_clean
from tests.support.transactional_clients import consume
from tests.support.waiting import wait_until

LIBRARIES = ("confluent-kafka", "java-4.4", "franz-go", "aiokafka")
PROGRESS_SECONDS_MAX = 150
HOLD_S = 2  # longer than the takeover timeout


class Faults:
    """Each fault is a context manager that takes the leader and the followers, and undoes the fault on exit."""

    def __init__(self, cluster, network):
        self._cluster = cluster
        self._network = network

    def _wait_replaced(self, leader):
        wait_until(lambda: self._cluster.leader != leader)

    @contextmanager
    def _frozen(self, node_id):
        os.kill(self._cluster.members[node_id].ready["pid"], signal.SIGSTOP)
        yield
        os.kill(self._cluster.members[node_id].ready["pid"], signal.SIGCONT)

    @contextmanager
    def leader_killed(self, leader, _):
        self._cluster.members[leader].kill()
        self._wait_replaced(leader)
        yield
        self._cluster.members[leader].start()

    @contextmanager
    def leader_frozen(self, leader, _):
        with self._frozen(leader):
            self._wait_replaced(leader)
            yield

    @contextmanager
    def follower_frozen(self, _, followers):
        with self._frozen(followers[0]):
            wait_until(lambda: followers[0] not in self._cluster.in_sync)
            yield

    @contextmanager
    def leader_cut_from_all(self, leader, followers):
        self._network.cut(leader, *followers, ETCD, CLIENTS)
        self._wait_replaced(leader)
        yield

    @contextmanager
    def leader_cut_from_all_but_clients(self, leader, followers):
        self._network.cut(leader, *followers, ETCD)
        self._wait_replaced(leader)
        yield

    @contextmanager
    def leader_cut_from_etcd(self, leader, _):
        self._network.cut(leader, ETCD)
        time.sleep(HOLD_S)
        yield

    @contextmanager
    def leader_cut_from_one_follower(self, leader, followers):
        self._network.cut(leader, followers[0])
        wait_until(lambda: len(self._cluster.in_sync) == 2)
        yield

    @contextmanager
    def leader_cannot_send(self, leader, followers):
        for follower in followers:
            self._network.drop(leader, follower)
        self._wait_replaced(leader)
        yield

    @contextmanager
    def leader_cannot_receive(self, leader, followers):
        for follower in followers:
            self._network.drop(follower, leader)
        self._wait_replaced(leader)
        yield


SILENT_TO_CLIENTS = (Faults.leader_frozen, Faults.follower_frozen, Faults.leader_cut_from_all)
"""Clients wait up to a minute for a silent member, so they need not make progress before these faults end."""
FAULTS = (
    Faults.leader_killed,
    Faults.leader_cut_from_all_but_clients,
    Faults.leader_cut_from_etcd,
    Faults.leader_cut_from_one_follower,
    Faults.leader_cannot_send,
    Faults.leader_cannot_receive,
    *SILENT_TO_CLIENTS,
)


def wait_for_progress(loops):
    """Wait for two more successful steps of each loop, because the first may have begun earlier."""
    wanted = {loop: loop.progress + 2 for loop in loops}

    def stalled():
        for loop in loops:
            loop.check()
        return [loop.name for loop in loops if loop.progress < wanted[loop]]

    wait_until(lambda: not stalled(), timeout_s=PROGRESS_SECONDS_MAX, describe=lambda: f"no progress: {stalled()}")


def new_producer_id(system):
    """Request an id from the leader, and wait for it if it is still starting."""
    request, found = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=-1), []

    def has_id():
        session = system.connect()
        try:
            response = decode(InitProducerIdResponse, 2, session.ask(request, 2))
        except OSError, EOFError:
            return False
        finally:
            session.drop()
        found.append(response.producer_id)
        return not response.error_code

    wait_until(has_id)
    return found[-1]


def assert_unique_producer_ids(history, requested_ids):
    owners = {}
    for operation in history.operations:
        if isinstance(operation.outcome, LogRead):
            for batch in operation.outcome.batches:
                if batch.marker is None:
                    transactional_id = batch.values[0].split()[0]
                    assert owners.setdefault(batch.producer_id, transactional_id) == transactional_id, batch
    assert len(owners) >= len(LIBRARIES) * (len(FAULTS) + 1)
    assert len({*owners, *requested_ids}) == len(owners) + len(requested_ids), (owners, requested_ids)


def run(cluster, network, history_path):
    def leader_address():
        leader = cluster.leader
        return HOSTS[leader], cluster.members[leader].port

    address, system, ids = cluster.bootstrap_servers, WireSystem(leader_address, crash=lambda: None), []
    with Recorder(history_path) as recorder, ThreadPoolExecutor(len(LIBRARIES)) as pool:
        copiers = [GroupCopier(library, address) for library in LIBRARIES]
        for topic in (WRITTEN, ZOMBIES, *(copier.name for copier in copiers)):
            system.create_topic(topic, PARTITIONS)
        writers, reader = [Writer(library, address, recorder) for library in LIBRARIES], Reader(address, recorder)
        loops = [*writers, *copiers, reader]
        for loop in loops:
            loop.start()
        wait_for_progress(loops)
        for fault in FAULTS:
            list(pool.map(Writer.open_zombie, writers))
            leader, began = cluster.wait_in_sync(), time.monotonic()
            recorder.note(f"{fault.__name__}, node {leader} leads")
            with fault(Faults(cluster, network), leader, sorted(set(NODE_IDS) - {leader})):
                ids.append(new_producer_id(system))
                if fault in SILENT_TO_CLIENTS:
                    time.sleep(HOLD_S)
                else:
                    wait_for_progress(loops)
            network.heal()
            cluster.wait_in_sync()
            wait_for_progress(loops)
            list(pool.map(Writer.fence_zombie, writers))
            print(f"{fault.__name__}: {time.monotonic() - began:.1f} s", flush=True)
        for writer in writers:
            writer.stop()
        partitions = [Place(topic, index) for topic in (WRITTEN, ZOMBIES) for index in range(PARTITIONS)]
        reader.stop()
        audit(system, recorder, partitions, transactional_ids=[writer.name for writer in writers])
    written = consume(address, WRITTEN, partitions=PARTITIONS)
    for copier in copiers:
        assert_copied(address, copier, written)
    history = load(history_path)
    report = check.events(history)
    assert report.is_clean, report
    assert_unique_producer_ids(history, ids)
    print(f"{len(history.begun)} transactions, {len(history.operations)} operations")


def assert_copied(address, copier, written):
    def copied():
        return consume(address, copier.name, partitions=PARTITIONS)

    wait_until(lambda: all(len(copy) >= len(each) for copy, each in zip(copied(), written, strict=True)))
    print(f"{copier.name} was restarted after: {copier.restarts}")
    copier.stop()
    assert copied() == written, copier.name


def main(folder, etcd_program):
    network = Network()
    settings = {
        node_id: {"host": HOSTS[node_id], "cluster.listen": f"{HOSTS[node_id]}:9093", "cluster.insecure": "true"}
        for node_id in NODE_IDS
    }
    prefixes = {node_id: network.command_prefix(node_id) for node_id in NODE_IDS}
    with (
        Etcd(etcd_program, folder, host=HOSTS[ETCD]) as etcd,
        ServedCluster(folder, etcd.url, settings=settings, command_prefixes=prefixes) as cluster,
    ):
        run(cluster, network, folder / "history.jsonl")
        cluster.stop()
    assert_identical_and_clean(list(cluster.directories.values()))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
