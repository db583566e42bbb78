"""A running `Processor` uses the certificates and tokens that replace its files."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from exactlog.core.security.client_properties import TOKEN_URL
from exactlog.eos import FatalError, Processor, RetriableError
from exactlog.eos.runtime.token_file import with_token_file
from exactlog.testing import Broker, Security
from tests.support.waiting import TIMEOUT_S, wait_until

RESTART = "its TLS files have changed"


def billing(config, **options):
    def bill(order, transaction):
        transaction.send("invoices", order.value())

    return Processor(config, group="billing", topics=["orders"], handle=bill, **options)


@contextmanager
def running(processor):
    with ThreadPoolExecutor() as threads:
        run = threads.submit(processor.run)
        try:
            yield processor
        finally:
            processor.stop()
        run.result()


def order(broker, item):
    broker.produce("orders", item)
    broker.wait_until_consumed("billing", "orders", timeout_s=2 * TIMEOUT_S)


def invoices(broker):
    return [each.value for each in broker.records("invoices")]


def replace(path, content):
    new = path.with_suffix(".new")
    new.write_text(content)
    new.replace(path)


def wait_for_status(processor, words):
    wait_until(lambda: words in (processor.status().waiting_for or ""), timeout_s=2 * TIMEOUT_S)


class MutualTls:
    """A broker that requires certificates, and a client's file."""

    def __init__(self, broker, security, path):
        self.broker, self.security, self.path = broker, security, path
        self.config = broker.client_config() | dict.fromkeys(
            ("ssl.certificate.location", "ssl.key.location"), str(path)
        )
        self.renew()

    def issue(self, **options):
        return Path(self.security.certificate("admin", **options)).read_text()

    def renew(self, **options):
        replace(self.path, self.issue(**options))

    def renew_briefly(self, lifetime_s):
        """Return the time at which the new certificate has expired."""
        end = datetime.now(UTC) + timedelta(seconds=lifetime_s)
        issued = self.security._authority.issue_cert("localhost", common_name="admin", not_after=end)
        replace(self.path, issued.private_key_and_cert_chain_pem.bytes().decode())
        return end.timestamp() + 1


@pytest.fixture
def tls(tmp_path):
    security = Security(protocol="SSL")
    with Broker(security=security, data_dir=tmp_path / "data") as broker:
        broker.create_topic("orders")
        yield MutualTls(broker, security, tmp_path / "client.pem")


@pytest.mark.slow
@pytest.mark.parametrize("is_renewed_in_time", [True, False])
def test_renewed_certificate_is_used_after_the_first_has_expired(tls, caplog, is_renewed_in_time):
    expired_at = tls.renew_briefly(15)
    with running(billing(tls.config)) as processor:
        order(tls.broker, "tea")
        if is_renewed_in_time:
            tls.renew()
        wait_until(lambda: time.time() > expired_at)
        order(tls.broker, "cake")
        assert RESTART not in caplog.text

        tls.broker.restart()
        if not is_renewed_in_time:
            wait_for_status(processor, f"{tls.path} expired at")
            assert f"{tls.path} expired at" in caplog.text
            tls.renew()
        order(tls.broker, "milk")
        wait_until(lambda: processor.status().waiting_for is None)

    assert invoices(tls.broker) == [b"tea", b"cake", b"milk"]


@pytest.mark.slow
def test_outage_before_a_renewal_replaces_no_client(tls, caplog):
    errors = []
    with running(billing(tls.config | {"error_cb": errors.append})):
        order(tls.broker, "tea")
        tls.broker.stop()
        wait_until(lambda: any(each.name() == "_TRANSPORT" for each in errors))
        tls.broker.start()
        order(tls.broker, "cake")
        tls.renew()
        order(tls.broker, "milk")

    assert RESTART not in caplog.text


