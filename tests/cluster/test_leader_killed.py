"""The leader's process is killed at each step between a write and its commit, and the followers stay valid."""

import pytest

from demo.cluster_failover import TOPICS, Transfers, read_numbers
from demo.etcd import Etcd
from demo.served_cluster import ServedCluster
from exactlog.core.deltalog.compacted_format import encode_line
from exactlog.core.deltalog.log_path import print_commit_name
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.verify.data_directory import verify_data_directory
from exactlog.storage.verify.findings import Kind
from exactlog.testing.faults import points
from tests.cluster.support import assert_identical_and_clean
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.slow]

POINTS = [point.name for point in points() if point.name.startswith(("cluster.entry.", "txn."))]
PASSES = 120  # more than a new cluster needs to create its topics
UNFINISHED = (Kind.BYTES_BEHIND, Kind.SEGMENT_UNNAMED, Kind.PACKING_UNFINISHED)
"""Notes about the work that the next leader finishes: publishing committed records, and deleting packed commits."""


@pytest.fixture
def etcd(etcd_program, tmp_path):
    """An etcd for one test, which kills it."""
    with Etcd(etcd_program, tmp_path) as running:
        yield running


def log_files(directory):
    """Return the contents of the segments and commits, by relative path. A packed commit has its file's old path."""
    files = {path.relative_to(directory): path.read_bytes() for path in directory.glob("topic=*/**/*.log")}
    for path in directory.glob("topic=*/_delta_log"):
        delta_log = DeltaLogFiles(OsFilesystem(), str(path.parent))
        for version in delta_log.versions:
            content = encode_line(delta_log.read_commit(version)[0].commit)
            files[path.relative_to(directory) / print_commit_name(version)] = content
    return files


def lost_leaders(folder, node_id):
    """Count a follower's warnings about a lost leader. It logs one only after it has stopped applying entries."""
    return (folder / f"node-{node_id}.log").read_text().count("cannot follow the leader")


@pytest.mark.parametrize("point", POINTS)
def test_followers_hold_only_committed_data_when_the_leader_dies(tmp_path, etcd, point):
    with ServedCluster(tmp_path, etcd.url, kill_at=f"{point}:{PASSES}") as cluster:
        assert cluster.leader == 1
        etcd.kill()  # without etcd no follower takes over, so their directories stay as the leader left them
        before = {node_id: lost_leaders(tmp_path, node_id) for node_id in (2, 3)}
        with Transfers(cluster.bootstrap_servers) as transfers:
            wait_until(lambda: cluster.members[1].has_ended)
            cluster.members[1].wait_killed()
            wait_until(lambda: all(lost_leaders(tmp_path, node_id) > count for node_id, count in before.items()))
            left = [log_files(cluster.directories[node_id]) for node_id in (2, 3)]
            for node_id in (2, 3):
                report = verify_data_directory(OsFilesystem(), str(cluster.directories[node_id]), is_deep=True)
                findings = [*report.findings, *(each for table in report.tables for each in table.findings)]
                assert all(finding.kind in UNFINISHED for finding in findings), findings
            etcd.start()
            transfers.wait_for(5)
            cluster.members[1].kill()
            cluster.members[1].start()
            cluster.wait_in_sync()
        for topic in TOPICS:
            assert read_numbers(cluster.bootstrap_servers, topic) == list(range(len(transfers.commit_times)))
        cluster.stop()
    assert_identical_and_clean(list(cluster.directories.values()))
    final = log_files(cluster.directories[1])
    for files in left:
        assert {path.suffix for path in files} == {".log", ".json"}
        assert [path for path, content in files.items() if not final[path].startswith(content)] == []
