"""The free space that producers cannot use, and the manual's procedure for a full disk."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

from demo.served_broker import EXACTLOG, ServedBroker
from exactlog.cli.main import main
from exactlog.storage.fs.disk_reserve import scaled_reserve
from exactlog.testing import Broker
from tests.architecture.snippets import blocks
from tests.peers import PROJECT
from tests.support.waiting import wait_until

MIB = 1024**2
GUIDE = (PROJECT / "docs" / "operations.md").read_text()


@pytest.mark.parametrize(("disk_mib", "reserve_mib"), [(0, 0), (8, 2), (100, 16), (2_000, 100), (10**6, 1024)])
def test_reserve_scales_with_the_disk(disk_mib, reserve_mib):
    assert scaled_reserve(disk_mib * MIB) == reserve_mib * MIB


def test_every_alert_has_a_procedure():
    alerts = re.findall(r"alert: (\w+)", (PROJECT / "deploy" / "alerts.yaml").read_text())

    assert [name for name in alerts if f"`{name}`" not in GUIDE] == []


def write(address, topics, size=1):
    """Send one record to each of the topics without waiting in between. Return the names of the outcomes."""
    outcomes = set()
    producer = Producer({"bootstrap.servers": address, "retries": 0, "linger.ms": 0, "log_level": 0})
    for topic in topics:
        producer.produce(topic, bytes(size), on_delivery=lambda error, _: outcomes.add(error.name() if error else "OK"))
    assert producer.flush(60) == 0
    return outcomes


def test_broker_below_its_reserve_starts_and_rejects_only_producers(tmp_path):
    with Broker(tmp_path, config={"disk.reserve.bytes": 2**60}) as broker:
        broker.create_topic("orders")

        assert write(broker.bootstrap_servers, ["orders"]) == {"KAFKA_STORAGE_ERROR"}
        assert main(["topic", "delete", "orders", "--yes", "-b", broker.bootstrap_servers]) == 0


@pytest.mark.slow
def test_procedure_of_the_guide_frees_a_disk_that_producers_have_filled(tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    as_root = ["--map-root-user"] if os.geteuid() else []
    mount = f'mount -t tmpfs -o size=64m none {disk} && exec "$@"'
    private = ["unshare", *as_root, "--mount", "sh", "-c", mount, "sh"]
    if not shutil.which("unshare") or subprocess.run([*private, "true"], check=False).returncode:
        pytest.skip("a small disk needs Linux, and root or user namespaces")

    subprocess.run(
        [*private, sys.executable, "-m", "tests.durability.test_disk_reserve", disk], cwd=PROJECT, check=True
    )


def fill_and_free(disk):
    """Run in the mount namespace that has the small disk."""
    log = disk.parent / "broker.log"
    broker = ServedBroker(disk / "data", log=log, options=["--set=file.delete.delay.ms=0"])
    broker.start()
    try:
        address = broker.ready["bootstrap_servers"]
        assert write(address, ["orders", "scratch"]) == {"OK"}
        while write(address, ["clicks"] * 100, 500_000) != {"KAFKA_STORAGE_ERROR"}:
            broker.kill()
            broker.start()
            broker.stop()  # this deletes the commit journal, which would otherwise make room later
            broker.start()
        assert 12 * MIB < shutil.disk_usage(disk).free < 18 * MIB

        consumer = Consumer({"bootstrap.servers": address, "group.id": "g", "auto.offset.reset": "earliest"})
        consumer.subscribe(["orders"])
        (committed,) = consumer.commit(consumer.poll(60), asynchronous=False)
        consumer.close()
        assert (committed.offset, committed.error) == (1, None)

        procedure = next(blocks(GUIDE.partition("## Full disk")[2])).text
        variables = {"PATH": f"{EXACTLOG.parent}:{os.environ['PATH']}", "EXACTLOG_BOOTSTRAP": address}
        subprocess.run(["sh", "-ec", procedure], cwd=disk, env=os.environ | variables, check=True)
        wait_until(lambda: shutil.disk_usage(disk).free > 60 * MIB)
        wait_until(lambda: write(address, ["clicks"]) == {"OK"})
        assert "has room again" in log.read_text().rpartition("Ctrl-C")[2]
        assert "No space left" not in log.read_text()
    finally:
        broker.kill()


if __name__ == "__main__":
    fill_and_free(Path(sys.argv[1]))
