"""Commit files that are deleted after a clean shutdown are corruption, and not the remains of a crash."""

import shutil

import pytest

from exactlog.errors import DamageError
from exactlog.log import open_partition
from exactlog.testing import Broker
from tests.support.waiting import wait_until
from tests.unit.cli.test_log_repair_from import PARTITION, commit, files, lose_commits


def serve(run, data, line, **config):
    with Broker(data, config=config) as broker:
        if not (data / PARTITION).exists():
            broker.create_topic("orders")
        assert run("produce", "orders", "-b", broker.bootstrap_servers, stdin=line).code == 0


def values(data):
    with open_partition(data / PARTITION) as partition:
        return [record.value for record in partition.read()]


@pytest.mark.parametrize("engine", ["journal", "files"])
def test_every_use_fails_without_a_change_until_a_backup_restores_the_commit(run, tmp_path, caplog, engine):
    data, config = tmp_path / "data", {"commit.engine": engine}
    serve(run, data, b"a", **config)
    older = shutil.copytree(data, tmp_path / "older")
    serve(run, data, b"b", **config)
    assert run("backup", "create", tmp_path / "backup", "--data-dir", data).code == 0
    assert run("backup", "restore", tmp_path / "backup", "--data-dir", tmp_path / "spare").code == 0
    lose_commits(data, 2)
    damaged = files(data)

    findings = run("log", "verify", data).value["tables"][0]["findings"]
    assert [(each["kind"], each["version"]) for each in findings] == [("newest-versions-missing", 2)]
    assert run("log", "read", data).code == 7
    assert run("log", "repair", data).code == 7
    assert run("log", "repair", data, "--from", older).code == 7
    assert run("backup", "create", tmp_path / "other", "--data-dir", data).code == 7
    for read_only in (False, True):
        with pytest.raises(DamageError, match=r"after version 1 are missing, .* closed at version 2"):
            open_partition(data / PARTITION, read_only=read_only)
    with Broker(data, config=config) as broker:
        run("consume", "orders", "-b", broker.bootstrap_servers, "--timeout", "300ms")
        wait_until(lambda: "closed at version 2" in caplog.text)
    assert files(data) == damaged

    assert run("log", "repair", data, "--from", tmp_path / "spare").code == 0
    assert values(data) == [b"a", b"b"]


def test_deleting_the_marker_accepts_the_loss(run, tmp_path):
    serve(run, tmp_path, b"a")
    serve(run, tmp_path, b"b")
    lose_commits(tmp_path, 2)

    (marker,) = (tmp_path / PARTITION).glob("closed-at-*")
    marker.unlink()

    assert values(tmp_path) == [b"a"]


def test_marker_of_the_table_api_confirms_a_commit_that_adds_no_records(run, tmp_path):
    data = tmp_path / "data"
    with open_partition(data / PARTITION) as partition:
        partition.append([b"a", b"b"])
        partition.delete_records_before(1)
    whole = shutil.copytree(data, tmp_path / "whole")
    lose_commits(data, 2)

    assert run("log", "verify", data).code == 7
    assert run("log", "repair", data, "--from", whole).code == 0
    assert values(data) == [b"b"]


def test_deleted_commit_whose_version_has_a_checkpoint_is_reported_and_restored(run, tmp_path):
    data = tmp_path / "data"
    serve(run, data, b"a", **{"delta.checkpoint.interval": 1, "delta.checkpoint.min.interval.ms": 0})
    whole, original = shutil.copytree(data, tmp_path / "whole"), files(data)
    (data / commit(1)).unlink()

    assert values(data) == [b"a"]
    assert run("log", "verify", data).code == 7
    assert run("log", "repair", data, "--from", whole).code == 0
    assert files(data) == original


def test_unsynced_versions_get_no_marker_and_their_records_are_adopted(run, tmp_path):
    serve(run, tmp_path, b"a", **{"flush.mode": "none"})
    lose_commits(tmp_path, 1)

    assert values(tmp_path) == [b"a"]
