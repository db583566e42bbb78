"""Members whose files are damaged or old: nothing spreads, clients get every record, and the member repairs itself."""

import errno
import os
import shutil
import threading
from functools import partial

import pytest

from exactlog.cluster.admin import detach_directory, read_state
from exactlog.cluster.disk.member_file import read_member_file
from exactlog.cluster.disk.replica import Replica
from exactlog.cluster.serving.replicated_catalog import CatalogCopy
from exactlog.core.cluster.timing import Timing
from exactlog.core.model.errors import DamageError, UnsafeDiskError
from exactlog.storage.fs.filesystem import OsFile, OsFilesystem
from exactlog.testing import Cluster
from tests.cluster.support import (
    FAST,
    WAIT_S,
    new_producer,
    numbered,
    produce,
    replicated_files,
    stop_and_compare,
    values_of,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PARTITION = "topic=orders-part=0"
NO_SCRUB = {"cluster.scrub.bytes.per.second": 0}


def write(cluster, start, stop, size=0):
    produce(new_producer(cluster.bootstrap_servers), "orders", numbered(start, stop, size))


def segment_of(cluster, node_id):
    (segment,) = cluster.data_dir(node_id).glob(f"{PARTITION}/*.log")
    return segment


def flip_bit(path, position):
    with path.open("r+b") as file:
        file.seek(position)
        byte = file.read(1)[0]
        file.seek(position)
        file.write(bytes([byte ^ 1]))


def wait_until_applied(cluster, node_id):
    """Wait until a follower has the leader's partition, with a version for all records."""
    leader, follower = (cluster.data_dir(each) / PARTITION for each in (cluster.leader, node_id))
    wait_until(lambda: len(list(leader.glob("_delta_log/*.json"))) > 1 and same_sizes(leader, follower))


def same_sizes(*directories):
    sizes = [{path.name: path.stat().st_size for path in each.rglob("[!.]*.*")} for each in directories]
    return sizes[0] == sizes[1]


def restore(directory, backup):
    """Put a directory back as a disk snapshot would, which keeps the inode of `cluster/`."""
    for path in [*directory.iterdir(), *(directory / "cluster").iterdir()]:
        if path != directory / "cluster":
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    shutil.copytree(backup, directory, dirs_exist_ok=True)


@pytest.mark.quick
def test_partition_restored_from_a_backup_is_repaired_and_overwrites_nothing(tmp_path):
    with Cluster(config=FAST | NO_SCRUB) as cluster:
        partition = cluster.data_dir(2) / PARTITION
        write(cluster, 0, 20)
        wait_until_applied(cluster, 2)
        shutil.copytree(partition, tmp_path / "backup")
        write(cluster, 20, 40)
        cluster.stop(2)
        shutil.rmtree(partition)
        shutil.copytree(tmp_path / "backup", partition)
        cluster.restart(2)
        cluster.wait_in_sync()
        cluster.handover(2)
        write(cluster, 40, 60)
        assert values_of(cluster.address(2), "orders") == numbered(0, 60)
        stop_and_compare(cluster)


@pytest.mark.parametrize("damage", ["flip", "truncate", "remove partition", "remove catalog"])
def test_leader_serves_every_record_of_its_damaged_files_and_repairs_them(damage):
    with Cluster(config=FAST | NO_SCRUB) as cluster:
        write(cluster, 0, 40, 5000)
        wait_until_applied(cluster, 2)
        segment = segment_of(cluster, 1)
        {
            "flip": lambda: flip_bit(segment, 100_000),
            "truncate": lambda: os.truncate(segment, 70_000),
            "remove partition": lambda: shutil.rmtree(segment.parent),
            "remove catalog": (cluster.data_dir(1) / "catalog.db").unlink,
        }[damage]()
        write(cluster, 40, 45, 5000)
        assert values_of(cluster.bootstrap_servers, "orders") == numbered(0, 45, 5000)
        wait_until(lambda: replicated_files(cluster.data_dir(1)) == replicated_files(cluster.data_dir(2)))
        stop_and_compare(cluster)


def test_background_check_repairs_a_flipped_bit_that_no_client_reads(monkeypatch):
    monkeypatch.setattr("exactlog.cluster.node.Timing", partial(Timing, scrub_pause_s=0.1))
    with Cluster(config=FAST) as cluster:
        write(cluster, 0, 20)
        wait_until_applied(cluster, 3)
        segment = segment_of(cluster, 3)
        intact = segment.read_bytes()
        flip_bit(segment, 70)
        wait_until(lambda: segment.read_bytes() == intact)
        stop_and_compare(cluster)


def test_two_members_repair_each_other_when_both_are_damaged():
    with Cluster(size=2, config=FAST | NO_SCRUB) as cluster:
        write(cluster, 0, 40, 5000)
        wait_until_applied(cluster, 2)
        cluster.stop(1)
        cluster.stop(2)
        segment_of(cluster, 1).unlink()
        shutil.rmtree(cluster.data_dir(2) / PARTITION / "_delta_log")
        cluster.restart(1)
        cluster.restart(2)
        assert values_of(cluster.address(cluster.leader), "orders") == numbered(0, 40, 5000)


@pytest.mark.parametrize("name", ["manifest", "log"])
@pytest.mark.parametrize("size", [2, 3])
def test_member_that_lost_its_own_files_gets_a_copy_without_an_operator(name, size):
    with Cluster(size=size, config=FAST) as cluster:
        write(cluster, 0, 20)
        cluster.kill(2)
        path = cluster.data_dir(2) / "cluster" / name
        shutil.rmtree(path) if path.is_dir() else flip_bit(path, 30)
        cluster.restart(2)
        write(cluster, 20, 30)
        cluster.wait_in_sync()
        cluster.handover(2)
        assert values_of(cluster.address(2), "orders") == numbered(0, 30)


@pytest.mark.quick
def test_member_restored_from_a_snapshot_does_not_lead_and_catches_up(tmp_path, caplog):
    with Cluster(config=FAST) as cluster:
        write(cluster, 0, 20)
        cluster.stop(2)
        shutil.copytree(cluster.data_dir(2), tmp_path / "snapshot")
        cluster.restart(2)
        cluster.wait_in_sync()
        write(cluster, 20, 30)
        cluster.kill(3)
        write(cluster, 30, 40)
        cluster.kill(2)
        cluster.kill(1)
        restore(cluster.data_dir(2), tmp_path / "snapshot")
        epoch = read_state(cluster._store).cluster.epoch
        with pytest.raises(DamageError, match="gone back in time"):
            detach_directory(cluster.data_dir(2), lambda _: cluster._store)
        cluster.restart(2)
        cluster.restart(3)
        wait_until(lambda: "has lost committed entries" in caplog.text)
        assert read_state(cluster._store).cluster.epoch == epoch
        cluster.restart(1)
        write(cluster, 40, 50)
        assert values_of(cluster.bootstrap_servers, "orders") == numbered(0, 50)
        stop_and_compare(cluster)


def test_detach_rejects_a_member_with_a_damaged_file():
    with Cluster(size=1, config=FAST | {"cluster.min.in.sync": 1}) as cluster:
        write(cluster, 0, 20)
        cluster.stop(1)
        flip_bit(segment_of(cluster, 1), 70)
        with pytest.raises(DamageError, match="wrong checksum"):
            detach_directory(cluster.data_dir(1), lambda _: cluster._store)


def test_member_whose_sync_failed_stays_down_and_the_others_continue(monkeypatch):
    sync_data = OsFile.sync_data

    def fail_on_node_3(file):
        if "/node-3/cluster/log/" in file.path:
            raise OSError(errno.EIO, "Input/output error")
        sync_data(file)

    with Cluster(config=FAST) as cluster:
        monkeypatch.setattr(OsFile, "sync_data", fail_on_node_3)
        write(cluster, 0, 5)
        monkeypatch.undo()
        for step in (cluster.kill, cluster.restart):
            with pytest.raises(UnsafeDiskError):
                step(3)
        assert cluster.in_sync == [1, 2]


@pytest.mark.parametrize("has_2_left_the_set", [False, True])
def test_partition_without_an_intact_copy_returns_with_the_member_that_has_one(has_2_left_the_set):
    with Cluster(config=FAST | NO_SCRUB) as cluster:
        write(cluster, 0, 20)
        for node_id in (2, 3):
            wait_until_applied(cluster, node_id)
        if has_2_left_the_set:
            cluster.stop(2)
            wait_until(lambda: cluster.in_sync == [1, 3])
        for node_id in (3, 1, 2):
            cluster.stop(node_id)
        for node_id in (1, 2):
            (cluster.data_dir(node_id) / PARTITION / "_delta_log" / f"{1:020d}.json").write_bytes(b"")
        for node_id in (1, 2):
            cluster.restart(node_id)
        produce(new_producer(cluster.bootstrap_servers), "other", [b"still served"])
        cluster.restart(3)
        write(cluster, 20, 30)
        assert values_of(cluster.bootstrap_servers, "orders") == numbered(0, 30)
        stop_and_compare(cluster)


def test_new_follower_whose_first_read_of_the_catalog_fails_logs_no_error_and_waits_for_the_next(monkeypatch, caplog):
    is_reading, has_failed, may_read = threading.Event(), threading.Event(), threading.Event()
    finish_repair = Replica.finish_repair

    def read_catalog(files, root):
        if not is_reading.is_set():
            is_reading.set()
            wait_until(lambda: not read_member_file(OsFilesystem(), root).unfinished)
            has_failed.set()
            raise OSError(errno.EIO, "no reachable member has it")
        may_read.wait(WAIT_S)
        return CatalogCopy(files, root)

    with Cluster(config=FAST) as cluster:
        cluster.wipe(3)
        monkeypatch.setattr(Replica, "finish_repair", lambda replica: is_reading.is_set() and finish_repair(replica))
        monkeypatch.setattr("exactlog.cluster.serving.follower_node.CatalogCopy", read_catalog)
        cluster.restart(3)
        wait_until(lambda: has_failed.is_set() and cluster.in_sync == [1, 2, 3])
        view = cluster._running[3][0]._view
        wait_until(lambda: view.member.heard_leader and len(view.cluster.in_sync) == 3)
        assert not view.is_current
        may_read.set()
        cluster.wait_in_sync()
    assert "serves no topics" not in caplog.text
