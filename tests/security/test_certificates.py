"""A certificate's principal is Kafka's, and its expiry is reported."""

import logging
import ssl
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from exactlog.core.security.certificates import expiry_s, former_spelling
from exactlog.testing import Broker, Security
from tests.security.support import QUICK, USERS, SecureClient, acl
from tests.support.raw_client import batch_of

SUBJECT = [
    (NameOID.ORGANIZATION_NAME, "Example"),
    (NameOID.SERIAL_NUMBER, "17"),
    (NameOID.GIVEN_NAME, "Zoë, Z"),
    (NameOID.COMMON_NAME, "bob"),
    (NameOID.EMAIL_ADDRESS, "b@x.test"),
]
IN_KAFKA = (
    "User:1.2.840.113549.1.9.1=#16086240782e74657374,CN=bob,2.5.4.42=#0c075a6fc3ab2c205a,2.5.4.5=#13023137,O=Example"
)
"""What Java's `X500Principal.getName()` returns for `SUBJECT`."""
FORMERLY = r"User:emailAddress=b@x.test,CN=bob,givenName=Zoë\, Z,serialNumber=17,O=Example"


def self_signed(path, not_after):
    """Write a certificate for `SUBJECT` and its key to one file, and return the certificate in DER."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([x509.NameAttribute(*each) for each in SUBJECT])
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, datetime(1990, 1, 1, tzinfo=UTC), not_after)
    certificate, pem = builder.sign(key, hashes.SHA256()), serialization.Encoding.PEM
    key_pem = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(key_pem + certificate.public_bytes(pem))
    return certificate.public_bytes(serialization.Encoding.DER)


@pytest.mark.parametrize("principal", [IN_KAFKA, FORMERLY])
def test_deny_applies_in_kafkas_spelling_and_in_the_former_one(tmp_path, principal):
    security, bob, authorities = Security(USERS, protocol="SSL", acls=True), tmp_path / "bob.pem", tmp_path / "ca.pem"
    certificate = ssl.DER_cert_to_PEM_cert(self_signed(bob, datetime(2100, 1, 1, tzinfo=UTC)))
    authorities.write_text(certificate + (tmp_path / security.ca_file).read_text())
    context = security.ssl_context()
    context.load_cert_chain(bob)
    with (
        Broker(config=QUICK | {"ssl.ca.location": str(authorities)}, security=security) as broker,
        SecureClient(broker.port, security.ssl_context("admin")) as admin,
        SecureClient(broker.port, context) as client,
    ):
        topic = admin.create_topic()
        admin.add_acls(acl("User:*", "WRITE", "TOPIC", topic.name))
        assert client.produce(topic, batch_of(b"a")).error_code == 0

        admin.add_acls(acl(principal, "WRITE", "TOPIC", topic.name, deny=True))

        assert client.produce(topic, batch_of(b"a")).error_code == 29


@pytest.mark.parametrize("principal", ["User:alice", r"User:CN=a\,2.5.4.5\=\#13023137", "User:1.2.3=#13023137"])
def test_other_principals_have_one_spelling(principal):
    assert former_spelling(principal) == principal


@pytest.mark.parametrize("year", [1999, 2049, 2050])
def test_expiry_is_read_in_both_time_formats(tmp_path, year):
    not_after = datetime(year, 2, 3, 4, 5, 6, tzinfo=UTC)

    assert expiry_s(self_signed(tmp_path / "any.pem", not_after)) == not_after.timestamp()


@pytest.mark.parametrize(("days", "warning"), [(-1, "has expired"), (3, "expires in"), (90, None)])
def test_expiry_is_exported_and_a_near_one_is_logged(tmp_path, caplog, days, warning):
    path, not_after = tmp_path / "broker.pem", datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)
    self_signed(path, not_after)

    with Broker(config={"listeners": "SSL://:0", "ssl.certificate.location": str(path), "in.memory": True}) as broker:
        assert broker.metrics()["exactlog_tls_certificate_expiry_timestamp_seconds"] == not_after.timestamp()

    logged = [each.message for each in caplog.records if each.levelno == logging.WARNING and "TLS" in each.message]
    assert [warning in each for each in logged] == [True] * bool(warning)
