"""SASL on a real broker: logins, failures, the limits before authentication, and secrecy."""

import base64
import logging
import os
import re
import struct
import threading
import time

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest
from exactlog.core.security.credentials import Credential, ScramMechanism, derive_credential
from exactlog.core.security.sasl import SaslError, ScramClient, ScramServer, plain_message
from exactlog.node.config import load_config
from exactlog.testing import Broker, Security
from tests.security.support import PASSWORD, QUICK, SALTED, USERS, SecureClient, connected, logged_in, upsertion
from tests.support.raw_client import batch_of, frame

MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
ODD_USER, ODD_PASSWORD = "zoë,a=b", "pass\u00a0wörd\u00ad,="  # SASLprep would change this password
FAILED = ErrorCode.SASL_AUTHENTICATION_FAILED


def sasl_broker(**config):
    return Broker(config=QUICK | config, security=Security(USERS | {ODD_USER: ODD_PASSWORD}, protocol="SASL_PLAINTEXT"))


@pytest.fixture(scope="module")
def broker():
    with sasl_broker() as running:
        yield running


def challenge(broker, user):
    """Return the salt and the iterations that the broker sends for a user."""
    with SecureClient(broker.port) as client:
        client.ask(SaslHandshakeRequest(mechanism="SCRAM-SHA-256"), 1)
        found = re.search(rb",s=(.+),i=(\d+)", client.sasl(f"n,,n={user},r=abc".encode()).auth_bytes)
    return base64.b64decode(found[1]), int(found[2])


