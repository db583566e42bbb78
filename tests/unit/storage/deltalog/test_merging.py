"""Merging packs loses no version in a crash, and removes a file only when its replacement is intact."""

import errno
import gzip
from contextlib import suppress
from random import Random
from unittest.mock import patch

import pytest

from exactlog.core.deltalog.log_path import CompactedName
from exactlog.core.deltalog.merge_planning import MERGED_BYTES_MAX, find_merged_checkpoints, plan_merges
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.deltalog.version_cleanup import PackPlan
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.storage.deltalog.merging import PackMerger
from exactlog.storage.deltalog.packing import pack
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.maintenance.vacuum import vacuum
from exactlog.storage.verify.partition import verify_table
from exactlog.testing import Crashed, FailingFilesystem
from tests.support.compacted_tables import COMPACT, compact_at
from tests.support.long_tables import (
    check_versions,
    checkpoint_path,
    checkpoints,
    listing,
    pack_all,
    pack_path,
    packs,
    write_table,
)
from tests.support.partitions import DIRECTORY, DataDirectory, copy_of, replace_file
from tests.unit.storage.deltalog.test_packing import open_in_place, sealed_again

VERSIONS = 26
UNMERGED = [(12, 14), (15, 17), (18, 20), (21, 23)]


@pytest.fixture(scope="module")
def written():
    """A table with eight packs of three versions, of which the first four are due for a merge."""
    filesystem, state = write_table(versions=VERSIONS, checkpoint_interval=3)
    pack_all(filesystem, versions_keep=1, pack_versions=3)
    return filesystem, state


@pytest.fixture
def filesystem(written):
    return copy_of(written[0])


def steps_of(filesystem, *, bytes_max=MERGED_BYTES_MAX, first_unpacked=24):
    merger = PackMerger(filesystem, DIRECTORY, pack_versions=3, step_bytes=1)
    return merger.all_steps(first_unpacked=first_unpacked, bytes_max=lambda: bytes_max)


def merge(filesystem, **limits):
    return list(steps_of(filesystem, **limits))


def test_merged_pack_is_gzip_with_the_lines_of_its_sources(filesystem):
    before = listing(filesystem)
    lines = b"".join(filesystem.read_file(pack_path(*each)) for each in packs(filesystem)[:4])

    changes = merge(filesystem)

    after = listing(filesystem)
    assert packs(filesystem) == [(0, 11), *UNMERGED]
    assert checkpoints(filesystem) == [3, 12, 15, 18, 21, 24]
    assert gzip.decompress(filesystem.read_file(pack_path(0, 11))) == lines
    assert [change.files for change in changes] == [0, 0, 0, len(after) - len(before)]
    assert changes[-1].size_bytes == sum(map(len, after.values())) - sum(map(len, before.values()))
    check_versions(filesystem, oldest=0, newest=VERSIONS)


@pytest.mark.parametrize("limits", [{"bytes_max": 1_000}, {"first_unpacked": 21}])
def test_merge_waits_for_disk_space_and_for_as_many_newer_versions(filesystem, limits):
    assert merge(filesystem, **limits) == []


@pytest.mark.sample(3)
@pytest.mark.parametrize("loss", ["kill", "everything unsynced", 1, 2, 3])
def test_power_cut_at_any_operation_of_a_merge_loses_no_version(written, loss):
    content, state = written
    commits = list(TableReader(content, DIRECTORY).versions())
    finished = FailingFilesystem(content)
    merge(finished)
    assert finished.steps > 15

    for step in range(finished.steps + 1):
        failing = FailingFilesystem(content)
        failing.crash_at(step)
        with suppress(Crashed):
            merge(failing)
        chance = Random(1_000 * loss + step) if isinstance(loss, int) else None
        left = failing.after_kill() if loss == "kill" else failing.after_power_cut(chance)

        assert list(TableReader(left, DIRECTORY).versions()) == commits
        assert not any(finding.is_damage for finding in verify_table(left, DIRECTORY).findings)
        assert open_in_place(left) == state
        merge(left)
        assert listing(left) == listing(finished)


def test_full_disk_during_a_merge_changes_nothing(filesystem):
    failing = FailingFilesystem(filesystem)

    with failing.fail("write_at", after=2, error=errno.ENOSPC), pytest.raises(OSError, match="No space"):
        merge(failing)

    assert listing(failing) == listing(filesystem)


def of_another_history(content):
    return b"".join(sealed_again(line, prev_crc="0badcafe") for line in content.splitlines())


DAMAGES = [lambda content: content[:-20], lambda content: content + b"more\n"]


