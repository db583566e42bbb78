"""Writes a member with users and ACLs: `python -m tests.compatibility.write_secured_member_fixture ARCHIVE`.

`catalog_4.tar.gz` was written when format 4 of the catalog was introduced. `catalog_4_accounts.tar.gz` was written by
commit af7164c, and has account ids. Neither must ever be regenerated.
"""

import sys
import tarfile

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
        with tarfile.open(sys.argv[1], "w:gz") as archive:
            archive.add(
                cluster.data_dir(2),
                "member",
                filter=lambda entry: (
                    None if entry.name == "member/lock" else entry.replace(uid=0, gid=0, uname="", gname="", deep=False)
                ),
            )
