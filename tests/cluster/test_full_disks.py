"""Members whose disks have only the reserve left."""

import shutil
import threading
from types import SimpleNamespace

import pytest

from exactlog.broker.handling import pending_produce
from exactlog.cli.main import main
from exactlog.storage.fault_points import ENTRY_BEFORE_WRITE
from exactlog.storage.fs.disk_reserve import BURST_REASON
from exactlog.testing import Cluster
from tests.cluster.support import new_producer, stop_and_compare
from tests.support.waiting import wait_until

pytestmark = pytest.mark.same_on_either

ROOMY = 2_000_000
FULL = 999_999
USED_UP = 1_000


@pytest.fixture
def cluster():
    with Cluster(
        config={"disk.reserve.bytes": 1_000_000, "controlled.shutdown.enable": False}, log_file_bytes=2_000
    ) as running:
        assert write(running) is None
        yield running


@pytest.fixture
def free(cluster, monkeypatch):
    """The free bytes of each member's disk, by node id."""
    by_node = dict.fromkeys((1, 2, 3), ROOMY)
    nodes = {cluster.data_dir(node_id): node_id for node_id in by_node}
    real = shutil.disk_usage

    def disk_usage(path):
        return SimpleNamespace(free=by_node[nodes[path]], total=10**9) if path in nodes else real(path)

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    return by_node


def write(cluster):
    errors = []
    producer = new_producer(cluster.bootstrap_servers, **{"enable.idempotence": False, "retries": 0})
    producer.produce("t", b"x", partition=0, on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    return errors[0] and errors[0].name()


def test_first_full_follower_leaves_the_set_and_the_second_stops_producers(cluster, free):
    free[2] = FULL
    wait_until(lambda: cluster.in_sync == [1, 3] and write(cluster) is None)
    free[3] = FULL
    wait_until(lambda: write(cluster) == "KAFKA_STORAGE_ERROR")
    free[2] = ROOMY
    wait_until(lambda: cluster.in_sync == [1, 2] and write(cluster) is None)


@pytest.mark.slow
def test_full_member_deletes_its_hints(cluster, free):
    hints = cluster.data_dir(2) / "cluster" / "hints"
    wait_until(lambda: list(hints.glob("*")))
    free[2] = FULL
    wait_until(lambda: not list(hints.glob("*")))


@pytest.mark.slow
@pytest.mark.parametrize("tight", [1, 2], ids=["leader", "follower"])
def test_batches_that_wait_for_the_disk_count_as_used_space(cluster, free, tight, monkeypatch):
    reasons = []
    monkeypatch.setattr(pending_produce._rejections, "log", lambda _, message: reasons.append(message))
    free.update({node_id: 10**9 for node_id in free if node_id != tight})
    producer = new_producer(cluster.bootstrap_servers, **{"enable.idempotence": False, "retries": 0})
    may_write = threading.Event()
    ENTRY_BEFORE_WRITE.arm(lambda: may_write.wait(60))

    def is_next_batch_rejected():
        producer.produce("t", b"x", partition=0)
        return any(BURST_REASON in reason for reason in reasons)

    try:
        # Its two copies leave less than the reserve. It does not fill an entry, which would make later batches wait.
        producer.produce("t", bytes(505_000), partition=0)
        wait_until(is_next_batch_rejected)
    finally:
        may_write.set()
        ENTRY_BEFORE_WRITE.disarm()
    assert producer.flush(60) == 0
    wait_until(lambda: write(cluster) is None)


@pytest.mark.slow
def test_full_leader_hands_over(cluster, free):
    free[1] = FULL
    wait_until(lambda: cluster.in_sync == [2, 3] and write(cluster) is None)


@pytest.mark.slow
def test_full_follower_replaces_a_dead_one_so_that_topics_can_be_deleted(cluster, free):
    free[2] = FULL
    wait_until(lambda: cluster.in_sync == [1, 3])
    cluster.kill(3)
    wait_until(lambda: cluster.in_sync == [1, 2])

    assert main(["topic", "delete", "t", "--yes", "-b", cluster.address(1)]) == 0


@pytest.mark.slow
def test_follower_stops_following_before_a_write_fails_and_returns_when_it_has_room(cluster, free, caplog):
    (segment,) = cluster.data_dir(1).glob("topic=t-*/*.log")
    free[2] = USED_UP
    wait_until(lambda: "cannot follow the leader: the disk is full" in caplog.text)
    size = segment.stat().st_size
    assert [write(cluster), write(cluster)] == [None, None]
    assert sum(each.stat().st_size for each in cluster.data_dir(2).glob("topic=t-*/*.log")) <= size

    free[2] = ROOMY
    wait_until(lambda: "following the leader again" in caplog.text)
    stop_and_compare(cluster)
