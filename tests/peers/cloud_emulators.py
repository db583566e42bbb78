"""Azurite and fake-gcs-server on free loopback ports, with their objects in memory and without telemetry.

Their variables give every client an endpoint and a made-up login, so that none searches for a metadata service.
"""

import json
import os
import socket
import subprocess
from base64 import b64encode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from tempfile import TemporaryDirectory
from uuid import uuid4

import pytest

from demo.ports import reserve_ports
from exactlog.clouds.azure import AzureSettings
from tests.peers.gcs_proxy import running_gcs_proxy
from tests.peers.toolchain import CACHE, only_one_at_a_time, require_tools, run_tool
from tests.support.waiting import wait_until

ACCOUNT = "testaccount"
ACCOUNT_KEY = b64encode(b"a made-up key for the emulator").decode()
_AZURITE_VERSION = "3.35.0"
_GCS_VERSION = "v1.56.1"
_CLOUD_VARIABLES = ("AZURE_", "AZURITE_", "IDENTITY_", "GOOGLE_", "GCE_", "STORAGE_EMULATOR_", "CLOUD_STORAGE_")


def set_cloud_variables(monkeypatch: pytest.MonkeyPatch, **variables: str) -> None:
    """Replace the Azure and Google variables of this process for one test."""
    for name in [name for name in os.environ if name.startswith(_CLOUD_VARIABLES)]:
        monkeypatch.delenv(name)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


@dataclass(frozen=True)
class Azurite:
    endpoint: str

    def export(self, monkeypatch: pytest.MonkeyPatch) -> None:
        text = f"AccountName={ACCOUNT};AccountKey={ACCOUNT_KEY};BlobEndpoint={self.endpoint};"
        set_cloud_variables(monkeypatch, AZURE_STORAGE_CONNECTION_STRING=text)

    def create_bucket(self) -> str:
        name = f"bucket-{uuid4().hex[:12]}"
        settings = AzureSettings(account=ACCOUNT, account_key=ACCOUNT_KEY, endpoint=self.endpoint)
        settings.arrow_filesystem().create_dir(name)
        return name


@dataclass(frozen=True)
class FakeGcs:
    port: int

    def export(self, monkeypatch: pytest.MonkeyPatch) -> None:
        set_cloud_variables(monkeypatch, STORAGE_EMULATOR_HOST=f"http://127.0.0.1:{self.port}")

    def create_bucket(self) -> str:
        name = f"bucket-{uuid4().hex[:12]}"
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request("POST", "/storage/v1/b", json.dumps({"name": name}))
            assert json.load(connection.getresponse())["name"] == name
        return name


@contextmanager
def running_azurite() -> Iterator[Azurite]:
    """Run Azurite's Blob service, which npm installs on first use. Raises `PeerMissingError`."""
    require_tools("node", "npm")
    root = CACHE / f"azurite-{_AZURITE_VERSION}"
    program = root / "node_modules/.bin/azurite-blob"
    with only_one_at_a_time("azurite"):
        if not program.exists():
            options = ("--ignore-scripts", "--no-audit", "--no-fund")
            run_tool(["npm", "install", "--prefix", root, *options, f"azurite@{_AZURITE_VERSION}"])
    (port,) = reserve_ports(1)
    command = [program, "--blobHost", "127.0.0.1", "--blobPort", port, "--disableTelemetry", "--inMemoryPersistence"]
    command += ["--silent", "--skipApiVersionCheck"]
    with _listening(command, port, {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{ACCOUNT_KEY}"}):
        yield Azurite(f"http://127.0.0.1:{port}/{ACCOUNT}")


@contextmanager
def running_fake_gcs() -> Iterator[FakeGcs]:
    """Run fake-gcs-server, which Go builds on first use. Raises `PeerMissingError`."""
    program = CACHE / f"fake-gcs-server-{_GCS_VERSION}" / "fake-gcs-server"
    with only_one_at_a_time("fake-gcs-server"):
        if not program.exists():
            require_tools("go")
            variables = os.environ | {"GOBIN": str(program.parent), "CGO_ENABLED": "0"}
            run_tool(["go", "install", f"github.com/fsouza/fake-gcs-server@{_GCS_VERSION}"], env=variables)
    (port,) = reserve_ports(1)
    host = f"127.0.0.1:{port}"
    command = [program, "-scheme", "http", "-host", "127.0.0.1", "-port", port, "-backend", "memory"]
    command += ["-public-host", host, "-external-url", f"http://{host}", "-log-level", "error"]
    with _listening(command, port, {}), running_gcs_proxy(port) as proxy_port:
        yield FakeGcs(proxy_port)


@contextmanager
def _listening(command: Sequence[object], port: int, variables: Mapping[str, str]) -> Iterator[None]:
    def is_listening() -> bool:
        if process.poll() is not None:
            raise RuntimeError(f"{command[0]} exited with code {process.returncode} before it listened")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    environment = {"PATH": os.environ["PATH"], **variables}
    with (
        TemporaryDirectory() as folder,
        subprocess.Popen(list(map(str, command)), cwd=folder, env=environment, stdin=subprocess.DEVNULL) as process,
    ):
        try:
            wait_until(is_listening, timeout_s=120)
            yield
        finally:
            process.kill()
