"""The rules and formats of a cluster: the replication protocol, the state in etcd, the log and the links."""
