"""No API is reachable before authentication, and each one needs exactly the permissions in `permissions.NEEDS`."""

import pytest

from exactlog.broker.api_table import API_TABLE
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest
from exactlog.testing import Broker, Security
from tests.security.permissions import NEEDS, check_api, grant_permissions, request_of
from tests.security.support import QUICK, USERS, SecureClient, connected

pytestmark = pytest.mark.xdist_group("security-every-api")
every_api = pytest.mark.parametrize("api_key", API_TABLE, ids=lambda key: key.name)


@pytest.fixture(scope="module")
def broker():
    with Broker(config=QUICK, security=Security(USERS, protocol="SASL_PLAINTEXT", acls=True)) as running:
        yield running


@pytest.fixture(scope="module")
def admin(broker):
    with connected(broker) as client:
        grant_permissions(client)
        yield client


def test_every_api_has_a_row():
    assert set(NEEDS) == set(API_TABLE)


@every_api
def test_request_before_authentication_closes_the_connection(broker, admin, api_key):
    request = request_of(api_key, admin.create_topic())

    with SecureClient(broker.port) as client:
        client.send(*request)
        assert client.is_closed() is (api_key not in {ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE})
    with SecureClient(broker.port) as client:
        client.ask(SaslHandshakeRequest(mechanism="PLAIN"), 1)
        client.send(*request)
        assert client.is_closed() is (api_key != ApiKey.SASL_AUTHENTICATE)


@every_api
def test_api_needs_exactly_its_permissions(broker, admin, api_key):
    check_api(api_key, admin, broker.port, admin.create_topic())
