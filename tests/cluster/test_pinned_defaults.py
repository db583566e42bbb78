"""With the manual's pins, release 1 keeps the records, offsets and failed jobs that this release would keep."""

import subprocess
import sys
import tomllib
import uuid

import pytest

from demo.served_broker import ServedBroker
from demo.served_cluster import NODE_IDS, ServedCluster
from exactlog.core.config.group_configs import DEAD_LETTER_TOPIC_KEY
from exactlog.core.model.ids import TimestampMs, TopicPartition
from exactlog.node.node import Node
from exactlog.testing import Broker
from exactlog.testing.clock import RealClock
from tests.cluster.test_processes import move_leader
from tests.cluster.test_restore_procedures import procedure
from tests.http.support import with_client
from tests.support.archives import ARCHIVES, unpack
from tests.support.job_queues import configure
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_groups import commit, fetch_offset
from tests.support.raw_shares import REJECT, ShareMember
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KEYS, PROGRAM = procedure("Pin the defaults", "reference/upgrading.md")
QUICK_CHECKS = {"retention.check.interval.ms": 50, "offsets.retention.check.interval.ms": 50}
EARLIEST, LATEST = -2, -1


class LastMonth(RealClock):
    def now_ms(self):
        return TimestampMs(super().now_ms() - 30 * 86_400_000)


@pytest.fixture
def old(tmp_path):
    unpack(ARCHIVES / "broker_1.1.0.tar.xz", tmp_path / "old")
    return tmp_path / "old"


def pinned_keys():
    keys = tomllib.loads(KEYS)["broker"]
    minutes = keys["offsets"]["retention"]["minutes"]
    return {"retention.ms": keys["retention"]["ms"], "offsets.retention.minutes": minutes}


def pin_queues(address):
    subprocess.run([sys.executable, "-c", PROGRAM.replace("127.0.0.1:9092", address)], check=True)


def settings_of(address, group):
    return with_client(address, lambda client: client.describe_group_configs(group))


def write_old_record(raw, topic):
    assert raw.produce(topic, batch_of(b"100", timestamp_ms=LastMonth().now_ms())).error_code == 0


def join(raw, jobs, group="workers"):
    worker = ShareMember(raw, jobs, group=group)
    wait_until(lambda: worker.heartbeat(0).error_code == 0)
    worker.fetch()
    return worker


def fail_a_job(raw, jobs):
    worker = join(raw, jobs)
    assert raw.produce(jobs, batch_of(b"job")).error_code == 0
    ((offset, _, _),) = wait_until(worker.fetch)
    assert worker.acknowledge((offset, offset, REJECT)) == 0
    wait_until(lambda: worker.progress() == (offset + 1, 0))


def wait_for_cleanups(raw):
    """Wait until a record and an offset with their own short retention have expired. Twice, to span a whole pass."""
    for _ in range(2):
        short = raw.create_topic(retention_ms=1)
        write_old_record(raw, short)
        wait_until(lambda short=short: commit(raw, "short", short, 1, version=2, retention_time_ms=1) == 0)
        wait_until(lambda short=short: raw.list_offset(short, EARLIEST).offset == 1)
        wait_until(lambda short=short: fetch_offset(raw, "short", short).committed_offset == -1)


def count_letters(address):
    async def count(client):
        letters = await client.describe_histories([TopicPartition("dlq.group.workers", 0)])
        return sum(each.end_offset for each in letters.values())

    return with_client(address, count)


@pytest.mark.parametrize("is_pinned", [True, False])
def test_rollback_keeps_old_records_offsets_and_failed_jobs_only_with_the_pins(tmp_path, old, is_pinned):
    data, file = tmp_path / "data", tmp_path / "exactlog.toml"
    last_month = Broker(data, make_node=lambda settings, _: Node(settings, clock=LastMonth()))
    with last_month as broker, RawClient(broker.port) as raw:
        ledger, jobs = raw.create_topic("ledger"), raw.create_topic("jobs")
        write_old_record(raw, ledger)
        assert commit(raw, "monthly", ledger, 1) == 0
        assert configure(raw, "chosen", {"share.retry.backoff.ms": 7, DEAD_LETTER_TOPIC_KEY: ""}) == 0
        join(raw, raw.create_topic("mails"), "chosen")
        fail_a_job(raw, jobs)
        before = [settings_of(broker.bootstrap_servers, group) for group in ("workers", "chosen")]
        if is_pinned:
            pin_queues(broker.bootstrap_servers)
    file.write_text(KEYS if is_pinned else "")

    options = ["--config", str(file), *(f"--set={key}={value}" for key, value in QUICK_CHECKS.items())]
    served = ServedBroker(data, log=tmp_path / "log", options=options, environment={"PYTHONPATH": str(old)})
    with served, RawClient(served.port) as raw:
        wait_for_cleanups(raw)
        fail_a_job(raw, jobs)

        assert served.ready["version"] == "1.1.0"
        kept = raw.list_offset(ledger, EARLIEST).offset, fetch_offset(raw, "monthly", ledger).committed_offset
        assert (*kept, count_letters(served.address)) == ((0, 1, 2) if is_pinned else (1, -1, 1))
        assert ([settings_of(served.address, group) for group in ("workers", "chosen")] == before) is is_pinned


@pytest.mark.peer
@pytest.mark.xdist_group("etcd")
def test_old_member_that_leads_again_in_a_rolling_upgrade_keeps_a_backfill_and_failed_jobs(tmp_path, old, etcd):
    settings = dict.fromkeys(NODE_IDS, pinned_keys() | QUICK_CHECKS)
    with ServedCluster(tmp_path, etcd.url, name=uuid.uuid4().hex, settings=settings, source=old) as cluster:
        old_leader = cluster.wait_in_sync()
        with RawClient(cluster.members[old_leader].port) as raw:
            ledger, jobs = raw.create_topic("ledger"), raw.create_topic("jobs")
            join(raw, jobs)
        pin_queues(cluster.bootstrap_servers)

        upgraded = min(set(NODE_IDS) - {old_leader})
        cluster.members[upgraded].stop()
        wait_until(lambda: upgraded not in cluster.in_sync)
        cluster.source = None
        cluster.start_with(upgraded, {})
        cluster.wait_in_sync()
        for count, leader in enumerate((upgraded, old_leader), 1):
            move_leader(cluster, leader)
            cluster.wait_in_sync()
            with RawClient(cluster.members[leader].port) as raw:
                wait_until(lambda: raw.list_offset(ledger, LATEST).error_code == 0)
                write_old_record(raw, ledger)
                fail_a_job(raw, jobs)
                wait_for_cleanups(raw)

                assert raw.list_offset(ledger, EARLIEST).offset == 0
                assert count_letters(cluster.bootstrap_servers) == count
