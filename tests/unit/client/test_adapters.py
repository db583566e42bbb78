"""URL parsing and the package's exports."""

import subprocess
import sys

import pytest

import exactlog.client
from exactlog.client.adapters import ClientUrlError, bootstrap_addresses, connect
from exactlog.client.wire.addresses import Address


@pytest.mark.parametrize(
    ("url", "addresses"),
    [
        ("kafka://localhost:9000", [("localhost", 9000)]),
        ("kafka://localhost", [("localhost", 9092)]),
        ("kafka://a:1,b:2, c:3/", [("a", 1), ("b", 2), ("c", 3)]),
        ("kafka://[::1]:9092", [("::1", 9092)]),
    ],
)
def test_kafka_url_is_parsed_into_addresses(url, addresses):
    assert list(bootstrap_addresses(url)) == [Address(*address) for address in addresses]


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("localhost", "broker URL"),
        ("a:1,b", "broker URL"),
        ("a:99999", "65535"),
        ("embedded:9092", "embedded URLs"),
        ("kafka:localhost:9092", "broker URL"),
        ("http://localhost:9092", "broker URL.*scheme"),
        ("", "broker URL"),
        ("embedded:/data", r"\bembedded\b.*\bembedded\b"),
        ("memory:", r"\bmemory\b.*\bmemory\b"),
        ("kafka://", "HOST:PORT"),
        ("kafka://a:1,,b:2", "HOST:PORT"),
        ("kafka://user:secret@a:1", "HOST:PORT"),
        ("kafka://a:1/topic", "HOST:PORT"),
        ("kafka://a:1?x=y", "HOST:PORT"),
        ("kafka://a:b", "'b'"),
        ("kafka://a:99999", "65535"),
    ],
)
def test_other_url_is_rejected_with_a_hint(url, message):
    with pytest.raises(ClientUrlError, match=message) as rejected:
        connect(url)
    assert "kafka://HOST:PORT" in rejected.value.hint
    assert rejected.value.code == "invalid-url"


def test_address_prints_as_host_and_port():
    assert str(Address("127.0.0.1", 9092)) == "127.0.0.1:9092"
    assert str(Address("::1", 9092)) == "[::1]:9092"


def test_package_exports_exactly_its_listed_names():
    found = {name: getattr(exactlog.client, name) for name in exactlog.client.__all__}

    assert found["connect"] is connect
    assert found["Client"] is exactlog.client.ports.Client
    with pytest.raises(AttributeError, match="disconnect"):
        exactlog.client.disconnect  # noqa: B018


def test_package_imports_names_lazily():
    program = """
import sys, exactlog.client
assert "asyncio" not in sys.modules and "exactlog.client.ports" not in sys.modules
from exactlog.client import NewRecord
assert "asyncio" not in sys.modules
from exactlog.client import connect
import exactlog.client.adapters
from exactlog.client import connect as again
assert connect is again is exactlog.client.adapters.connect
"""
    subprocess.run([sys.executable, "-c", program], check=True)
