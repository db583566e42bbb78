"""Writes `cluster_member_2.tar.gz`, `cluster_state_2.json` and `cluster_link_2.bin`. Never regenerate them.

`cluster_state_2_read_by_0_1.json` holds the state after commit af7164c has decoded and encoded it.
"""

import tarfile
from pathlib import Path

from exactlog.core.cluster.cluster_state_format import encode_state
from exactlog.core.cluster.link_format import encode_message
from exactlog.testing import Cluster
from tests.cluster.support import new_producer, numbered, produce
from tests.compatibility.cluster_values import MESSAGES, STATE
from tests.support.archives import ARCHIVES

HERE = Path(__file__).parent


def without_owner(entry):
    return None if entry.name == "member/lock" else entry.replace(uid=0, gid=0, uname="", gname="", deep=False)


if __name__ == "__main__":
    (HERE / "cluster_state_2.json").write_bytes(encode_state(STATE))
    (HERE / "cluster_link_2.bin").write_bytes(b"".join(map(encode_message, MESSAGES)))
    with Cluster(config={"retention.ms": -1}) as cluster:
        producer = new_producer(cluster.bootstrap_servers)
        for start in (0, 10):  # each shutdown adds a section to the manifest, and the segment gets several blocks
            produce(producer, "orders", numbered(start, start + 10, 10_000))
            cluster.stop(2)
            cluster.restart(2)
            cluster.wait_in_sync()
        produce(producer, "orders", numbered(20, 30, 10_000))
        cluster.kill(2)  # so that the last entries are not settled
        with tarfile.open(ARCHIVES / "cluster_member_2.tar.gz", "w:gz") as archive:
            archive.add(cluster.data_dir(2), "member", filter=without_owner)
