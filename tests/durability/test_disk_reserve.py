"""The free space that producers cannot use, and the manual's procedure for a full disk."""

import errno
import itertools
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from demo.served_broker import EXACTLOG, ServedBroker
from exactlog.backup import verify_backup
from exactlog.cli.main import main
from exactlog.core.deltalog.commit_journal_format import HEADER_BYTES
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from exactlog.pipeline import read_arrow
from exactlog.storage.fs.disk_reserve import scaled_reserve
from exactlog.testing import Broker
from tests.architecture.snippets import blocks
from tests.peers import PROJECT
from tests.support.raw_client import RawClient, batch_of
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


def test_error_of_a_full_disk_names_retention_and_archives(tmp_path, capsys):
    with Broker(tmp_path, config={"disk.reserve.bytes": 2**60}) as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic()

        assert "retention.ms" in raw.produce(topic, batch_of(b"a")).error_message
        assert main(["produce", topic.name, "a", "--timeout", "300ms", "-b", broker.bootstrap_servers]) != 0
        assert re.search("retention.*topic trim --archive", capsys.readouterr().err)


@pytest.mark.parametrize(
    ("total", "free", "outcome"), [(2_000, 99, "KAFKA_STORAGE_ERROR"), (2_000, 100, "OK"), (0, 0, "OK")]
)
def test_producers_cannot_use_the_last_inodes(tmp_path, monkeypatch, total, free, outcome):
    real = os.statvfs(tmp_path)
    monkeypatch.setattr(os, "statvfs", lambda _: os.statvfs_result((*real[:5], total, free, free, *real[8:])))
    with Broker(tmp_path) as broker:
        broker.create_topic("orders")

        assert write(broker.bootstrap_servers, ["orders"]) == {outcome}


def test_failed_creation_of_partitions_frees_their_files_immediately(tmp_path, monkeypatch):
    link = os.link

    def fail_in_third_partition(source, target):
        if "part=2" in target:
            raise OSError(errno.ENOSPC, "No space left on device")
        link(source, target)

    with Broker(tmp_path) as broker:
        broker.create_topic("orders")
        admin = AdminClient(broker.client_config())
        monkeypatch.setattr(os, "link", fail_in_third_partition)

        with pytest.raises(KafkaException, match="KAFKA_STORAGE_ERROR"):
            admin.create_topics([NewTopic("more", 3)])["more"].result()
        with pytest.raises(KafkaException, match="KAFKA_STORAGE_ERROR"):
            admin.create_partitions([NewPartitions("orders", 3)])["orders"].result()
        assert [path.parent.name for path in tmp_path.rglob("_delta_log")] == ["topic=orders-part=0"]

        admin.delete_topics(["orders"])["orders"].result()
        assert len(list(tmp_path.glob(".deleted/*/_delta_log"))) == 1  # A reader may still use these files.


