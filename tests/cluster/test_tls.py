"""Mutual TLS between members and to etcd."""

import json
import re
import socket
import ssl
import struct
import subprocess
import threading
import traceback
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from multiprocessing.connection import wait as wait_readable

import pytest
import trustme
from msgspec.structs import replace

from demo.etcd import find_etcd
from demo.ports import reserve_ports
from exactlog.cli.main import main
from exactlog.cluster.errors import EtcdUnavailableError
from exactlog.cluster.protocol.link import Link, LinkError
from exactlog.cluster.protocol.state_store import EtcdStateStore
from exactlog.cluster.protocol.tls import ClusterTls
from exactlog.cluster.settings import check_cluster_config
from exactlog.core.cluster.link_format import Synced
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.errors import ConfigError
from exactlog.testing import Cluster
from tests.cluster.support import FAST, new_producer, numbered, produce, values_of
from tests.support.waiting import wait_until

AUTHORITY = trustme.CA()


def issue(folder, host="127.0.0.1", issuer=AUTHORITY, **options):
    """Write the files of a member that trusts `AUTHORITY`."""
    folder.mkdir(exist_ok=True)
    tls = ClusterTls(*(str(folder / name) for name in ("ca.pem", "cert.pem", "key.pem")))
    leaf = issuer.issue_cert(host, **options)
    for blob, path in (
        (AUTHORITY.cert_pem, tls.ca),
        (leaf.cert_chain_pems[0], tls.cert),
        (leaf.private_key_pem, tls.key),
    ):
        blob.write_to_path(path)
    return tls


def exchange(follower_tls, leader_tls):
    """Send one message over a link. Return what the leader received, or its error."""

    def use(connection, tls, host, work):
        link = Link(connection, timeout_s=30)
        try:
            if tls is not None:
                link.secure(tls, server_host=host)
            return work(link)
        except LinkError as error:
            return error
        finally:
            link.close()

    def send(link):
        link.send(Synced(7))
        return link.expect(Synced)

    ours, theirs = socket.socketpair()
    with ThreadPoolExecutor(1) as executor:
        executor.submit(use, ours, follower_tls, "127.0.0.1", send)
        return use(theirs, leader_tls, None, lambda link: link.expect(Synced))


def test_link_accepts_only_a_valid_certificate_of_the_clusters_authority(tmp_path):
    good = issue(tmp_path / "good")
    foreign = issue(tmp_path / "foreign", issuer=trustme.CA())
    expired = issue(tmp_path / "expired", not_after=datetime(2001, 1, 1, tzinfo=UTC))
    misnamed = issue(tmp_path / "misnamed", host="elsewhere.test")
    assert exchange(good, good) == Synced(7)
    for follower, leader in ((foreign, good), (good, foreign), (expired, good), (good, misnamed), (None, good)):
        assert "TLS handshake" in str(exchange(follower, leader))
    assert "cluster.tls" in str(exchange(good, None))


