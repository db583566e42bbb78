"""Starting on other platforms. macOS and Windows are simulated by replacing their system calls."""

import errno
import fcntl
import os
import resource
import stat
import subprocess
import sys
from types import SimpleNamespace

import pytest

from exactlog import __version__
from exactlog.log import open_partition
from exactlog.node.config import load_config
from exactlog.node.node import Node
from exactlog.storage.fs import sync, sync_failure
from exactlog.storage.fs.descriptor_limit import raise_descriptor_limit
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, batch_of

F_FULLFSYNC = 51


@pytest.fixture
def macos(monkeypatch, tmp_path):
    """Simulate macOS: no fdatasync, pwritev, syncfs or /proc. Sync calls are recorded, and fail if `error` is set."""
    system = SimpleNamespace(calls=[], error=0)
    real_fcntl = fcntl.fcntl

    def macos_fcntl(descriptor, command, *arguments):
        if command != F_FULLFSYNC:
            return real_fcntl(descriptor, command, *arguments)
        system.calls.append("full directory" if stat.S_ISDIR(os.fstat(descriptor).st_mode) else "full file")
        if system.error:
            raise OSError(system.error, os.strerror(system.error))
        return 0

    def fsync_volume_np(descriptor, flags):
        system.calls.append(f"volume {flags}")
        return system.error

    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.delattr(os, "pwritev", raising=False)
    monkeypatch.setattr(os, "fsync", lambda descriptor: system.calls.append("fsync"))
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", macos_fcntl)
    monkeypatch.setattr(sync, "_libc", SimpleNamespace(fsync_volume_np=fsync_volume_np))
    monkeypatch.setattr(sync_failure, "_BOOT_ID", tmp_path / "no-proc")
    return system


def test_broker_on_macos_syncs_only_with_f_fullfsync_and_restarts(macos, tmp_path):
    with Broker(data_dir=tmp_path) as broker, RawClient(broker.port) as client:
        topic = client.create_topic("orders")
        macos.calls.clear()
        client.produce(topic, batch_of(b"a"))
        assert "full file" in macos.calls
    with Broker(data_dir=tmp_path) as broker, RawClient(broker.port) as client:
        client.produce(topic, batch_of(b"b"))

    with open_partition(tmp_path / "topic=orders-part=0") as table:
        assert [record.value for record in table.read()] == [b"a", b"b"]
    assert "full directory" in macos.calls
    assert "fsync" not in macos.calls


def test_failed_f_fullfsync_is_not_retried_with_fsync(macos, tmp_path):
    macos.error = errno.EIO

    with pytest.raises(OSError) as caught:
        OsFilesystem().open(f"{tmp_path}/file", create=True).sync_data()

    assert (caught.value.errno, macos.calls) == (errno.EIO, ["full file"])


def test_file_system_without_f_fullfsync_falls_back_to_fsync(macos, tmp_path):
    macos.error = errno.ENOTSUP

    OsFilesystem().open(f"{tmp_path}/file", create=True).sync()

    assert macos.calls == ["full file", "fsync"]


def test_tree_sync_on_macos_waits_for_a_full_volume_sync_and_reports_its_error(macos, tmp_path):
    tree = OsFilesystem().open_tree(str(tmp_path))
    tree.sync_all()
    assert macos.calls == ["volume 3"]

    macos.error = errno.EIO
    with pytest.raises(OSError) as caught:
        tree.sync_all()
    assert caught.value.errno == errno.EIO


@pytest.fixture
def limit(monkeypatch):
    """A simulated open-file limit. Like macOS, it rejects a soft limit above 10,240."""
    limit = SimpleNamespace(soft=256, hard=resource.RLIM_INFINITY)

    def setrlimit(which, limits):
        if limits[0] > 10_240:
            raise ValueError("current limit exceeds maximum limit")
        limit.soft, limit.hard = limits

    monkeypatch.setattr(resource, "getrlimit", lambda which: (limit.soft, limit.hard))
    monkeypatch.setattr(resource, "setrlimit", setrlimit)
    return limit


def test_soft_limit_is_raised_as_far_as_allowed_and_never_lowered(limit):
    assert raise_descriptor_limit(100) == limit.soft == 256
    assert raise_descriptor_limit(1_000) == limit.soft == 1_000
    assert raise_descriptor_limit(12_000) == limit.soft == 9_000
    assert limit.hard == resource.RLIM_INFINITY


def test_file_cache_takes_at_most_half_of_the_limit(limit, tmp_path):
    files = OpenFiles(OsFilesystem(), files_max=512)
    for number in range(150):
        files.get(f"{tmp_path}/{number}", create=True)

    assert len(files) == 128


@pytest.mark.parametrize(("hard", "connections"), [(256, 64), (4_096, 3_520)])
async def test_broker_raises_the_limit_and_keeps_descriptors_for_its_files(limit, tmp_path, hard, connections):
    limit.hard = hard
    node = Node(load_config(overrides=[("data.dir", str(tmp_path)), ("port", "0")]))
    await node.start()
    try:
        assert (limit.soft, node._parts.server.limits.connections_max) == (hard, connections)
    finally:
        await node.stop()


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)


def test_python_m_exactlog_runs_the_command_line():
    assert python("-m", "exactlog", "--version").stdout == f"exactlog {__version__}\n"


def test_serve_on_windows_points_to_wsl_without_a_traceback():
    # These standard modules are imported first, because they would load Windows libraries on the simulated platform.
    program = (
        "import asyncio, shutil, sys; from exactlog.cli.main import main; "
        "sys.platform = 'win32'; sys.modules['fcntl'] = sys.modules['resource'] = None; "
        "sys.exit(main(['serve', '--in-memory', '--port', '0']))"
    )

    ran = python("-c", program)

    assert ran.returncode != 0
    assert "WSL" in ran.stderr
    assert "Traceback" not in ran.stderr
