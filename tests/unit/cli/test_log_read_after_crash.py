"""`exactlog log read` saves the acknowledged records that a killed broker has not published as a version."""

import asyncio
import json
import shutil

import pytest

from exactlog.client import NewRecord, connect
from exactlog.core.deltalog.commit_journal_format import JOURNAL_DIRECTORY
from exactlog.errors import DirectoryLockedError
from exactlog.log import open_partition
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.testing import Broker
from tests.contract.positions.logs import settled
from tests.unit.cli.test_log_repair_from import PARTITION, lose_commits

pytestmark = pytest.mark.same_on_either


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    return asyncio.run(crash(tmp_path_factory.mktemp("original")))


@pytest.fixture
def data(original, tmp_path):
    return shutil.copytree(original, tmp_path / "data")


async def crash(tmp_path):
    """Return the files of a broker that died with a committed, an aborted and an open transaction."""
    config = {"flush.mode": "commit", "commit.engine": "journal"}
    with Broker(data_dir=tmp_path / "live", config=config) as broker:
        broker.create_topic("orders")
        async with (
            connect(f"kafka://{broker.bootstrap_servers}") as client,
            client.transactional_producer("t") as producer,
        ):
            for value, end in (
                (b"first", producer.commit),
                (b"aborted", producer.abort),
                (b"second", producer.commit),
                (b"open", None),
            ):
                await producer.begin()
                await producer.produce("orders", [NewRecord(value)], partition=0)
                if end is not None:
                    await end()
                    await settled(client, ["orders"])
            broker.kill()
            shutil.copytree(tmp_path / "live", tmp_path / "data")
            broker.start()
    lose_commits(tmp_path / "data", 1)  # those that were published in time are not synced yet
    return tmp_path / "data"


def read(run, data, *options):
    result = run("log", "read", data / PARTITION, "--json", *options)
    return result.code, [row["value"] for row in json.loads(result.out)]


def test_records_without_a_version_are_read(run, data):
    assert run("log", "read", data / PARTITION, "--json").value[-1]["delta_version"] is None
    assert read(run, data) == (0, ["first", "second"])
    assert read(run, data, "--isolation", "read_uncommitted") == (0, ["first", "aborted", "second", "open"])
    assert read(run, data, "--to", "2") == (0, ["first"])
    assert read(run, data, "--from", "7") == read(run, data, "--as-of", "0") == (0, [])


def test_corrupt_commit_journal_is_reported_after_the_readable_records(run, data):
    for path in (data / JOURNAL_DIRECTORY).iterdir():
        with path.open("r+b") as file:
            file.write(b"corrupt")

    assert read(run, data) == (7, ["first", "second"])


def test_records_that_only_the_commit_journal_has_are_read_before_a_repair(run, data):
    segment = data / PARTITION / f"{0:020d}.log"
    segment.write_bytes(segment.read_bytes().partition(b"second")[0])
    (data / "catalog.db").write_bytes(b"corrupt" * 1000)

    assert read(run, data) == (0, ["first", "second"])
    assert b"second" not in segment.read_bytes()
    run("log", "repair", data)
    assert b"second" in segment.read_bytes()
    assert read(run, data) == (0, ["first", "second"])


def test_repair_from_a_backup_says_that_transaction_state_needs_a_whole_restore(run, data, tmp_path):
    with Broker(data_dir=data):
        pass
    assert run("backup", "create", tmp_path / "backup", "--data-dir", data).code == 0
    assert run("backup", "restore", tmp_path / "backup", "--data-dir", tmp_path / "spare").code == 0
    for segment in data.glob("topic=__transaction_state-*/*.log"):
        segment.write_bytes(b"")

    result = run("log", "repair", data, "--from", tmp_path / "spare")
    assert result.code == 7
    assert "state but not its files, so restore a whole backup" in result.out
    assert "--from SPARE" not in run("log", "verify", data).out


@pytest.fixture(params=["into the data directory", "out of the data directory"])
def link(request, data, tmp_path):
    outside = tmp_path / "outside" / PARTITION
    outside.parent.mkdir()
    if request.param.startswith("into"):
        outside.symlink_to(data / PARTITION)
        return outside
    (data / PARTITION).symlink_to((data / PARTITION).rename(outside))
    return data / PARTITION


def test_link_to_a_partition_finds_its_commit_journal(run, link):
    for path in (link, link.parent):
        rows = run("log", "read", path, "--json").value
        assert [row["value"] for row in rows if row["topic"] == "orders"] == ["first", "second"]
    assert run("log", "repair", link).code == 0
    with open_partition(link) as partition:
        assert [record.value for record in partition.read()] == [b"first", b"second"]


def test_link_to_a_partition_does_not_bypass_the_lock(run, data, link):
    with DirectoryLock(str(data)):
        for command in (["repair"], ["compact"], ["vacuum", "--keep-versions", "1"]):
            assert run("log", *command, link).code == 9
            assert run("log", *command, link.parent).code == (9 if link.parent == data else 2)
        with pytest.raises(DirectoryLockedError):
            open_partition(link)
