"""The rules and formats of a cluster: the replication protocol, the record in etcd, the log and the links."""
