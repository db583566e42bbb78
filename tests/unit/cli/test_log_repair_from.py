"""`exactlog log repair --from`: an older copy repairs a partition without a loss of newer records.

A copy with other bytes is rejected.
"""

import shutil

import pytest

from exactlog.core.deltalog.version_cleanup import PackPlan
from exactlog.storage.deltalog.packing import pack
from exactlog.storage.fs.filesystem import OsFile, OsFilesystem
from exactlog.testing import Broker
from tests.support.partitions import DataDirectory, batch_of, values_of
from tests.support.waiting import wait_until

PARTITION = "topic=orders-part=0"
SEGMENT = f"{PARTITION}/{0:020d}.log"
VALUES = [b"value-%d" % number for number in range(8)]


def append(root, values):
    is_new = not root.exists()
    root.mkdir(exist_ok=True)
    with DataDirectory(OsFilesystem(), root=str(root), checkpoint_interval=3) as disk:
        partition = disk.make() if is_new else disk.open()
        for value in values:
            disk.commit(partition, batch_of(value))
        return values_of(partition)


def files(root):
    return {path: path.read_bytes() for path in (root / PARTITION).rglob("*") if path.is_file()}


def commit(version):
    return f"{PARTITION}/_delta_log/{version:020d}.json"


def lose_commits(root, first_version):
    for path in (root / PARTITION / "_delta_log").glob("0*"):
        if int(path.name[:20]) >= first_version:
            path.unlink()


def corrupt(path, text):
    assert text in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(text, text.upper(), 1))


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def copy(tmp_path, data):
    """A copy that shares four records with `data`, and has another fifth one."""
    append(data, VALUES[:4])
    copied = shutil.copytree(data, tmp_path / "copy")
    append(copied, [b"other-4"])
    append(data, VALUES[4:])
    return copied


@pytest.mark.parametrize(("file", "text"), [(SEGMENT, b"value-1"), (commit(4), b"add"), (commit(2), None)])
def test_repair_restores_the_original_bytes_and_keeps_newer_records(run, data, copy, file, text):
    original = files(data)
    corrupt(data / file, text) if text else (data / file).unlink()
    damaged = files(data)

    assert "--from SPARE" in run("log", "verify", data).out
    assert run("log", "repair", data, "--from", copy, "--dry-run").value["damage"] == 0
    assert files(data) == damaged
    assert run("log", "repair", data, "--from", copy).code == 0
    assert files(data) == original


@pytest.mark.parametrize(
    ("file", "text"), [(SEGMENT, b"value-4"), (SEGMENT, b"value-7"), (SEGMENT, None), (commit(5), b"add")]
)
def test_repair_changes_nothing_if_the_copy_lacks_the_original_bytes(run, data, copy, file, text):
    corrupt(data / SEGMENT, b"value-1")
    corrupt(data / file, text) if text else (data / file).unlink()
    damaged = files(data)

    assert run("log", "repair", data, "--from", copy).code == 7
    assert files(data) == damaged


@pytest.mark.parametrize("is_empty", [False, True])
def test_repair_restores_a_newest_commit_whose_bytes_the_partition_has(run, data, tmp_path, is_empty):
    append(data, VALUES)
    whole = shutil.copytree(data, tmp_path / "whole")
    append(whole, [b"only in the copy"])
    lose_commits(data, 8)
    if is_empty:
        (data / commit(8)).touch()

    assert run("log", "repair", data, "--from", whole).code == 0
    assert append(data, []) == VALUES


def test_repair_truncates_nothing_if_the_copy_has_only_some_lost_commits(run, data, copy):
    lose_commits(data, 4)
    damaged = files(data)

    assert run("log", "repair", data, "--from", copy).code == 7
    assert files(data) == damaged


def test_repair_does_not_bring_back_a_segment_that_was_rewritten(run, data, copy):
    lose_commits(data, 5)
    (data / SEGMENT).rename((data / SEGMENT).with_suffix(".g1.log"))
    damaged = files(data)

    assert run("log", "repair", data, "--from", copy).code == 7
    assert files(data) == damaged


def test_repair_takes_bytes_after_the_fork_if_they_match_the_checksum(run, data, copy):
    append(copy, [b"value-5"])
    corrupt(data / SEGMENT, b"value-5")

    assert run("log", "repair", data, "--from", copy).code == 0
    assert append(data, []) == VALUES


def test_repair_replaces_a_corrupt_pack_that_the_copy_has_only_partly(run, data, copy):
    pack(OsFilesystem(), str(data / PARTITION), PackPlan(first_version=0, last_version=5))
    corrupt(next(data.rglob("*.compacted.json")), b'"add"')

    assert run("log", "repair", data, "--from", copy).code == 0
    assert append(data, []) == VALUES


def test_interrupted_repair_of_a_missing_segment_can_be_repeated(run, data, tmp_path, monkeypatch):
    append(data, VALUES)
    whole = shutil.copytree(data, tmp_path / "whole")
    (data / SEGMENT).unlink()
    write_at = OsFile.write_at

    def tear(file, buffers, position):
        if file.path != str(data / SEGMENT):
            return write_at(file, buffers, position)
        write_at(file, [buffers[0][:100]], position)
        raise OSError("interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(OsFile, "write_at", tear)
        assert run("log", "repair", data, "--from", whole).code == 1
    assert "running broker" not in run("log", "verify", data).out
    assert run("log", "repair", data, "--from", whole).code == 0
    assert append(data, []) == VALUES


def test_log_line_of_an_offline_partition_separates_the_hint(run, data, caplog):
    with Broker(data) as broker:
        run("topic", "create", "orders", "-b", broker.bootstrap_servers)
        run("produce", "orders", "-b", broker.bootstrap_servers, stdin=b"a")
    (data / SEGMENT).write_bytes(b"x")
    with Broker(data) as broker:
        # Only a request opens the partition, and on a busy machine the command can time out before it sends one.
        wait_until(
            lambda: run("consume", "orders", "-b", broker.bootstrap_servers, "--timeout", "300ms"),
            accept=lambda _: "stays offline" in caplog.text,
        )

    assert "; restore a backup" in caplog.text
