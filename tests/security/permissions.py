"""The permissions that each API needs, and a check that runs against exactlog and against Apache Kafka."""

import msgspec

from exactlog.broker.api_table import API_TABLE
from exactlog.core.protocol.api_keys import ApiKey
from tests.security.support import acl, logged_in
from tests.support.valid_requests import VALID_REQUESTS, prepare, prepare_share_groups

TOPIC, GROUP, CLUSTER, ID = "TOPIC", "GROUP", "CLUSTER", "TRANSACTIONAL_ID"
ERRORS = {TOPIC: 29, GROUP: 30, CLUSTER: 31, ID: 53}
HIDDEN = "the resource is left out of the response"

NEEDS = {
    ApiKey.PRODUCE: [("WRITE", TOPIC)],
    ApiKey.FETCH: [("READ", TOPIC)],
    ApiKey.LIST_OFFSETS: [("DESCRIBE", TOPIC)],
    ApiKey.METADATA: [("DESCRIBE", TOPIC)],
    ApiKey.OFFSET_COMMIT: [("READ", GROUP), ("READ", TOPIC)],
    ApiKey.OFFSET_FETCH: [("DESCRIBE", GROUP), ("DESCRIBE", TOPIC)],
    ApiKey.FIND_COORDINATOR: [("DESCRIBE", ID)],
    ApiKey.JOIN_GROUP: [("READ", GROUP)],
    ApiKey.HEARTBEAT: [("READ", GROUP)],
    ApiKey.LEAVE_GROUP: [("READ", GROUP)],
    ApiKey.SYNC_GROUP: [("READ", GROUP)],
    ApiKey.DESCRIBE_GROUPS: [("DESCRIBE", GROUP)],
    ApiKey.LIST_GROUPS: [("DESCRIBE", GROUP, HIDDEN)],
    ApiKey.SASL_HANDSHAKE: [],
    ApiKey.API_VERSIONS: [],
    ApiKey.CREATE_TOPICS: [("CREATE", TOPIC), ("DESCRIBE_CONFIGS", TOPIC)],
    ApiKey.DELETE_TOPICS: [("DELETE", TOPIC)],
    ApiKey.DELETE_RECORDS: [("DELETE", TOPIC)],
    ApiKey.INIT_PRODUCER_ID: [("WRITE", TOPIC, ERRORS[CLUSTER])],
    ApiKey.OFFSET_FOR_LEADER_EPOCH: [("DESCRIBE", TOPIC)],
    ApiKey.ADD_PARTITIONS_TO_TXN: [("WRITE", ID), ("WRITE", TOPIC)],
    ApiKey.ADD_OFFSETS_TO_TXN: [("WRITE", ID), ("READ", GROUP)],
    ApiKey.END_TXN: [("WRITE", ID)],
    ApiKey.WRITE_TXN_MARKERS: [("ALTER", CLUSTER)],
    ApiKey.TXN_OFFSET_COMMIT: [("WRITE", ID), ("READ", GROUP), ("READ", TOPIC)],
    ApiKey.DESCRIBE_ACLS: [("DESCRIBE", CLUSTER)],
    ApiKey.CREATE_ACLS: [("ALTER", CLUSTER)],
    ApiKey.DELETE_ACLS: [("ALTER", CLUSTER)],
    ApiKey.DESCRIBE_CONFIGS: [("DESCRIBE_CONFIGS", TOPIC), ("DESCRIBE_CONFIGS", CLUSTER)],
    ApiKey.ALTER_CONFIGS: [("ALTER_CONFIGS", TOPIC)],
    ApiKey.DESCRIBE_LOG_DIRS: [("DESCRIBE", CLUSTER)],
    ApiKey.SASL_AUTHENTICATE: [],
    ApiKey.CREATE_PARTITIONS: [("ALTER", TOPIC)],
    ApiKey.DELETE_GROUPS: [("DELETE", GROUP)],
    ApiKey.INCREMENTAL_ALTER_CONFIGS: [("ALTER_CONFIGS", TOPIC)],
    ApiKey.ELECT_LEADERS: [("ALTER", CLUSTER)],
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: [("ALTER", CLUSTER)],
    ApiKey.LIST_PARTITION_REASSIGNMENTS: [("DESCRIBE", CLUSTER)],
    ApiKey.OFFSET_DELETE: [("DELETE", GROUP), ("READ", TOPIC)],
    ApiKey.DESCRIBE_CLIENT_QUOTAS: [("DESCRIBE_CONFIGS", CLUSTER)],
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: [("DESCRIBE", CLUSTER)],
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: [("ALTER", CLUSTER)],
    ApiKey.DESCRIBE_CLUSTER: [],
    ApiKey.DESCRIBE_PRODUCERS: [("READ", TOPIC)],
    ApiKey.DESCRIBE_TRANSACTIONS: [("DESCRIBE", ID), ("DESCRIBE", TOPIC, HIDDEN)],
    ApiKey.LIST_TRANSACTIONS: [("DESCRIBE", ID, HIDDEN)],
    ApiKey.CONSUMER_GROUP_HEARTBEAT: [("READ", GROUP), ("DESCRIBE", TOPIC)],
    ApiKey.CONSUMER_GROUP_DESCRIBE: [("DESCRIBE", GROUP), ("DESCRIBE", TOPIC)],
    ApiKey.LIST_CONFIG_RESOURCES: [("DESCRIBE_CONFIGS", CLUSTER)],
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: [("DESCRIBE", TOPIC)],
    ApiKey.SHARE_GROUP_HEARTBEAT: [("READ", GROUP), ("DESCRIBE", TOPIC)],
    ApiKey.SHARE_GROUP_DESCRIBE: [("DESCRIBE", GROUP), ("DESCRIBE", TOPIC)],
    ApiKey.SHARE_FETCH: [("READ", GROUP), ("READ", TOPIC)],
    ApiKey.SHARE_ACKNOWLEDGE: [("READ", GROUP), ("READ", TOPIC)],
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: [("DESCRIBE", GROUP), ("DESCRIBE", TOPIC)],
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: [("READ", GROUP), ("READ", TOPIC)],
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: [("DELETE", GROUP), ("READ", TOPIC)],
}
"""For each API: operation, resource type, and the result without that permission, if it is not the type's error."""

