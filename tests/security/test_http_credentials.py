"""HTTP accepts only a current credential, and only of a kind that the broker's settings enable."""

import pytest

from exactlog.testing import Broker, Security
from tests.security.support import QUICK, USERS, connected, upsertion
from tests.security.test_http import Https
from tests.security.test_tokens import http_status, token_broker


@pytest.fixture(scope="module")
def broker():
    """A broker with passwords and no `http.token`. Its TLS handshakes may ask for a certificate."""
    with Broker(http=True, config=QUICK | {"ssl.client.auth": "requested"}, security=Security(USERS)) as running:
        yield running


def test_changed_password_ends_an_open_stream_and_later_requests(broker):
    broker.create_topic("payroll")
    with connected(broker) as admin:
        admin.add_users("carol")
    http = Https(broker, "carol")
    with http.open("GET", "topics/payroll/partitions/0/stream") as stream, connected(broker) as admin:
        assert admin.alter_users(upsertions=[upsertion("carol", salted_password=bytes(32))]) == {"carol": 0}
        broker.produce("payroll", "confidential")

        event = next(line for line in stream if b"confidential" in line or b'"status"' in line)

    assert b'"status":401' in event
    assert http.get("cluster").status == 401


@pytest.mark.parametrize("header", ["Bearer", "Basic Og==", "Basic ?", "Digest a"])
def test_empty_secret_does_not_match_an_unset_token(broker, header):
    assert Https(broker).get("cluster", {"Authorization": header}).status == 401


def test_certificate_replaces_no_password_unless_a_listener_accepts_it(broker):
    assert Https(broker, context=broker.security.ssl_context("admin")).get("cluster").status == 401


def test_password_does_not_replace_the_token_if_http_has_no_users():
    config = QUICK | {"http.security.protocol": "SSL", "http.token": "s3cret"}
    with Broker(http=True, config=config, security=Security(USERS)) as broker:
        assert Https(broker, "admin").get("cluster").status == 401
        assert Https(broker, "admin", "s3cret").get("cluster").status == 200


def test_tolerance_for_clock_skew_does_not_extend_a_token():
    with token_broker({"sasl.oauthbearer.clock.skew.seconds": 3_600}, lifetime_s=600, http=True) as broker:
        token = broker.security.token()
        assert http_status(broker, token) == 200
        broker.clock.advance_ms(601_000)
        assert http_status(broker, token) == 401
