"""A table with many versions, and the checks that must hold while its delta log is packed or vacuumed."""

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.log_path import CheckpointName, CommitName, CompactedName, parse_delta_log_name
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.packing import find_pack, pack
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.settings import FlushMode
from tests.support.partitions import DELTA_LOG, DIRECTORY, DataDirectory, batch_of, copy_of, state_of

CONFIG = TopicConfig(segment_bytes=700, index_interval_bytes=200)
PACK_VERSIONS = 10
VERSIONS_KEEP = 8


def write_table(*, versions, checkpoint_interval=4, flush_mode=FlushMode.COMMIT):
    """Write a table with one numbered record per version. Return its file system and the partition's state."""
    with DataDirectory(config=CONFIG, checkpoint_interval=checkpoint_interval, flush_mode=flush_mode) as disk:
        partition = disk.make()
        for number in range(versions):
            disk.clock.time_ms += 1_000
            disk.commit(partition, batch_of(b"%d" % number))
            disk.publish(partition)
        assert partition.table.version == versions
        return disk.filesystem, state_of(partition)


def reopened_state(filesystem, *, flush_mode=FlushMode.COMMIT):
    """Return the partition's state after recovery on a copy of the files."""
    with DataDirectory(copy_of(filesystem), config=CONFIG, flush_mode=flush_mode) as disk:
        return state_of(disk.open())


def pack_all(filesystem, *, versions_keep=VERSIONS_KEEP, pack_versions=PACK_VERSIONS):
    """Pack all eligible versions, and return the packed ranges."""
    plans = []
    while plan := find_pack(
        DeltaLogFiles(filesystem, DIRECTORY), versions_keep=versions_keep, pack_versions=pack_versions
    ):
        pack(filesystem, DIRECTORY, plan)
        plans.append((plan.first_version, plan.last_version))
    return plans


def loose(filesystem):
    """Return the versions that have their own commit file."""
    return [name.version for name in _names(filesystem) if isinstance(name, CommitName)]


def packs(filesystem):
    """Return the packed version ranges."""
    return [(name.first_version, name.last_version) for name in _names(filesystem) if isinstance(name, CompactedName)]


def checkpoints(filesystem):
    """Return the versions that have a checkpoint."""
    return [name.version for name in _names(filesystem) if isinstance(name, CheckpointName)]


def listing(filesystem):
    """Return the content of every file in the delta log, by name."""
    return {name: filesystem.read_file(f"{DELTA_LOG}/{name}") for name in filesystem.list_names(DELTA_LOG)}


def commit_path(version):
    return f"{DELTA_LOG}/{version:020d}.json"


def checkpoint_path(version):
    return f"{DELTA_LOG}/{version:020d}.checkpoint.json"


def pack_path(first, last):
    return f"{DELTA_LOG}/{first:020d}.{last:020d}.compacted.json"


def check_versions(filesystem, *, oldest, newest):
    """Check that every version from `oldest` on returns the records that it had when it was committed."""
    table = TableReader(filesystem, DIRECTORY)
    assert table.oldest_version == oldest
    listed = [commit.version for commit in table.versions()]
    without_commit = sorted({*range(oldest, newest + 1)} - {*listed})
    assert listed == sorted(set(listed))
    assert set(without_commit) <= set(checkpoints(filesystem)), "a version has neither a commit file nor a checkpoint"
    for version in range(oldest, newest + 1):
        assert [record.value for record in table.read(as_of_version=version)] == [b"%d" % n for n in range(version)]


def _names(filesystem):
    names = [parse_delta_log_name(name) for name in sorted(filesystem.list_names(DELTA_LOG))]
    return [name for name in names if name is not None]
