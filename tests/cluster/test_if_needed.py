"""`cluster init` and `join` with --if-needed, as a container runs them at each start."""

import shutil

import pytest

from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.main import main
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
