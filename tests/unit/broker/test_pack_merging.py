"""Packs of the real size: a broker merges them while it serves, and they stay cheap to read, back up and repair."""

import shutil
from random import Random

import pytest

from exactlog.backup import restore_backup
from exactlog.cli.main import main
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.model.errors import DamageError
from exactlog.log import open_partition
from exactlog.storage.deltalog.merging import PackMerger
from exactlog.storage.deltalog.scan import DeltaLogListing
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.testing import Broker
from tests.backup.support import back_up_now, backed_up_broker, contents
from tests.support.aged_tables import PARTITION, TOPIC, packs_in, write_aged_directory
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.waiting import wait_until

VERSIONS = 12_000
MERGED = [(0, 3_999), (4_000, 7_999), (8_000, 8_999), (9_000, 9_999), (10_000, 10_999), (11_000, 11_999)]
SECOND_PACK = f"_delta_log/{4_000:020d}.{7_999:020d}.compacted.json"


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    return write_aged_directory(tmp_path_factory.mktemp("aged"), VERSIONS)


@pytest.fixture
def directory(original, tmp_path):
    return shutil.copytree(original.parent, tmp_path / "data") / PARTITION


def merge(directory):
    list(PackMerger(OsFilesystem(), str(directory)).all_steps(first_unpacked=VERSIONS, bytes_max=lambda: 10**9))


@pytest.fixture
def merged(directory):
    merge(directory)
    return directory


def flip_a_bit(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


def test_broker_merges_an_unused_partition_and_counts_its_files(directory):
    with Broker(directory.parent, config={"retention.check.interval.ms": 20}) as broker:
        wait_until(lambda: packs_in(directory) == MERGED)
        files = contents(directory / "_delta_log")
        wait_until(lambda: broker.metrics()["exactlog_delta_log_files"] == len(files) == 13)
        assert broker.metrics()["exactlog_delta_log_bytes"] == sum(map(len, files.values()))


def test_cuts_before_and_after_a_merge_restore_every_version(directory, original, tmp_path):
    with backed_up_broker(directory.parent, tmp_path / "backup") as broker:
        before = back_up_now(broker.bootstrap_servers)
        broker.clock.advance_ms(300_000)
        broker.produce(TOPIC, b"new")
        wait_until(lambda: packs_in(directory) == MERGED)
        after = back_up_now(broker.bootstrap_servers)

    commits = list(open_table(original).versions())
    for cut, packs in ((before, packs_in(original)), (after, MERGED)):
        restore_backup(tmp_path / "backup", tmp_path / str(cut), cut=cut)
        assert packs_in(tmp_path / str(cut) / PARTITION) == packs
        assert list(open_table(tmp_path / str(cut) / PARTITION).versions())[:VERSIONS] == commits


@pytest.mark.slow
def test_table_api_merges_without_a_broker(directory):
    with open_partition(directory) as partition:
        while (12_000, 12_999) not in packs_in(directory):
            partition.append([b"new"])
    assert packs_in(directory)[0] == (0, 3_999)


def test_versions_and_times_in_merged_packs_are_found_in_any_order(merged, original):
    expected = open_table(original)
    table = open_table(merged)
    for version in (3_999, 0, 4_000, 7_999, *Random(1).sample(range(8_000), 60)):
        commit = expected.commit(version)
        assert table.commit(version) == open_table(merged).commit(version) == commit
        assert table.version_at(parse_timestamp(commit.timestamp) + 999) == version


def test_scan_for_verification_continues_across_a_merge(directory):
    scan = DeltaLogListing(OsFilesystem(), str(directory)).versions()
    next(scan)
    merge(directory)
    assert [version for version, _ in scan] == list(range(1, VERSIONS))


def test_reading_one_version_does_not_scan_its_merged_pack(merged):
    watched = CountingFilesystem(OsFilesystem())
    table = open_table(merged, filesystem=watched)
    watched.clear()
    assert table.commit(7_777).end_offset == 7_777
    assert len(watched.names("read_at")) < 25  # A scan needs two reads for each of the 32 blocks.


def test_corrupt_block_of_a_merged_pack_loses_only_its_own_versions(merged):
    flip_a_bit(merged / SECOND_PACK)
    table = open_table(merged)
    lost = []
    for version in range(4_000, 8_000, 10):
        try:
            assert table.commit(version).version == version
        except DamageError:
            lost.append(version)
    assert 0 < lost[-1] - lost[0] < 160


@pytest.mark.slow
@pytest.mark.parametrize("damage", [flip_a_bit, lambda path: path.unlink()])
def test_repair_rebuilds_a_merged_pack_from_a_copy_with_other_packs(merged, original, damage):
    before = contents(merged / "_delta_log")
    damage(merged / SECOND_PACK)

    assert main(["log", "repair", str(merged.parent), "--from", str(original.parent)]) == 0

    assert contents(merged / "_delta_log") == before