@pytest.mark.slow
def test_processor_waits_for_the_key_of_a_renewed_certificate(tls):
    def parts(pem):
        return re.findall(r"-----BEGIN.*?-----END[^\n]*\n", pem, re.DOTALL)

    (old_key, _), (key, certificate) = parts(tls.path.read_text()), parts(tls.issue())
    with running(billing(tls.config)) as processor:
        order(tls.broker, "tea")
        replace(tls.path, old_key + certificate)
        tls.broker.stop()
        wait_for_status(processor, "usable TLS files")
        tls.broker.start()
        replace(tls.path, key + certificate)
        order(tls.broker, "cake")

    assert invoices(tls.broker) == [b"tea", b"cake"]


@pytest.mark.slow
def test_start_with_an_expired_certificate_names_it_and_waits_for_its_renewal(tls):
    tls.renew(expired=True)
    with pytest.raises(RetriableError, match=r"client\.pem expired at 2002-01-01"):
        billing(tls.config, connect_timeout_s=3).run()

    with running(billing(tls.config, connect_timeout_s=None)) as processor:
        wait_for_status(processor, "expired at 2002-01-01")
        tls.renew()
        order(tls.broker, "tea")


@pytest.mark.slow
def test_unverified_broker_is_reported_with_expiry_as_a_cause(tls):
    with Broker(security=Security(protocol="SSL")) as other:
        config = tls.config | {"bootstrap.servers": other.bootstrap_servers}
        with running(billing(config, connect_timeout_s=None)) as processor:
            wait_for_status(processor, "The broker's certificate may also have expired")


def token_login(broker, path):
    config = {key: value for key, value in broker.client_config().items() if ".client." not in key}
    return config | {TOKEN_URL: path.as_uri()}


@pytest.mark.slow
def test_rotated_token_is_used_by_every_client(tmp_path, caplog):
    security, path = Security(token_lifetime_s=600), tmp_path / "token"
    with Broker(security=security) as broker:
        broker.create_topic("orders")
        expires_at = int(time.time()) + 15
        replace(path, security.token(exp=expires_at))
        with running(billing(token_login(broker, path), database=f"sqlite:///{tmp_path}/shop.db")):
            order(broker, "tea")
            replace(path, security.token())
            wait_until(lambda: time.time() > expires_at + 1)
            broker.restart()
            order(broker, "cake")

        assert invoices(broker) == [b"tea", b"cake"]
    assert "can miss a restore" not in caplog.text


def test_token_file_also_serves_the_check_for_restores(tmp_path, caplog):
    security, path = Security(token_lifetime_s=600), tmp_path / "token"
    with Broker(security=security) as broker:
        broker.produce("orders", "tea")
        path.write_text(security.token())
        config = token_login(broker, path)
        del config["sasl.oauthbearer.method"]
        billing(config).run(follow=False)

        assert invoices(broker) == [b"tea"]
    assert "can miss a restore" not in caplog.text


@pytest.fixture
def login(tmp_path):
    return {"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER", TOKEN_URL: f"file://{tmp_path}/token"}


def test_missing_token_file_fails_the_start_by_name(login):
    with pytest.raises(FatalError, match="cannot read the token at file:"):
        billing({"bootstrap.servers": "127.0.0.1:1", **login}).run()


def test_emptied_token_file_keeps_the_previous_token_and_warns_once(tmp_path, login, caplog):
    callback = with_token_file(login | {"sasl.oauthbearer.extensions": "pool=a, zone=b"})["oauth_cb"]
    results = []
    for content in ("first", "", "", "second"):
        (tmp_path / "token").write_text(content)
        results.append(callback(None))

    assert [each[0] for each in results] == ["first", "first", "first", "second"]
    assert results[0][3] == {"pool": "a", "zone": "b"}
    assert caplog.text.count("keeps its previous token") == 1


@pytest.mark.parametrize(
    "other",
    [{"security.protocol": "SSL"}, {"sasl.mechanism": "PLAIN"}, {"oauth_cb": print}, {TOKEN_URL: "https://127.0.0.1/"}],
)
def test_other_logins_keep_their_settings(login, other):
    assert with_token_file(login | other) == login | other