_CLIENT_VERSIONS = {ApiKey.ADD_PARTITIONS_TO_TXN: 3}  # later versions are for brokers


def request_of(api_key, topic):
    version = _CLIENT_VERSIONS.get(api_key, API_TABLE[api_key].max_version)
    request = VALID_REQUESTS[api_key](topic, version)
    if hasattr(request, "timeout_ms"):  # with 0, Kafka's controller times out before it checks anything
        request = msgspec.structs.replace(request, timeout_ms=30_000)
    return request, version


def grant_permissions(admin):
    """Create a user for each set of permissions that `check_api` tries, and return their ACLs."""
    sets = {tuple(_without(needs, missing)) for needs in NEEDS.values() for missing in (*needs, None)}
    admin.add_users(*{_user(needs) for needs in sets})
    acls = {acl(_user(needs), *need[:2]) for needs in sets for need in needs}
    admin.add_acls(*acls)
    return acls


def check_api(api_key, admin, port, topic, connect=logged_in):
    """Assert that each permission of the API is necessary, and that all of them together are sufficient."""
    needs = NEEDS[api_key]
    prepare(admin, topic)
    denied = {}
    for missing in needs:
        prepare_share_groups(admin, topic, api_key)
        with connect(port, _user(_without(needs, missing))) as client:
            denied[missing] = client.ask(*request_of(api_key, topic))
    prepare_share_groups(admin, topic, api_key)
    with connect(port, _user(needs)) as client:
        allowed = client.ask(*request_of(api_key, topic))

    assert _authorization_errors(allowed) == set(), allowed
    for missing, response in denied.items():
        expected = missing[2] if len(missing) > 2 else ERRORS[missing[1]]
        if expected == HIDDEN:
            assert _authorization_errors(response) == set()
            echoes = repr(request_of(api_key, topic)).count(topic.name)
            assert repr(response).count(topic.name) == echoes < repr(allowed).count(topic.name), missing
        else:
            assert _authorization_errors(response) == {expected}, (missing, response)


def _without(needs, missing):
    return [need for need in needs if need != missing]


def _user(needs):
    return "-".join(["user", *(word for need in needs for word in need[:2])])


def _authorization_errors(value):
    if isinstance(value, tuple):
        return set().union(*map(_authorization_errors, value))
    if not isinstance(value, msgspec.Struct):
        return set()
    fields = msgspec.structs.asdict(value)
    own = {code for name, code in fields.items() if name.endswith("error_code")}
    return (own & set(ERRORS.values())) | _authorization_errors(tuple(fields.values()))
