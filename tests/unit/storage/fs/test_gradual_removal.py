"""A large segment is freed in steps, but never while its bytes can still be read."""

import errno
import os
import sys
import threading
from types import SimpleNamespace

import pytest

from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.gradual_removal import LARGE_BYTES, THREAD_NAME, remove_gradually
from exactlog.storage.fs.sync import SyncFailedError
from tests.support.waiting import wait_until


def wait_until_freed():
    wait_until(lambda: all(thread.name != THREAD_NAME for thread in threading.enumerate()))


@pytest.fixture
def segment(tmp_path):
    path = tmp_path / "0.log"
    path.touch()
    os.truncate(path, LARGE_BYTES)
    return path


@pytest.fixture(autouse=True)
def disk(monkeypatch):
    """The free space that the removal sees, and the sizes to which it truncates files."""
    wait_until_freed()
    disk = SimpleNamespace(f_bavail=50, f_blocks=100, sizes=[])
    truncate = os.ftruncate

    def record(descriptor, size):
        if threading.current_thread().name == THREAD_NAME:
            disk.sizes.append(size)
        truncate(descriptor, size)

    monkeypatch.setattr(os, "fstatvfs", lambda _: disk)
    monkeypatch.setattr(os, "ftruncate", record)
    return disk


def remove(path):
    OsFilesystem().remove(str(path))
    assert not path.exists()
    wait_until_freed()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has leases")
def test_large_segment_is_freed_in_steps(segment, disk):
    remove(segment)
    assert [size // 2**20 for size in disk.sizes] == list(range(30, -1, -2))


def test_open_segment_stays_readable(segment):
    with segment.open("rb") as reader:
        remove(segment)
        assert os.fstat(reader.fileno()).st_size == LARGE_BYTES


@pytest.mark.parametrize("link", [os.link, os.symlink])
def test_segment_with_another_name_stays_whole(segment, link):
    link(segment, segment.with_name("1.log"))
    remove(segment.with_name("1.log"))
    assert segment.stat().st_size == LARGE_BYTES


def test_nearly_full_disk_gets_its_space_without_steps(segment, disk):
    disk.f_bavail = 9
    remove(segment)
    assert disk.sizes == []


def test_segment_is_not_shortened_unless_its_removal_is_durable(segment, disk):
    def fail(_directory):
        raise OSError(errno.EIO, "failed")

    with pytest.raises(SyncFailedError):
        remove_gradually(str(segment), fail)
    wait_until_freed()
    assert disk.sizes == []
