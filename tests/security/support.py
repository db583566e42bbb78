"""A raw client that speaks TLS and SASL, and helpers for users and ACLs."""

import os
from contextlib import contextmanager

from msgspec.structs import astuple

from exactlog.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from exactlog.core.protocol.messages.create_acls import AclCreation, CreateAclsRequest
from exactlog.core.protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest
from exactlog.core.protocol.messages.describe_acls import DescribeAclsRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest
from exactlog.core.security.acls import Acl, AclFilter, AclOperation, AclResource, PatternType, Permission
from exactlog.core.security.bearer_tokens import bearer_message
from exactlog.core.security.credentials import SCRAM_MECHANISMS, ScramMechanism, salt_password
from exactlog.core.security.sasl import ScramClient, plain_message
from tests.support.raw_client import RawClient

USERS = {"admin": "admin-s3cret", "alice": "alice-s3cret", "bob": "bob-s3cret"}
PASSWORD, SALT = "added-s3cret", b"a salt of sixteen"
SALTED = {mechanism: salt_password(mechanism, PASSWORD, SALT, 4096) for mechanism in ScramMechanism}
QUICK = {"in.memory": True, "connection.failed.authentication.delay.ms": 0}
EVERY_ACL = AclFilter()


class SecureClient(RawClient):
    """A `RawClient` that uses TLS if it gets a context."""

    def __init__(self, port, context=None):
        super().__init__(port)
        if context is not None:
            self._socket = context.wrap_socket(self._socket, server_hostname="localhost")

    @property
    def certificate(self):
        return self._socket.getpeercert(binary_form=True)

    def try_login(self, user, password, mechanism="SCRAM-SHA-256"):
        """Authenticate, and return the broker's last response."""
        assert self.ask(SaslHandshakeRequest(mechanism=mechanism), 1).error_code == 0
        if mechanism == "PLAIN":
            return self.sasl(plain_message(user, password))
        scram = ScramClient(SCRAM_MECHANISMS[mechanism], user, password, nonce=os.urandom(8).hex())
        response = self.sasl(scram.first())
        if response.error_code == 0:
            response = self.sasl(scram.final(response.auth_bytes))
        if response.error_code == 0:
            scram.verify(response.auth_bytes)
        return response

    def try_token(self, token):
        """Authenticate with a token, and return the broker's last response."""
        assert self.ask(SaslHandshakeRequest(mechanism="OAUTHBEARER"), 1).error_code == 0
        response = self.sasl(bearer_message(token))
        return self.sasl(b"\x01") if response.auth_bytes else response

    def sasl(self, message):
        return self.ask(SaslAuthenticateRequest(auth_bytes=message), 2)

    def metadata(self):
        return self.ask(MetadataRequest(topics=None), 12)

    def add_users(self, *names, mechanism=ScramMechanism.SHA_256):
        """Give the users `PASSWORD`."""
        results = self.alter_users(upsertions=[upsertion(name, mechanism=mechanism) for name in names])
        assert set(results.values()) == {0}

    def delete_user(self, name):
        for mechanism in ScramMechanism:
            self.alter_users(deletions=[ScramCredentialDeletion(name=name, mechanism=mechanism)])

    def alter_users(self, *, deletions=(), upsertions=()):
        request = AlterUserScramCredentialsRequest(deletions=tuple(deletions), upsertions=tuple(upsertions))
        return {result.user: result.error_code for result in self.ask(request, 0).results}

    def try_acls(self, *acls):
        request = CreateAclsRequest(creations=tuple(by_position(AclCreation, each) for each in acls))
        return [result.error_code for result in self.ask(request, 3).results]

    def add_acls(self, *acls):
        assert self.try_acls(*acls) == [0] * len(acls)

    def delete_acls(self, wanted):
        (result,) = self.ask(DeleteAclsRequest(filters=(by_position(DeleteAclsFilter, wanted),)), 3).filter_results
        assert result.error_code == 0
        return sorted(Acl(*astuple(each)[2:]) for each in result.matching_acls)

    def acls(self, wanted=EVERY_ACL):
        response = self.ask(by_position(DescribeAclsRequest, wanted), 3)
        assert response.error_code == 0
        return sorted(Acl(*astuple(of)[:3], *astuple(entry)) for of in response.resources for entry in of.acls)


@contextmanager
def logged_in(port, user, password=None, context=None):
    with SecureClient(port, context) as client:
        assert client.try_login(user, password or USERS.get(user, PASSWORD)).error_code == 0
        yield client


def connected(broker, user="admin"):
    """Connect to a broker whose `security` uses SASL."""
    security = broker.security
    return logged_in(broker.port, user, context=security.ssl_context() if security.protocol.has_tls else None)


def upsertion(name, **changes):
    mechanism = changes.get("mechanism", ScramMechanism.SHA_256)
    fields = {"mechanism": mechanism, "iterations": 4096, "salt": SALT, "salted_password": SALTED.get(mechanism, b"x")}
    return ScramCredentialUpsertion(name=name, **fields | changes)


def by_position(kind, value):
    return kind(**dict(zip(kind.__struct_fields__, astuple(value), strict=True)))


def acl(user, operation, resource, name=None, *, prefixed=False, deny=False, host="*"):
    """Build an ACL from words: `acl("alice", "READ", "TOPIC", "orders")`. Without a name it covers all resources."""
    return Acl(
        AclResource[resource],
        name or ("kafka-cluster" if resource == "CLUSTER" else "*"),
        PatternType.PREFIXED if prefixed else PatternType.LITERAL,
        user if ":" in user else f"User:{user}",
        host,
        AclOperation[operation],
        Permission.DENY if deny else Permission.ALLOW,
    )
