"""The leader merges packs for the whole cluster, once no member runs an older release."""

import threading

import pytest
from msgspec.structs import replace

from exactlog.backup import verify_backup
from exactlog.cluster.admin import init_cluster, update_state, upgrade_cluster
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.storage.fault_points import PACK_BEFORE_RENAME, PACK_BEFORE_UNLINK
from exactlog.testing import Cluster
from tests.backup.support import back_up_now
from tests.cluster.support import FAST, WAIT_S, new_producer, produce, stop_and_compare
from tests.support.aged_tables import PARTITION, TOPIC, packs_in, write_aged_directory
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SETTINGS = {**FAST, "retention.check.interval.ms": 50}
MERGED = [(0, 3_999), (4_000, 4_999), (5_000, 5_999), (6_000, 6_999), (7_000, 7_999)]


@pytest.fixture(autouse=True)
def _aged_cluster_of_format_3(monkeypatch):
    def init(data_dir, store, **options):
        write_aged_directory(data_dir, 8_000)
        init_cluster(data_dir, store, **options)
        update_state(store, lambda record: replace(record, format=3))

    monkeypatch.setattr("exactlog.testing.cluster.init_cluster", init)


@pytest.mark.quick
def test_merged_packs_and_backup_format_2_wait_for_the_cluster_upgrade(tmp_path):
    with Cluster(size=1, config={**SETTINGS, "backup.url": str(tmp_path)}) as cluster:
        directory = cluster.data_dir(1) / PARTITION
        producer = new_producer(cluster.bootstrap_servers)

        def next_cut_format():
            produce(producer, TOPIC, [b"new"])
            cut = back_up_now(cluster.bootstrap_servers)
            return (tmp_path / "cuts" / f"{cut:020d}").read_bytes()[5]

        while open_table(directory).snapshot().version < 8_005:
            assert next_cut_format() == 1
        assert packs_in(directory)[0] == (0, 999)

        upgrade_cluster(cluster._store)

        wait_until(lambda: packs_in(directory)[:5] == MERGED)
        wait_until(lambda: next_cut_format() == 2)
    assert verify_backup(tmp_path).cuts_checked > 6


@pytest.mark.parametrize("point", [PACK_BEFORE_RENAME, PACK_BEFORE_UNLINK], ids=lambda point: point.name)
def test_next_leader_completes_an_interrupted_merge(point):
    has_arrived = threading.Event()
    may_continue = threading.Event()

    def pause():
        point.disarm()
        has_arrived.set()
        may_continue.wait(WAIT_S)

    with Cluster(config=SETTINGS) as cluster:
        point.arm(pause)
        try:
            upgrade_cluster(cluster._store)
            assert has_arrived.wait(WAIT_S)
            old = cluster.leader
            other = cluster.data_dir(old % 3 + 1) / PARTITION
            # The pack reaches the followers before its rename, so no entry has to hold all of it.
            wait_until(lambda: list(other.glob(f"_delta_log/*{0:020d}.{3_999:020d}.compacted.json*")))
            cluster.isolate(old)
            wait_until(lambda: cluster.leader != old)
        finally:
            point.disarm()
            may_continue.set()
        cluster.heal()
        produce(new_producer(cluster.bootstrap_servers), TOPIC, [b"new"])

        wait_until(lambda: packs_in(other) == MERGED)
        stop_and_compare(cluster)
        assert [commit.end_offset for commit in open_table(other).versions()] == list(range(8_001))
