"""A cluster of an earlier release is upgraded one member at a time, under load.

Each archive has a release's package, without its libraries and HTTP server. `make release` keeps those of the two
newest releases, of the last final one, of 1.1.0, and of 0.4.0, which does not know the rewrite header.
"""

import pytest

from demo.served_cluster import HANDOVER, NODE_IDS
from exactlog import __version__
from exactlog.cluster.admin import read_state
from exactlog.cluster.status import ask_members
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import COORDINATOR_LOG_BYTES_MAX
from exactlog.core.record.rewrite_header_format import REWRITE_HEADER
from tests.cluster.test_processes import move_leader, under_load
from tests.support.archives import ARCHIVES, released_archives, unpack
from tests.support.raw_client import RawClient
from tests.support.raw_groups import commit, fetch_offset
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("etcd")]

METADATA = "x" * 4_000
COMMITS = COORDINATOR_LOG_BYTES_MAX // len(METADATA) + 5
"""With these, a leader of this release rewrites the offsets' log, and one of 0.4.0 does not."""


def commit_for_new_group(cluster, topic, groups):
    """Check that the leader has the offsets of all earlier groups, and add a group."""
    with RawClient(cluster.members[cluster.wait_in_sync()].port) as raw:
        group = f"group-{len(groups)}"
        wait_until(lambda: commit(raw, group, topic, 0) == ErrorCode.NONE)
        assert [fetch_offset(raw, each, topic).committed_offset for each in groups] == [COMMITS] * len(groups)
        for offset in range(1, COMMITS + 1):
            assert commit(raw, group, topic, offset, metadata=METADATA) == ErrorCode.NONE
        groups.append(group)


def releases(cluster):
    report = ask_members(read_state(cluster._store).cluster, None)
    return {member.node_id: member.release for member in report.members}


def has_rewrite_header(cluster):
    segments = cluster.directories[cluster.leader].glob("topic=__consumer_offsets*/*.log")
    return any(REWRITE_HEADER.encode() in path.read_bytes() for path in segments)


@pytest.mark.parametrize("archive", released_archives("broker"))
def test_rolling_upgrade_keeps_every_transaction_and_offset(tmp_path, etcd, archive):
    version = archive.removeprefix("broker_").removesuffix(".tar.xz")
    unpack(ARCHIVES / archive, tmp_path / "old")
    settings = {node_id: {HANDOVER: "true"} for node_id in NODE_IDS}
    with under_load(tmp_path, etcd, settings=settings, source=tmp_path / "old") as (cluster, transfers):
        old_leader, groups = cluster.wait_in_sync(), []
        first, second = sorted(set(NODE_IDS) - {old_leader})
        with RawClient(cluster.members[old_leader].port) as raw:
            topic = raw.create_topic("orders")

        def check():
            transfers.wait_for(10)
            commit_for_new_group(cluster, topic, groups)

        def upgrade(node_id):
            assert cluster.members[node_id].ready["version"] == version
            cluster.members[node_id].stop()
            transfers.wait_for(10)
            wait_until(lambda: node_id not in cluster.in_sync)
            cluster.start_with(node_id, {HANDOVER: "false"})
            check()

        check()
        if version == "0.4.0":
            assert not has_rewrite_header(cluster)
        cluster.source = None
        upgrade(first)
        assert releases(cluster)[first] == __version__
        for node_id in (first, old_leader):  # Each release must be able to lead after the other, as in a failover.
            move_leader(cluster, node_id)
            check()
        assert has_rewrite_header(cluster)
        upgrade(second)
        upgrade(old_leader)
        cluster.upgrade()
        check()


@pytest.mark.parametrize("archive", [each for each in released_archives("broker") if "_0." not in each])
def test_upgraded_follower_rolls_back_on_its_own_directory(tmp_path, etcd, archive):
    old = tmp_path / "old"
    unpack(ARCHIVES / archive, old)
    with under_load(tmp_path, etcd, source=old) as (cluster, transfers):
        follower = min(set(NODE_IDS) - {cluster.wait_in_sync()})
        for source in (None, old):
            cluster.members[follower].stop()
            wait_until(lambda: follower not in cluster.in_sync)
            cluster.source = source
            cluster.start_with(follower, {})
            cluster.wait_in_sync()
            transfers.wait_for(10)

        move_leader(cluster, follower)
        transfers.wait_for(10)
        assert cluster.members[follower].ready["version"] in archive