def test_failed_write_of_a_version_is_counted_although_its_records_are_committed(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    with Broker(tmp_path, config={"flush.mode": "none"}) as broker, monkeypatch.context() as patch:
        broker.create_topic("orders")
        assert broker.metrics()["exactlog_write_failures_total"] == 0
        patch.setattr(os, "link", fail)

        assert write(broker.bootstrap_servers, ["orders"]) == {"OK"}
        wait_until(lambda: broker.metrics()["exactlog_write_failures_total"])


@pytest.mark.slow
@pytest.mark.parametrize("procedure", ["deletion", "archive"])
def test_procedure_of_the_guide_frees_a_disk_that_producers_have_filled(tmp_path, procedure):
    run_on_small_disk(tmp_path, procedure)


@pytest.mark.slow
@pytest.mark.parametrize("resource", ["inodes", "bytes"])
def test_broker_starts_on_a_disk_that_another_program_has_exhausted_and_can_free_it(tmp_path, resource):
    run_on_small_disk(tmp_path, resource)


@pytest.mark.slow
@pytest.mark.parametrize("flush_mode", ["commit", "none"])
def test_offset_commits_leave_the_reserve_of_a_full_disk_for_a_retention_that_frees_it(tmp_path, flush_mode):
    run_on_small_disk(tmp_path, flush_mode)


def test_offsets_topic_frees_its_old_segments_immediately_only_on_a_nearly_full_disk(tmp_path, monkeypatch):
    def commit_and_measure():
        commit_to_all(raw, "orders", 24, rounds=2)
        broker.clock.advance_ms(1_000)
        return sum(stat_size(path) for path in tmp_path.glob("topic=__consumer_offsets-*/*.log"))

    def stat_size(path):
        with suppress(FileNotFoundError):
            return path.stat().st_size
        return 0

    free_bytes = [1024 * MIB]
    usage = shutil.disk_usage(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(total=2048 * MIB, free=free_bytes[0]))
    with Broker(tmp_path, config={"file.delete.delay.ms": 10**9}) as broker, RawClient(broker.port) as raw:
        raw.create_topic("orders", partitions=24)
        wait_until(lambda: commit_and_measure() > 3 * MIB)
        free_bytes[0] = 100 * MIB
        wait_until(lambda: commit_and_measure() < MIB)
        broker.restart()

        consumer = Consumer({**broker.client_config(), "group.id": "indexer-9"})
        assert consumer.committed([TopicPartition("orders", 23)], 60)[0].offset == 1
        consumer.close()


def commit_to_all(raw, topic, partition_count, *, rounds):
    """Let ten groups commit to each partition in each round, and require that every commit succeeds."""
    partitions = tuple(
        OffsetCommitRequestPartition(partition_index=index, committed_offset=1, committed_metadata="m" * 100)
        for index in range(partition_count)
    )
    topics = (OffsetCommitRequestTopic(name=topic, partitions=partitions),)
    for _ in range(rounds):
        raw.send_all(*((OffsetCommitRequest(group_id=f"indexer-{each}", topics=topics), 8) for each in range(10)))
        assert [raw.receive().topics[0].partitions[0].error_code for _ in range(10)] == [0] * 10


def run_on_small_disk(tmp_path, case):
    disk = tmp_path / "disk"
    disk.mkdir()
    as_root = ["--map-root-user"] if os.geteuid() else []
    mount = f'mount -t tmpfs -o size=64m,nr_inodes=2000 none {disk} && exec "$@"'
    private = ["unshare", *as_root, "--mount", "sh", "-c", mount, "sh"]
    if not shutil.which("unshare") or subprocess.run([*private, "true"], check=False).returncode:
        pytest.skip("a small disk needs Linux, and root or user namespaces")

    subprocess.run(
        [*private, sys.executable, "-m", "tests.durability.test_disk_reserve", disk, case], cwd=PROJECT, check=True
    )


def fill_and_free(disk, *, keeps_history):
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

        archiving, deleting = itertools.islice(blocks(GUIDE.partition("## Full disk")[2]), 2)
        stored = read_arrow(bootstrap=address, topics=["clicks"]).read_all().num_rows
        procedure = deleting.text
        if keeps_history:  # These records are not old enough, and the guide's other disk does not exist.
            procedure = archiving.text.replace("@-90d", "end").replace("/mnt", str(disk.parent))
        variables = {"PATH": f"{EXACTLOG.parent}:{os.environ['PATH']}", "EXACTLOG_BOOTSTRAP": address}
        subprocess.run(["sh", "-ec", procedure], cwd=disk, env=os.environ | variables, check=True)
        wait_until(lambda: shutil.disk_usage(disk).free > 60 * MIB)
        wait_until(lambda: write(address, ["clicks"]) == {"OK"})
        if keeps_history:
            assert verify_backup(disk.parent / "history" / "clicks").records == stored > 0
        assert "has room again" in log.read_text().rpartition("Ctrl-C")[2]
        assert "No space left" not in log.read_text()
    finally:
        broker.kill()


def commit_and_free(disk, flush_mode):
    """Run in the mount namespace that has the small disk."""
    options = [f"--set=flush.mode={flush_mode}", "--set=retention.check.interval.ms=200"]
    with ServedBroker(disk / "data", log=disk.parent / "broker.log", options=options) as broker:
        address = broker.ready["bootstrap_servers"]
        assert main(["topic", "create", "clicks", "-p", "24", "-c", "file.delete.delay.ms=0", "-b", address]) == 0
        while shutil.disk_usage(disk).free > 16 * MIB:
            write(address, ["clicks"] * 10, 200_000)
        with RawClient(int(address.rpartition(":")[2])) as raw:
            for _ in range(1_000):  # 40 MB, which is more than twice the reserve
                commit_to_all(raw, "clicks", 24, rounds=1)
                time.sleep(0.005)  # limits the rate on a fast machine to 8 MB a second

        assert main(["topic", "alter", "clicks", "-c", "retention.ms=1s", "-b", address]) == 0
        wait_until(lambda: shutil.disk_usage(disk).free > 48 * MIB)
        wait_until(lambda: write(address, ["clicks"]) == {"OK"})
    assert "No space left" not in (disk.parent / "broker.log").read_text()


def exhaust_and_free(disk, resource):
    """Run in the mount namespace that has the small disk."""
    options = ["--set=file.delete.delay.ms=0", "--http-port=0", "--set=disk.reserve.bytes=4000000"]

    def metric(name):
        with urllib.request.urlopen(f"{broker.ready['http_url']}/metrics", timeout=60) as response:
            return float(re.search(rf"^exactlog_{name} (.+)", response.read().decode(), re.MULTILINE)[1])

    def has_empty_journal():
        with suppress(FileNotFoundError):
            return [path.stat().st_size <= HEADER_BYTES for path in (disk / "data" / "journal").iterdir()] in (
                [],
                [True],
            )

    def exhaust(prefix):
        with suppress(OSError):
            for number in itertools.count():
                (disk / f"{prefix}{number}").write_bytes(bytes(MIB if resource == "bytes" else 0))

    with ServedBroker(disk / "data", log=disk.parent / "broker.log", options=options) as broker:
        address = broker.ready["bootstrap_servers"]
        assert main(["topic", "create", "scratch", "-p", "100", "-b", address]) == 0
        assert write(address, ["scratch"] * 20, 500_000) == write(address, ["orders"]) == {"OK"}
        assert metric("write_failures_total") == 0
        wait_until(has_empty_journal)  # Its deletion would otherwise make room.
        exhaust("a")
        assert main(["topic", "create", "another", "-b", address, "--timeout", "2s"]) != 0
        assert metric("write_failures_total") > 0
        wait_until(lambda: metric("disk_full") == 1)
        assert metric(f"disk_free_{resource}") < (100 if resource == "inodes" else 4_000_000)
        broker.kill()
        exhaust("b")

        broker.start()
        assert main(["topic", "delete", "scratch", "--yes", "-b", address]) == 0
        wait_until(lambda: write(address, ["orders"]) == {"OK"})
        wait_until((disk / "data" / "spare-files").exists)
    assert main(["log", "verify", str(disk / "data")]) == 0


if __name__ == "__main__":
    if sys.argv[2] in {"deletion", "archive"}:
        fill_and_free(Path(sys.argv[1]), keeps_history=sys.argv[2] == "archive")
    elif sys.argv[2] in {"commit", "none"}:
        commit_and_free(Path(sys.argv[1]), sys.argv[2])
    else:
        exhaust_and_free(Path(sys.argv[1]), sys.argv[2])