def test_scram_matches_the_example_of_rfc_7677():
    credential = derive_credential(ScramMechanism.SHA_256, "pencil", base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ=="))
    client = ScramClient(ScramMechanism.SHA_256, "user", "pencil", nonce="rOprNGfwEbeRWgbNEkqO")
    server = ScramServer(client.first(), lambda _: credential, nonce="%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0")

    final = client.final(server.challenge)

    assert final.endswith(b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
    assert server.finish(final) == b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    client.verify(server.finish(final))
    with pytest.raises(SaslError):
        client.verify(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
    with pytest.raises(SaslError):  # a replay in another exchange
        ScramServer(client.first(), lambda _: credential, nonce="other").finish(final)


@pytest.mark.parametrize("message", [b"r=abc,s=YQ==,i=4096", b"r=x,s=YQ==,i=4096", b"r=abcd,s=YQ==,i=1", b"e=no"])
def test_scram_client_rejects_a_weak_or_malformed_challenge(message):
    with pytest.raises(SaslError):
        ScramClient(ScramMechanism.SHA_256, "user", "pencil", nonce="abc").final(message)


@pytest.mark.parametrize("mechanism", MECHANISMS)
@pytest.mark.parametrize(("user", "password"), [("alice", USERS["alice"]), (ODD_USER, ODD_PASSWORD)])
def test_right_password_is_accepted_and_lifts_the_frame_limit(broker, mechanism, user, password):
    with SecureClient(broker.port) as client:
        assert client.try_login(user, password, mechanism).error_code == 0
        assert client.produce(client.create_topic(), batch_of(bytes(100_000))).error_code == 0
        assert client.ask(SaslHandshakeRequest(mechanism=mechanism), 1).error_code == ErrorCode.ILLEGAL_SASL_STATE


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_wrong_password_and_unknown_user_get_the_same_response(broker, mechanism):
    responses = []
    for user, password in (("alice", USERS["bob"]), ("nobody", USERS["admin"])):
        with SecureClient(broker.port) as client:
            responses.append(client.try_login(user, password, mechanism))
            assert client.is_closed()

    assert responses[0] == responses[1]
    assert responses[0].error_code == FAILED


def test_unknown_user_gets_an_ordinary_challenge_that_survives_a_restart():
    with sasl_broker(**{"in.memory": False}) as broker:
        real, decoy = challenge(broker, "alice"), challenge(broker, "nobody")
        broker.restart()

        assert challenge(broker, "nobody") == decoy != challenge(broker, "other")
        assert (len(decoy[0]), decoy[1]) == (len(real[0]), real[1])


@pytest.mark.parametrize(
    ("mechanism", "message"),
    [
        ("PLAIN", b""),
        ("PLAIN", b"\0alice\0"),
        ("PLAIN", b"\0alice\0\xff"),
        ("PLAIN", b"admin\0alice\0alice-s3cret"),
        ("SCRAM-SHA-256", b"n,a=admin,n=alice,r=abc"),
        ("SCRAM-SHA-256", b"p=tls-unique,,n=alice,r=abc"),
        ("SCRAM-SHA-256", b"n,,n=a=b,r=abc"),
    ],
)
def test_malformed_message_or_another_identity_is_rejected(broker, mechanism, message):
    with SecureClient(broker.port) as client:
        client.ask(SaslHandshakeRequest(mechanism=mechanism), 1)

        assert client.sasl(message).error_code == FAILED
        assert client.is_closed()


@pytest.mark.parametrize("password", [USERS["alice"], "wrong"])
def test_request_pipelined_after_the_login_runs_only_if_the_login_succeeds(broker, password):
    with SecureClient(broker.port) as client:
        login = SaslAuthenticateRequest(auth_bytes=plain_message("alice", password))
        client.send_all((SaslHandshakeRequest(mechanism="PLAIN"), 1), (login, 2), (MetadataRequest(), 12))
        client.receive()
        client.receive()

        assert client.is_closed() is (password == "wrong")


def test_handshake_version_0_continues_with_bare_frames(broker):
    with SecureClient(broker.port) as client:
        client.ask(SaslHandshakeRequest(mechanism="PLAIN"), 0)
        client.send_bytes(frame(plain_message("alice", USERS["alice"])))

        assert client.receive_frame() == b""
        assert client.metadata().brokers[0].port == broker.port


def test_disabled_mechanism_is_rejected_with_the_enabled_ones():
    with sasl_broker(**{"sasl.enabled.mechanisms": "SCRAM-SHA-512"}) as broker, SecureClient(broker.port) as client:
        response = client.ask(SaslHandshakeRequest(mechanism="PLAIN"), 1)

        assert (response.error_code, response.mechanisms) == (ErrorCode.UNSUPPORTED_SASL_MECHANISM, ("SCRAM-SHA-512",))
        assert client.is_closed()


def test_large_frame_and_endless_api_versions_close_an_unauthenticated_connection(broker):
    with SecureClient(broker.port) as client:
        client.send_bytes(struct.pack(">i", 16_385))
        assert client.is_closed()
    with SecureClient(broker.port) as client:
        for _ in range(3):
            client.ask(ApiVersionsRequest(), 0)
        client.send(ApiVersionsRequest(), 0)
        assert client.is_closed()


def test_timeout_closes_unauthenticated_connections_and_those_of_deleted_users():
    with (
        sasl_broker() as broker,
        SecureClient(broker.port) as silent,
        connected(broker) as admin,
        connected(broker, "bob") as bob,
    ):
        silent.ask(ApiVersionsRequest(), 0)
        admin.delete_user("bob")

        broker.clock.advance_ms(15_000)

        assert silent.is_closed()
        assert bob.is_closed()
        assert admin.metadata().error_code == 0


def test_adding_a_deleted_user_again_does_not_keep_its_old_connections():
    with (
        sasl_broker() as broker,
        connected(broker) as admin,
        connected(broker, "alice") as alice,
        connected(broker, "bob") as old,
    ):
        admin.delete_user("bob")
        admin.add_users("alice", "bob")
        with logged_in(broker.port, "bob", PASSWORD) as new:
            broker.clock.advance_ms(5_000)

            assert new.metadata().error_code == alice.metadata().error_code == 0
            assert old.is_closed()


def test_failure_is_delayed():
    with (
        sasl_broker(**{"connection.failed.authentication.delay.ms": 200}) as broker,
        SecureClient(broker.port) as client,
    ):
        began = time.monotonic()

        assert client.try_login("alice", "wrong").error_code == FAILED
        assert time.monotonic() - began >= 0.19


def test_other_clients_are_served_while_a_password_is_hashed(broker, monkeypatch):
    is_hashing, may_finish = threading.Event(), threading.Event()
    monkeypatch.setattr(Credential, "matches", lambda *_: is_hashing.set() or not may_finish.wait(60))
    with connected(broker) as other, SecureClient(broker.port) as client:
        client.ask(SaslHandshakeRequest(mechanism="PLAIN"), 1)
        client.send(SaslAuthenticateRequest(auth_bytes=plain_message("alice", "wrong")), 2)
        assert is_hashing.wait(60)

        assert other.metadata().error_code == 0
        may_finish.set()
        assert client.receive().error_code == FAILED


def test_changed_password_ends_the_old_one_although_it_was_cached():
    with sasl_broker() as broker, connected(broker) as admin:

        def login(password):
            with SecureClient(broker.port) as client:
                return client.try_login("bob", password, "PLAIN").error_code

        assert login(USERS["bob"]) == 0
        admin.add_users("bob", mechanism=ScramMechanism.SHA_512)
        assert (login(USERS["bob"]), login(PASSWORD)) == (FAILED, 0)


def test_conflicting_passwords_are_not_quoted():
    with pytest.raises(ConfigError) as raised:
        load_config(overrides=[("ssl.key.password", "one-s3cret"), ("ssl.key.password", "other-s3cret")])

    assert "s3cret" not in str(raised.value)


def test_passwords_appear_in_no_log_response_repr_or_file(caplog):
    caplog.set_level(logging.DEBUG)
    user, seen = f"user-{os.urandom(4).hex()}", []
    with sasl_broker(**{"in.memory": False, "ssl.key.password": "key-s3cret"}) as broker, connected(broker) as admin:
        admin.add_users(user)
        for mechanism in MECHANISMS:
            for name, password in ((user, "wrong-s3cret"), ("swapped-s3cret", user)):
                with SecureClient(broker.port) as client:
                    seen.append(client.try_login(name, password, mechanism))
        resource = DescribeConfigsResource(resource_type=4, resource_name="1", configuration_keys=None)
        seen += [admin.ask(DescribeConfigsRequest(resources=(resource,), include_synonyms=True), 4), broker.security]
        stored = (broker.data_dir / "catalog.db").read_bytes()
    seen += [
        load_config(overrides=[("ssl.key.password", "key-s3cret"), ("http.token", "token-s3cret")]),
        SaslAuthenticateRequest(auth_bytes=b"s3cret"),
        upsertion("alice", salted_password=b"s3cret"),
    ]

    assert f"user {user!r} from 127.0.0.1" in caplog.text
    assert "s3cret" not in caplog.text + repr(seen)
    assert b"s3cret" not in stored
    assert base64.b64encode(SALTED[ScramMechanism.SHA_256]) not in stored
