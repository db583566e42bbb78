"""After a failed sync, nothing writes to the data directory until a reboot or a confirmed remount."""

import errno
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from exactlog.errors import UnsafeDiskError
from exactlog.log import open_partition
from exactlog.node.node import Node
from exactlog.storage.fs import sync_failure
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.testing import Broker, Cluster
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from tests.support.raw_client import ConnectionClosed, RawClient, batch_of, offsets_and_values
from tests.support.waiting import wait_until

# Runs the command line. Every sync fails while the file in argv[1] exists.
SERVE = """
import errno, os, sys
from exactlog.cli.main import main

def failing(sync):
    def call(descriptor):
        if os.path.exists(sys.argv[1]):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        sync(descriptor)
    return call

os.fsync, os.fdatasync = failing(os.fsync), failing(os.fdatasync)
sys.exit(main(sys.argv[2:]))
"""


@pytest.fixture
def boot(tmp_path, monkeypatch):
    """The file that holds the boot id."""
    path = tmp_path / "boot_id"
    path.write_text("first\n")
    monkeypatch.setattr(sync_failure, "_BOOT_ID", path)
    return path


@pytest.mark.slow
@pytest.mark.quick
@pytest.mark.skipif(sys.platform != "linux", reason="the program replaces Linux's sync calls")
@pytest.mark.sample(2)
@pytest.mark.parametrize("when", ["serving", "stopping"])
def test_serve_exits_with_10_and_does_not_restart_until_the_operator_confirms(tmp_path, when):
    data, trigger = tmp_path / "data", tmp_path / "disk-fails"
    command = [sys.executable, "-c", SERVE, trigger, "serve", "--data-dir", data, "--port", "0", "-q"]
    with subprocess.Popen(
        [*command, "--print-ready", "json"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as first:
        try:
            with RawClient(json.loads(first.stdout.readline())["port"]) as raw:
                topic = raw.create_topic("orders", retention_ms=-1)
                raw.produce(topic, batch_of(b"acknowledged"))
                if when == "serving":
                    trigger.touch()
                    with pytest.raises(ConnectionClosed):
                        raw.produce(topic, batch_of(b"in doubt"))
                else:
                    wait_until((data / "topic=orders-part=0" / "_delta_log" / f"{1:020d}.json").exists)
                    trigger.touch()
                    first.terminate()
            assert first.wait(60) == 10
        finally:
            first.kill()
    trigger.unlink()
    (marker,) = data.glob("sync-failed-*")

    restarted = subprocess.run(command, capture_output=True, timeout=60, check=False)

    error = json.loads(restarted.stderr)["error"]
    assert (restarted.returncode, error["code"]) == (10, "sync-failed")
    assert str(marker) in error["hint"]
    marker.unlink()
    with Broker(data) as broker, RawClient(broker.port) as raw:
        assert offsets_and_values(raw.fetch(topic, 0).records)[0] == (0, b"acknowledged")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it finds a descriptor's file in /proc")
def test_cluster_member_does_not_restart_after_a_failed_sync(monkeypatch):
    with Cluster(size=3) as cluster:
        failing, sync = cluster.leader, os.fdatasync
        data = cluster.data_dir(failing)

        def fail_on_one_member(descriptor):
            if Path(f"/proc/self/fd/{descriptor}").readlink().is_relative_to(data):
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            sync(descriptor)

        monkeypatch.setattr(os, "fdatasync", fail_on_one_member)
        with RawClient(int(cluster.address(failing).rpartition(":")[2])) as raw, pytest.raises(ConnectionClosed):
            raw.create_topic("orders")
        (marker,) = wait_until(lambda: list(data.glob("sync-failed-*")))
        monkeypatch.undo()

        with pytest.raises(UnsafeDiskError):
            cluster.restart(failing)
        marker.unlink()
        cluster.restart(failing)
        cluster.wait_in_sync()


def test_marker_keeps_out_every_writer_until_the_next_boot(tmp_path, boot):
    data = tmp_path / "data"
    data.mkdir()
    sync_failure.record_sync_failure(OsFilesystem(), str(data), "I/O error")

    for write in (Broker(data).start, lambda: open_partition(data / "topic=orders-part=0")):
        with pytest.raises(UnsafeDiskError):
            write()
    boot.write_text("second\n")
    with Broker(data):
        assert not list(data.glob("sync-failed-*"))


def test_marker_needs_the_operator_if_the_system_has_no_boot_id(tmp_path, boot):
    boot.unlink()
    hint = sync_failure.record_sync_failure(OsFilesystem(), str(tmp_path), "I/O error")

    assert "reboot" not in hint
    with pytest.raises(UnsafeDiskError):
        DirectoryLock(str(tmp_path))


def test_lock_file_holds_the_marker_if_the_disk_takes_no_new_file(tmp_path, boot):
    class FullDisk(OsFilesystem):
        def open(self, path, *, create=False, **options):
            if create:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return super().open(path, **options)

    with DirectoryLock(str(tmp_path)):
        sync_failure.record_sync_failure(FullDisk(), str(tmp_path), "No space left on device")

    for _ in range(2):
        with pytest.raises(UnsafeDiskError):
            DirectoryLock(str(tmp_path))
    boot.write_text("second\n")
    DirectoryLock(str(tmp_path)).release()


@pytest.mark.parametrize("step", ["startup", "recovery"])
def test_failed_sync_before_the_first_write_stops_the_broker_too(tmp_path, step):
    files = FailingFilesystem()
    config = {"commit.engine": "files"}
    with Broker(tmp_path, config=config, make_node=lambda config, clock: Node(config, filesystem=files)) as broker:
        with RawClient(broker.port) as raw:
            topic = raw.create_topic("orders")
        if step == "startup":
            files.fail("sync_directory", path_pattern=str(tmp_path))
            with pytest.raises(UnsafeDiskError):
                broker.restart()
        else:
            broker.restart()
            files.fail("sync_directory", path_pattern="*/_delta_log")
            with RawClient(broker.port) as raw, pytest.raises(ConnectionClosed):
                raw.produce(topic, batch_of(b"a"))

        with pytest.raises(UnsafeDiskError, match="before a remount"):
            broker.restart()
