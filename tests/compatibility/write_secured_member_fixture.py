"""Writes `catalog_4.tar.gz`. It was run once, when format 4 of the catalog was introduced."""

import tarfile
from pathlib import Path

from exactlog.testing import Cluster, Security
from tests.cluster.support import new_producer, numbered, produce
from tests.security.support import USERS, acl, logged_in

if __name__ == "__main__":
    security = Security(USERS, protocol="SASL_PLAINTEXT", acls=True)
    with Cluster(config={"retention.ms": -1}, security=security) as cluster:
        produce(new_producer(cluster.bootstrap_servers, **security.client_config()), "orders", numbered(0, 3))
        with logged_in(int(cluster.address(cluster.leader).rpartition(":")[2]), "admin") as admin:
            admin.add_users("carol")
            admin.delete_user("bob")
            admin.add_acls(acl("carol", "READ", "TOPIC", "orders"))
        cluster.kill(2)
        with tarfile.open(Path(__file__).with_name("catalog_4.tar.gz"), "w:gz") as archive:
            archive.add(
                cluster.data_dir(2),
                "member",
                filter=lambda entry: (
                    None if entry.name == "member/lock" else entry.replace(uid=0, gid=0, uname="", gname="", deep=False)
                ),
            )
