"""Apache Kafka and exactlog respond alike to tokens, malformed messages and renewals."""

import time
from contextlib import ExitStack

import pytest

from demo.ports import reserve_ports
from exactlog.client import ClientSettings, connect
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest
from exactlog.core.security.bearer_tokens import bearer_message
from tests.peers.apache_kafka import ApacheKafka
from tests.peers.gate import skip_without_peer
from tests.peers.java_options import QUICK_START
from tests.security.support import SecureClient
from tests.security.test_tokens import KEYS_URL, token_broker, with_part
from tests.support.raw_client import ConnectionClosed

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("security-tokens-kafka")]

PACKAGE = "org.apache.kafka.common.security.oauthbearer"
SETTINGS = {
    "sasl.enabled.mechanisms": "OAUTHBEARER",
    "sasl.oauthbearer.clock.skew.seconds": "30",
    "connections.max.reauth.ms": "3600000",
}


class KafkaWithTokens(ApacheKafka):
    def __init__(self, security):
        settings = {name: value for name, value in security.broker_config().items() if name.startswith("sasl.")}
        super().__init__(properties=settings | SETTINGS)
        self.java_options = (*QUICK_START, f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={settings[KEYS_URL]}")

    def _server_properties(self, controller_port):
        (self.sasl_port,) = reserve_ports(1)
        listeners = f"PLAINTEXT://127.0.0.1:{self.port},USERS://127.0.0.1:{self.sasl_port}"
        prefix = "listener.name.users.oauthbearer.sasl"
        self._properties |= {
            "listeners": f"{listeners},CONTROLLER://127.0.0.1:{controller_port}",
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT",
            f"{prefix}.jaas.config": f"{PACKAGE}.OAuthBearerLoginModule required;",
            f"{prefix}.server.callback.handler.class": f"{PACKAGE}.OAuthBearerValidatorCallbackHandler",
        }
        return super()._server_properties(controller_port)


@pytest.fixture(scope="module")
def ours():
    with token_broker(SETTINGS, lifetime_s=600) as broker:
        yield broker


@pytest.fixture(scope="module")
def kafka(ours):
    with ExitStack() as stack:
        with skip_without_peer():
            server = stack.enter_context(KafkaWithTokens(ours.security))
        yield server


def login(**claims):
    return lambda token: bearer_message(token(**claims))


def expiring_in(seconds):
    return lambda token: bearer_message(token(iat=1, exp=int(time.time() + seconds)))


def text(template):
    return lambda token: template.format(token()).encode()


WAIT = "until a token of three seconds has expired"
CASES = {
    "valid": [login()],
    "audiences": [login(aud=["other", "exactlog"])],
    "outlasts the limit": [expiring_in(100_000)],
    "expired": [expiring_in(-100)],
    "expired within the skew": [expiring_in(-2)],
    "not valid yet": [login(nbf=2**32)],
    **{f"wrong {claim}": [login(**{claim: "other"})] for claim in ("aud", "iss")},
    **{f"no {claim}": [login(**{claim: None})] for claim in ("sub", "exp", "iat", "aud", "iss")},
    "unknown key": [lambda token: bearer_message(with_part(token(), 0, {"alg": "ES256", "kid": "other"}))],
    "opaque": [text("n,,\1auth=Bearer opaque\1\1")],
    "extension": [text("n,,\1auth=bearer {}\1zone=a\1\1")],
    "own name": [text("n,a=admin,\1auth=Bearer {}\1\1")],
    "other name": [text("n,a=bob,\1auth=Bearer {}\1\1")],
    "empty": [text("")],
    "renewed": [login(), expiring_in(1_200)],
    "renewed as another user": [login(), login(sub="bob")],
    "renewed with a bad token": [login(), login(aud="other")],
}


def observe(port, steps, token, version):
    """Return the responses, with lifetimes in minutes, and whether a request is served afterwards."""
    seen = []
    with SecureClient(port) as client:
        for step in steps:
            if step is WAIT:
                time.sleep(3.1)
                continue
            seen.append(client.ask(SaslHandshakeRequest(mechanism="OAUTHBEARER"), 1))
            for message in (step(token), b"\1"):
                response = client.ask(SaslAuthenticateRequest(auth_bytes=message), version)
                seen.append((response.error_code, response.auth_bytes, round(response.session_lifetime_ms / 60_000)))
                if not response.auth_bytes:
                    break
        client.send(MetadataRequest(), 12)
        return seen, not client.is_closed()


@pytest.mark.parametrize(
    ("steps", "version"),
    [
        *(
            pytest.param(steps, version, id=f"{name}-{version}")
            for name, steps in CASES.items()
            for version in range(3)
        ),
        pytest.param([expiring_in(3), WAIT], 2, id="session expired"),
        pytest.param([expiring_in(3), WAIT, login()], 2, id="renewed late"),
    ],
)
def test_kafka_responds_the_same(kafka, ours, steps, version):
    token = ours.security.token

    assert observe(ours.port, steps, token, version) == observe(kafka.sasl_port, steps, token, version)


def test_other_scheme_gets_an_error_where_kafka_only_closes_the_connection(kafka, ours):
    steps = [text("n,,\1auth=Basic {}\1\1")]
    with pytest.raises(ConnectionClosed):
        observe(kafka.sasl_port, steps, ours.security.token, 2)

    (_, response), is_served = observe(ours.port, steps, ours.security.token, 2)
    assert (response, is_served) == ((ErrorCode.SASL_AUTHENTICATION_FAILED, b"", 0), False)


async def test_our_client_logs_in_to_kafka_with_a_token(kafka, ours):
    settings = ClientSettings(properties=ours.security.client_config())
    async with connect(f"kafka://127.0.0.1:{kafka.sasl_port}", settings) as client:
        assert (await client.describe_cluster()).brokers[0].port == kafka.sasl_port
