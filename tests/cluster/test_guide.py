"""The commands of docs/cluster.md start a cluster, with a real etcd."""

import json
import os
import re
import signal
import subprocess
import sys

import pytest

from demo.ports import reserve_ports
from demo.served_broker import EXACTLOG
from exactlog.cli.main import main
from tests.architecture.snippets import blocks
from tests.peers import PROJECT
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")]

GUIDE = (PROJECT / "docs" / "cluster.md").read_text()


def commands_of(heading, ports):
    text = next(blocks(GUIDE.partition(f"## {heading}\n")[2])).text.replace("10.0.0.", "127.0.0.")
    return re.sub("|".join(map(re.escape, ports)), lambda found: str(ports[found[0]]), text)


@pytest.fixture
def shell(etcd_program, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", os.pathsep.join([str(EXACTLOG.parent), str(etcd_program.parent), os.environ["PATH"]]))
    started = []
    yield lambda script: started.append(subprocess.Popen(["sh", "-c", f"{script}wait"], start_new_session=True))
    for process in started:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def wait_in_sync(capsys, *options):
    def status():
        capsys.readouterr()
        main(["cluster", "status", *options])
        report = json.loads(capsys.readouterr().out or "{}")
        return report.get("in_sync"), report.get("warnings")

    wait_until(lambda: status() == ([1, 2, 3], []), timeout_s=110, describe=status)


def test_cluster_starts_on_one_machine(shell, capsys):
    client, peer = reserve_ports(2)
    shell(commands_of("Set up", {"2379": client, "2380": peer, "919$n": 0, "929$n": 0}))

    wait_in_sync(capsys, f"--etcd=http://127.0.0.1:{client}")


def test_cluster_starts_on_three_addresses_and_hands_over_after_a_renewal(shell, capsys):
    client, peer = reserve_ports(2)
    ports = {"2379": client, "2380": peer, "9092": 0, "9093": 0}
    # etcd checks a peer's source address, which is 127.0.0.1 for all of them here.
    certificates = commands_of("Certificates for members", ports).replace("=IP:", "=IP:127.0.0.1,IP:")
    subprocess.run(["sh", "-ec", certificates], check=True)
    for number in (3, 2, 1):
        shell(f"N={number}\n" + commands_of("On three machines", ports))
    options = f"--etcd=https://127.0.0.1:{client} --tls-ca=cluster-ca.pem --tls-cert=member1.pem --tls-key=member1.key"
    wait_in_sync(capsys, *options.split())

    subprocess.run(["sh", "-ec", certificates[certificates.index("for n") :]], check=True)

    assert main(["cluster", "handover", "2", *options.split()]) == 0
