"""Describes the cluster as this broker sees it. A single node is a cluster of one."""

import msgspec

from exactlog import __version__
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.http.caller import Caller
from exactlog.http.models import BrokerAddress, Cluster, ClusterMember
from exactlog.type_preparation import prepared


def describe_cluster(caller: Caller) -> Cluster:
    """Return what Metadata shows to every client. The details of members need DESCRIBE on the cluster."""
    services = caller.services
    sees_members = caller.allows(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
    status = None if services.cluster is None else services.cluster.status()
    leader_id = services.node_id if status is None else None if status.leader is None else status.leader.node_id
    brokers = sorted(services.view().brokers.items())
    return Cluster(
        cluster_id=services.cluster_id,
        controller_id=leader_id,
        brokers=[BrokerAddress(node_id, address.host, address.port) for node_id, address in brokers],
        version=__version__,
        flush_mode=services.config.flush_mode,
        node_id=services.node_id,
        role="single" if status is None else "follower" if services.is_follower else "leader",
        leader=leader_id,
        epoch=None if status is None else status.epoch,
        in_sync=[services.node_id] if status is None else [each.node_id for each in status.members if each.in_sync],
        members=[]
        if status is None or not sees_members
        else [msgspec.convert(each, prepared(ClusterMember), from_attributes=True) for each in status.members],
    )
