"""A set of ACLs that uses every rule, and what a broker decides from it."""

from exactlog.core.protocol.messages.describe_cluster import DescribeClusterRequest
from exactlog.core.protocol.messages.describe_groups import DescribeGroupsRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.core.security.acls import ANY, MATCH, AclFilter, AclOperation, AclResource, PatternType, Permission
from tests.security.support import acl

NAMES = ("pay", "pay.eu", "pay.eu.secret", "payroll", "public")
ACLS = (
    acl("ann", "READ", "TOPIC", "pay.", prefixed=True),
    acl("ann", "WRITE", "TOPIC", "pay"),
    acl("ann", "ALL", "TOPIC", "pay.eu.s", prefixed=True, deny=True),
    acl("ann", "READ", "GROUP", "pay", prefixed=True),
    acl("ben", "ALL", "TOPIC"),
    acl("ben", "READ", "TOPIC", "payroll", deny=True),
    acl("ben", "DESCRIBE", "TOPIC", "pay.eu", deny=True),
    acl("ben", "WRITE", "TOPIC", "p", prefixed=True, deny=True, host="192.0.2.1"),
    acl("ben", "ALTER", "CLUSTER"),
    acl("cy", "ALTER_CONFIGS", "TOPIC", "public", host="127.0.0.1"),
    acl("cy", "DELETE", "TOPIC", "pay", host="192.0.2.1"),
    acl("cy", "WRITE", "TOPIC", "later", prefixed=True),
    acl("cy", "DELETE", "GROUP"),
    acl("dee", "WRITE", "TOPIC", "later.on"),
    acl("dee", "WRITE", "TOPIC", "later", prefixed=True, deny=True),
    acl("*", "DESCRIBE", "TOPIC", "public"),
)
USERS = ("ann", "ben", "cy", "dee")
FILTERS = (
    AclFilter(),
    AclFilter(AclResource.TOPIC, "pay.eu.secret", MATCH),
    AclFilter(ANY, "pay", ANY),
    AclFilter(ANY, "pay", PatternType.PREFIXED),
    AclFilter(ANY, "*", PatternType.LITERAL),
    AclFilter(principal="User:*"),
    AclFilter(host="*", permission_type=Permission.DENY),
    AclFilter(operation=AclOperation.ALL),
)


def _names(bits):
    return {operation.name for operation in AclOperation if bits > 0 and bits >> operation & 1}


def decisions(client):
    """Return the operations that the broker grants to the client, by resource."""
    topics = client.ask(MetadataRequest(topics=None, include_topic_authorized_operations=True), 12).topics
    groups = client.ask(DescribeGroupsRequest(groups=NAMES, include_authorized_operations=True), 5).groups
    cluster = client.ask(DescribeClusterRequest(include_cluster_authorized_operations=True), 0)
    idempotent = client.ask(InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1_000), 4)
    return {
        "topics": {each.name: _names(each.topic_authorized_operations) for each in topics if each.name in NAMES},
        "groups": {each.group_id: _names(each.authorized_operations) for each in groups if each.error_code != 30},
        "cluster": _names(cluster.cluster_authorized_operations),
        "idempotent": idempotent.error_code != 31,
    }
