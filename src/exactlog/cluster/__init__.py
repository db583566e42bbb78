"""A cluster of brokers with one leader, coordinated through etcd. See docs/cluster.md and `node.py`."""
