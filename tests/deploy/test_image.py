"""The image, built by buildah on a base from debootstrap, so that no container engine or image registry is needed."""

import json
import os
import re
import shutil
import signal
import ssl
import subprocess
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from demo.ports import reserve_ports
from tests.peers import CACHE, PROJECT, PeerMissingError, only_one_at_a_time, require_tools
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import run_tool

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1800)]

PYTHON = re.search(r"ARG BASE=python:([\d.]+)-", (PROJECT / "Dockerfile").read_text())[1]


def debian_root():
    """Return a minimal Debian with Python in /usr/local, like the default base. Its pip has our certificates."""
    root = CACHE / f"debian-root-{PYTHON}"
    with only_one_at_a_time(root.name):
        if not (root / "etc/pip.conf").exists():
            shutil.rmtree(root, ignore_errors=True)
            run_tool(["debootstrap", "--variant=minbase", "bookworm", root])
            shutil.rmtree(root / "usr/local")
            place = ["--prefix", root / "usr/local", "--relocate-prefix", "/usr/local", "--always-copy"]
            run_tool(["micromamba", "create", "--yes", *place, "--channel", "conda-forge", f"python={PYTHON}"])
            shutil.copy(ssl.get_default_verify_paths().cafile, root / "etc/host-certificates.crt")
            (root / "etc/pip.conf").write_text("[global]\ncert = /etc/host-certificates.crt\n")
    return root


@pytest.fixture(scope="module")
def in_container(tmp_path_factory):
    """Return the start of a command that runs a program in a container of the image."""
    with skip_without_peer():
        require_tools("buildah", "debootstrap", "micromamba")
        if os.geteuid() != 0:
            raise PeerMissingError("debootstrap needs root")
    store = tmp_path_factory.mktemp("images")
    buildah = ["buildah", f"--root={store}/root", f"--runroot={store}/run", "--storage-driver=vfs"]
    base = run_tool([*buildah, "from", "scratch"]).split()[-1]
    run_tool([*buildah, "add", base, debian_root(), "/"])
    run_tool([*buildah, "commit", "--rm", base, "base"])
    options = ["--isolation=chroot", "--pull-never", "--format=docker", "--build-arg=BASE=localhost/base"]
    run_tool([*buildah, "build", *options, "--tag=exactlog", PROJECT])
    container = run_tool([*buildah, "from", "--pull-never", "exactlog"]).split()[-1]
    yield [*buildah, "run", "--isolation=chroot", container, "--"]
    shutil.rmtree(store)


def test_image_runs_the_compiled_modules_as_an_ordinary_user(in_container):
    checks = subprocess.run([*in_container, "exactlog", "doctor", "--json"], capture_output=True, check=True).stdout

    assert {each["check"]: each["verdict"] for each in json.loads(checks)}["record scanner"] == "ok"
    assert b"runs it compiled" in checks
    assert run_tool([*in_container, "id", "-u"]).split()[-1] == "10001"


def test_image_has_uvloop_and_the_libraries_of_the_registry_and_of_token_logins(in_container):
    program = "import fastavro, grpc_tools.protoc, joserfc, jsonschema, uvloop; print('imported')"

    assert run_tool([*in_container, "python3", "-c", program]).split()[-1] == "imported"


def test_image_serves_a_kafka_client_and_stops_on_sigterm(in_container):
    (port,) = reserve_ports(1)
    address = f"127.0.0.1:{port}"
    options = ["--host=127.0.0.1", f"--port={port}", f"--advertised={address}", "--print-ready=json"]
    with subprocess.Popen([*in_container, "exactlog", "serve", *options], stdout=subprocess.PIPE) as served:
        pid = json.loads(served.stdout.readline())["pid"]
        try:
            assert Path(f"/proc/{pid}").stat().st_uid == 10001
            producer = Producer({"bootstrap.servers": address})
            producer.produce("orders", b"placed", partition=0)
            assert producer.flush(60) == 0
            consumer = Consumer({"bootstrap.servers": address, "group.id": "reader"})
            consumer.assign([TopicPartition("orders", 0, 0)])
            assert consumer.poll(60).value() == b"placed"
            consumer.close()
        finally:
            os.kill(pid, signal.SIGTERM)
    assert served.returncode == 0