@pytest.mark.parametrize("damage", [*DAMAGES, of_another_history])
def test_corrupt_pack_is_kept_and_the_others_are_merged(filesystem, damage, caplog):
    replace_file(filesystem, pack_path(3, 5), damage(filesystem.read_file(pack_path(3, 5))))

    merge(filesystem)

    assert packs(filesystem) == [(0, 2), (3, 5), (6, 11), *UNMERGED]
    assert caplog.text.count(pack_path(3, 5)) == 1


@pytest.mark.parametrize("damage", [*DAMAGES, lambda content: of_another_history(gzip.decompress(content))])
def test_sources_of_an_interrupted_merge_are_kept_if_its_pack_is_wrong(filesystem, damage):
    merged = copy_of(filesystem)
    merge(merged)
    replace_file(filesystem, pack_path(0, 11), damage(merged.read_file(pack_path(0, 11))))
    before = listing(filesystem)

    open_in_place(filesystem)

    assert listing(filesystem) == before


def test_merge_keeps_the_first_valid_checkpoint(filesystem):
    replace_file(filesystem, checkpoint_path(3), b"{")
    merge(filesystem)
    assert checkpoints(filesystem)[:3] == [3, 6, 12]


def test_merge_keeps_the_newest_two_checkpoints(filesystem):
    for version in (12, 15, 18, 21):
        filesystem.remove(checkpoint_path(version))
    merge(filesystem)
    assert checkpoints(filesystem) == [3, 9, 24]


def test_merge_keeps_the_checkpoints_around_the_last_rewrite():
    names = ["", "", "a", "a", "a", "b", "b", "", ""]
    rewritten = dict(enumerate(map(frozenset, names)))
    assert find_merged_checkpoints(rewritten, before=8) == [1, 2, 3, 6, 7]


@pytest.mark.parametrize(("oldest", "merged"), [(3, [(3, 11)]), (12, [])])
def test_versions_that_expire_during_a_merge_do_not_come_back(filesystem, oldest, merged):
    steps = steps_of(filesystem)
    next(steps)
    vacuum(filesystem, DIRECTORY, versions_keep=VERSIONS + 1 - oldest)
    list(steps)

    assert packs(filesystem) == [*merged, *UNMERGED]
    assert not verify_table(filesystem, DIRECTORY).findings
    check_versions(filesystem, oldest=oldest, newest=VERSIONS)


def test_reader_continues_across_a_merge(filesystem):
    table = TableReader(filesystem, DIRECTORY)

    merge(filesystem)

    assert table.commit(7).end_offset == 7


def test_compacted_table_returns_the_records_of_each_version_without_replaying_a_merged_pack():
    expected = {}

    def append(disk, partition, count):
        for _ in range(count):
            disk.commit(partition, bytearray(build_batch([NewRecord(bytes(300), b"key")])))
            disk.publish(partition)
            expected[partition.table.version] = list(TableReader(disk.filesystem, DIRECTORY).read())

    with DataDirectory(config=COMPACT, checkpoint_interval=3) as disk:
        append(disk, disk.make(), 16)
    filesystem = disk.filesystem
    compact_at(*DIRECTORY.rsplit("/", 1), filesystem=filesystem)
    with DataDirectory(filesystem, config=COMPACT, checkpoint_interval=3, leader_epoch=9) as disk:
        append(disk, disk.open(), 36)
    pack_all(filesystem, versions_keep=1, pack_versions=3)

    merge(filesystem, first_unpacked=96)

    assert (packs(filesystem)[0], checkpoints(filesystem)[:4]) == ((0, 47), [3, 15, 18, 48])
    assert len(expected[20]) < len(expected[16])
    table = TableReader(filesystem, DIRECTORY)
    assert {version: list(table.read(as_of_version=version)) for version in expected} == expected
    with patch.object(TableState, "replay") as replay:
        assert list(table.read(as_of_version=46)) == expected[46]
    replay.assert_not_called()


def test_packing_skips_a_range_that_is_already_merged(filesystem):
    merge(filesystem)
    pack(filesystem, DIRECTORY, PackPlan(first_version=3, last_version=5))
    assert packs(filesystem) == [(0, 11), *UNMERGED]


def test_three_million_versions_never_need_more_than_forty_packs():
    names = []
    for end in range(1_000, 3_000_001, 1_000):
        names.append(CompactedName(end - 1_000, end - 1))
        while run := next(plan_merges(names, first_unpacked=end, pack_versions=1_000), None):
            index = names.index(run[0])
            names[index : index + len(run)] = [CompactedName(run[0].first_version, run[-1].last_version)]
        assert len(names) <= 40
        assert sum(name.version_count for name in names) == end
    assert names[0] == CompactedName(0, 1_023_999)
