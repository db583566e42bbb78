"""Apache Kafka's StandardAuthorizer needs the same permissions as exactlog, and decides the same from a set of ACLs."""

from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from demo.ports import reserve_ports
from exactlog.core.protocol.messages.alter_user_scram_credentials import ScramCredentialDeletion
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.security.acls import AclFilter
from exactlog.testing import Broker, Security
from tests.peers.apache_kafka import ApacheKafka
from tests.peers.gate import skip_without_peer
from tests.peers.java_options import QUICK_START
from tests.security import acl_examples
from tests.security.permissions import NEEDS, check_api, grant_permissions
from tests.security.support import QUICK, USERS, SecureClient, acl, connected, logged_in, upsertion
from tests.support.raw_transactions import TransactionalProducer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("security-apache-kafka")]

LOGIN_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"


class SecuredKafka(ApacheKafka):
    """The plaintext listener is the super user's, and `sasl_port` is for SCRAM users."""

    java_options = QUICK_START

    def _server_properties(self, controller_port):
        (self.sasl_port,) = reserve_ports(1)
        listeners = f"PLAINTEXT://127.0.0.1:{self.port},USERS://127.0.0.1:{self.sasl_port}"
        self._properties |= {
            "listeners": f"{listeners},CONTROLLER://127.0.0.1:{controller_port}",
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "SCRAM-SHA-256",
            "listener.name.users.scram-sha-256.sasl.jaas.config": f"{LOGIN_MODULE} required;",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
        }
        return super()._server_properties(controller_port)


@pytest.fixture(scope="module")
def kafka():
    with ExitStack() as stack:
        with skip_without_peer():
            server = stack.enter_context(SecuredKafka())
        yield server


@pytest.fixture(scope="module")
def theirs(kafka):
    with SecureClient(kafka.port) as admin:
        for key_type in (0, 1):
            request = FindCoordinatorRequest(key="warm", key_type=key_type)
            wait_until(lambda request=request: admin.ask(request, 1).error_code == 0)
        wait_until(lambda: TransactionalProducer(admin, "warm").init() == 0)
        granted = grant_permissions(admin)
        wait_until(lambda: granted <= set(admin.acls()))
        yield admin


@pytest.fixture
def ours():
    with Broker(config=QUICK, security=Security(USERS, protocol="SASL_PLAINTEXT", acls=True)) as broker:
        yield broker


def usable_topic(admin, name=None):
    topic = admin.create_topic(name)
    wait_until(lambda: admin.list_offset(topic, -1).error_code == 0)
    return topic


@pytest.mark.parametrize("api_key", NEEDS, ids=lambda key: key.name)
def test_kafka_needs_the_same_permissions(kafka, theirs, api_key):
    check_api(api_key, theirs, kafka.sasl_port, usable_topic(theirs))


def test_kafka_decides_lists_and_deletes_the_same(kafka, theirs, ours):
    def observe(admin, port):
        before = set(admin.acls())
        for name in acl_examples.NAMES:
            usable_topic(admin, name)
        admin.add_users(*acl_examples.USERS)
        admin.add_acls(*acl_examples.ACLS)
        wait_until(lambda: set(acl_examples.ACLS) <= set(admin.acls()))
        seen = {wanted: set(admin.acls(wanted)) - before for wanted in acl_examples.FILTERS}
        for user in acl_examples.USERS:
            with logged_in(port, user) as client:
                seen[user] = acl_examples.decisions(client)
        for user in (*acl_examples.USERS, "*"):
            seen["deleted", user] = admin.delete_acls(AclFilter(principal=f"User:{user}"))
        wait_until(lambda: set(admin.acls()) == before)
        return seen

    with connected(ours) as admin:
        assert observe(admin, ours.port) == observe(theirs, kafka.sasl_port)


def test_kafka_rejects_the_same_acls_and_credentials(theirs, ours):
    def observe(admin):
        valid = acl("bob", "READ", "TOPIC")
        changes = [{"resource_name": ""}, {"principal": "bob"}, {"resource_type": 4}]
        upsertions = [upsertion(""), upsertion("few", iterations=4095), upsertion("many", iterations=16385)]
        upsertions += [upsertion("odd", mechanism=3), upsertion("twice"), upsertion("twice", mechanism=2)]
        return (
            admin.try_acls(*(replace(valid, **change) for change in changes)),
            admin.alter_users(upsertions=upsertions, deletions=[ScramCredentialDeletion(name="gone", mechanism=1)]),
        )

    with connected(ours) as admin:
        assert observe(admin) == observe(theirs)