def test_link_that_was_reset_before_its_handshake_leaves_no_socket_open(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as peer:
        connection, _ = listener.accept()
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    wait_readable([connection], 30)
    tls, link = issue(tmp_path), Link(connection, timeout_s=30)

    with pytest.raises(LinkError, match="TLS handshake") as caught:
        link.secure(tls, server_host=None)

    frames = [frame for frame, _ in traceback.walk_tb(caught.value.__cause__.__traceback__)]
    sockets = [each for frame in frames for each in frame.f_locals.values() if isinstance(each, ssl.SSLSocket)]
    assert {each.fileno() for each in sockets} == {-1}


def test_cluster_with_tls_fails_over_and_uses_a_renewed_certificate(tmp_path):
    tls = issue(tmp_path)
    keys = {"cluster.tls.ca": tls.ca, "cluster.tls.cert": tls.cert, "cluster.tls.key": tls.key}
    with Cluster(config={**FAST, **keys}) as cluster:
        producer = new_producer(cluster.address(2))
        produce(producer, "t", numbered(0, 5))
        issue(tmp_path)
        cluster.isolate(cluster.leader)
        produce(new_producer(cluster.address(cluster.leader)), "t", numbered(5, 10))
        assert values_of(cluster.address(cluster.leader), "t") == numbered(0, 10)


def test_configuration_needs_tls_or_consent_beyond_loopback(tmp_path):
    tls = issue(tmp_path)
    plain = BrokerConfig(data_dir=tmp_path, cluster_etcd="https://etcd.test", cluster_listen="192.0.2.1:9093")
    secured = replace(plain, cluster_tls_ca=tls.ca, cluster_tls_cert=tls.cert, cluster_tls_key=tls.key)
    check_cluster_config(secured)
    for config, named in (
        (plain, "cluster.listen"),
        (replace(secured, cluster_etcd="http://etcd.test"), "etcd.test"),
        (replace(secured, cluster_tls_key=""), "cluster.tls.key"),
        (replace(secured, cluster_tls_key=tls.ca), "ca.pem"),
    ):
        with pytest.raises(ConfigError, match=named):
            check_cluster_config(config)


@pytest.mark.peer
@pytest.mark.usefixtures("etcd")  # it fetches the program
def test_etcd_with_client_certificates_serves_only_our_authority(tmp_path, capsys):
    tls = issue(tmp_path)
    url, peer = (
        f"{scheme}://127.0.0.1:{port}" for scheme, port in zip(("https", "http"), reserve_ports(2), strict=True)
    )
    options = {
        "data-dir": tmp_path / "etcd",
        "listen-client-urls": url,
        "advertise-client-urls": url,
        "listen-peer-urls": peer,
        "client-cert-auth": "true",
        "trusted-ca-file": tls.ca,
        "cert-file": tls.cert,
        "key-file": tls.key,
    }
    command = [find_etcd(), *(f"--{name}={value}" for name, value in options.items())]
    init = ["cluster", "init", "--data-dir", str(tmp_path / "d"), "--etcd", url]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            assert main(init) != 0
            assert "--tls-ca" in capsys.readouterr().err
            wait_until(lambda: main([*init, "--tls-ca", tls.ca, "--tls-cert", tls.cert, "--tls-key", tls.key]) == 0)
            assert EtcdStateStore(url, "default", timeout_s=10, tls=tls).read().cluster.epoch == 1
            foreign = issue(tmp_path / "foreign", issuer=trustme.CA())
            with pytest.raises(EtcdUnavailableError):
                EtcdStateStore(url, "default", timeout_s=10, tls=foreign).read()
        finally:
            server.kill()


def test_each_member_reports_the_expiry_of_its_certificate_and_sees_a_renewal(tmp_path, caplog):
    def expiries(node_id):
        with urllib.request.urlopen(f"{cluster.http_url(node_id)}/metrics", timeout=60) as response:
            found = re.findall(r'expiry_timestamp_seconds\{setting="(.+)"\} (.+)', response.read().decode())
        return {setting: float(value) for setting, value in found}

    tomorrow = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    tls = issue(tmp_path, not_after=tomorrow)
    config = {"cluster.tls.ca": tls.ca, "cluster.tls.cert": tls.cert, "cluster.tls.key": tls.key}
    with Cluster(size=2, config=config, http=True) as cluster:
        for node_id in (1, 2):
            assert expiries(node_id)["cluster.tls.cert"] == tomorrow.timestamp() < expiries(node_id)["cluster.tls.ca"]
        assert tls.cert in caplog.text

        issue(tmp_path, not_after=tomorrow + timedelta(days=90))
        assert expiries(2)["cluster.tls.cert"] == tomorrow.timestamp() + 90 * 86_400


@pytest.mark.parametrize("finishes_handshake", [False, True])
def test_etcd_with_a_slow_handshake_gets_only_one_connection_for_a_request(tmp_path, finishes_handshake):
    tls = issue(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as executor:
        store = EtcdStateStore(f"https://127.0.0.1:{server.getsockname()[1]}", "default", timeout_s=2, tls=tls)
        reading = executor.submit(store.read)
        context = tls.context(is_server=True)
        with context.wrap_socket(server.accept()[0], server_side=True, do_handshake_on_connect=False) as first:
            if finishes_handshake:
                threading.Event().wait(0.3)
                first.do_handshake()
            with pytest.raises(EtcdUnavailableError):
                reading.result()

        assert wait_readable([server], 0) == []


@pytest.mark.parametrize("setting", [None, "SSL_KEY_LOCATION", "CLUSTER_TLS_KEY"])
def test_doctor_fails_for_a_key_of_another_certificate(tmp_path, monkeypatch, capsys, setting):
    tls = issue(tmp_path / "own")
    variables = {
        "LISTENERS": f"SSL://127.0.0.1:{reserve_ports(1)[0]}",
        "SSL_CERTIFICATE_LOCATION": tls.cert,
        "SSL_KEY_LOCATION": tls.key,
        "CLUSTER_TLS_CA": tls.ca,
        "CLUSTER_TLS_CERT": tls.cert,
        "CLUSTER_TLS_KEY": tls.key,
    }
    if setting:
        variables[setting] = issue(tmp_path / "other").key
    for name, value in variables.items():
        monkeypatch.setenv(f"EXACTLOG_{name}", value)

    main(["doctor", "--json", "--data-dir", str(tmp_path)])

    failed = [row["check"] for row in json.loads(capsys.readouterr().out) if row["verdict"] == "fail"]
    assert failed == (["private key"] if setting else [])
