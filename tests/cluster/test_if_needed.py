"""`cluster init` and `join` with --if-needed, as a container runs them at each start."""

import shutil

import pytest

from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.main import main
from exactlog.cluster.admin import is_registered
from exactlog.cluster.errors import EtcdUnavailableError
from exactlog.cluster.protocol.state_store import MemoryStateStore
from exactlog.testing import Cluster


@pytest.fixture
def run(monkeypatch):
    def run_command(store, command, directory, node_id, *options):
        monkeypatch.setattr("exactlog.cli.commands.cluster._Etcd.store", lambda *_: store)
        for name, value in {"CLUSTER_ETCD": "http://127.0.0.1:1", "DATA_DIR": directory, "NODE_ID": node_id}.items():
            monkeypatch.setenv(f"EXACTLOG_{name}", str(value))
        return main(["cluster", command, "--if-needed", "--timeout", "1ms", *options])

    return run_command


def test_second_run_changes_nothing_and_an_interrupted_join_is_finished(run, tmp_path):
    store = MemoryStateStore()
    assert run(store, "join", tmp_path / "2", 2) == ExitCode.NOT_FOUND
    states = []
    for _ in range(2):
        assert run(store, "init", tmp_path / "1", 1) == 0
        assert run(store, "join", tmp_path / "2", 2) == 0
        states.append(store.read())
    assert states[0] == states[1]

    shutil.rmtree(tmp_path / "2")
    assert run(store, "join", tmp_path / "2", 2) == 0
    assert [member.node_id for member in store.read().cluster.members] == [1, 2]


def test_lost_volume_wrong_volume_and_lost_etcd_are_still_errors(run, tmp_path):
    with Cluster(size=2) as cluster:
        store = cluster._store
        members = store.read().cluster.members
        assert run(store, "init", cluster.data_dir(1), 1) == run(store, "join", cluster.data_dir(2), 2) == 0
        cluster.kill(2)
        cluster.kill(1)

        for arguments in (
            (store, "init", tmp_path, 1),
            (store, "init", tmp_path, 1, "--accept-loss"),
            (store, "join", tmp_path, 2),
            (store, "join", tmp_path, 3, "--discard"),
            (store, "join", cluster.data_dir(1), 2),
            (MemoryStateStore(), "init", cluster.data_dir(1), 1),
        ):
            assert run(*arguments) == ExitCode.USAGE, arguments
        assert store.read().cluster.members == members


class FailsAroundWrite(MemoryStateStore):
    """After `is_armed` is set, the next write and the read after it time out."""

    def __init__(self, applies_write):
        super().__init__()
        self.applies_write = applies_write
        self.is_armed = False
        self.is_down = False

    def read(self):
        if self.is_down:
            self.is_down = False
            raise EtcdUnavailableError("timed out")
        return super().read()

    def compare_and_set(self, revision, cluster):
        if not self.is_armed:
            return super().compare_and_set(revision, cluster)
        if self.applies_write:
            super().compare_and_set(revision, cluster)
        self.is_armed = False
        self.is_down = True
        raise EtcdUnavailableError("timed out")


@pytest.mark.parametrize("applies_write", [False, True])
def test_registration_outlasts_an_outage_of_etcd_after_its_first_read(run, tmp_path, monkeypatch, applies_write):
    monkeypatch.setattr("exactlog.cli.commands.cluster._RETRY_PAUSE_S", 0)
    store = FailsAroundWrite(applies_write)
    for command, node_id in (("init", 1), ("join", 2)):
        directory = tmp_path / command
        store.is_armed = True

        assert run(store, command, directory, node_id, "--timeout", "1m") == 0
        assert is_registered(directory, store.read().cluster, node_id=node_id)
    assert [member.node_id for member in store.read().cluster.members] == [1, 2]
