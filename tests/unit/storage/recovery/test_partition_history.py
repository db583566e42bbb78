"""Recovery with checkpoints and commits of another partition, history or format."""

import re
from uuid import UUID

import msgspec
import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.checkpoint_format import decode_checkpoint, encode_checkpoint
from exactlog.core.deltalog.commit_format import decode_commit, encode_commit
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import TopicPartition
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.recovery.log_recovery import recover
from exactlog.storage.segments.segment import SegmentFiles
from tests.support.partitions import (
    DELTA_LOG,
    DIRECTORY,
    DataDirectory,
    batches_of,
    copy_of,
    remove_checkpoints,
    replace_file,
    state_of,
)

CONFIG = TopicConfig(segment_bytes=500)
OTHER_PARTITION = TopicPartition("orders", 1)
OTHER_TOPIC = TopicPartition("payments", 0)


def commit_path(version):
    return f"{DELTA_LOG}/{version:020d}.json"


def checkpoint_path(version):
    return f"{DELTA_LOG}/{version:020d}.checkpoint.json"


def filled(versions, *, key=None, **settings):
    disk = DataDirectory(config=CONFIG, **settings)
    partition = disk.make() if key is None else disk.make(key)
    for batch in batches_of(versions):
        disk.commit(partition, batch)
        disk.publish(partition)
    return disk, partition


def chosen(filesystem):
    """Return the version of the checkpoint that recovery starts from."""
    files = SegmentFiles(filesystem, OpenFiles(filesystem, files_max=10))
    return recover(filesystem, files, DIRECTORY, name="orders-0", boot_epoch=None).checkpoint_version


def respell_checkpoint(filesystem, version, **changes):
    path = checkpoint_path(version)
    checkpoint = decode_checkpoint(filesystem.read_file(path), path_hint=path)
    replace_file(filesystem, path, encode_checkpoint(msgspec.structs.replace(checkpoint, **changes)))


def test_newest_checkpoint_is_chosen():
    disk, _ = filled(25)
    assert chosen(disk.filesystem) == 20


def test_full_replay_is_chosen_without_a_checkpoint():
    disk, _ = filled(3)
    assert chosen(disk.filesystem) is None


# --- foreign checkpoints and commits ------------------------------------------------------------------------------


@pytest.mark.parametrize("key", [OTHER_PARTITION, OTHER_TOPIC])
@pytest.mark.parametrize("versions", [20, 25])
def test_checkpoint_of_another_partition_is_skipped(versions, key, caplog):
    """The foreign checkpoint has the same segment names and sizes. It is tested with and without later commits."""
    disk, partition = filled(versions)
    other, _ = filled(versions, key=key)
    directory = f"/data/topic={key.topic}-part={key.partition}/_delta_log"
    foreign = other.filesystem.read_file(f"{directory}/{20:020d}.checkpoint.json")
    replace_file(disk.filesystem, checkpoint_path(20), foreign)
    disk.restart()

    assert state_of(disk.open()) == state_of(partition)
    assert re.search(f"checkpoint 20: .* partition {re.escape(str(key))}", caplog.text)


def test_checkpoint_substitutes_for_its_missing_commit():
    disk, _ = filled(20)
    disk.filesystem.remove(commit_path(20))
    assert chosen(disk.filesystem) == 20


def test_later_commit_of_another_history_is_named_in_the_error():
    disk, _ = filled(25)
    other, _ = filled(25, node_id=2)
    replace_file(disk.filesystem, commit_path(21), other.filesystem.read_file(commit_path(21)))

    with pytest.raises(DamageError, match=rf"delta version 21 .*prev_crc.*{commit_path(21)}") as told:
        chosen(disk.filesystem)
    assert "log repair DATA_DIR --from" in told.value.hint


def test_unknown_flush_mode_raises_damage_error(caplog):
    disk, partition = filled(25)
    metadata = partition.table.metadata
    changed = msgspec.structs.replace(metadata, config={"flush.mode": "sometimes"})
    respell_checkpoint(disk.filesystem, 20, metadata=changed)
    assert chosen(copy_of(disk.filesystem)) == 10
    assert "flush mode 'sometimes'" in caplog.text

    respell_commit(disk.filesystem, 0, metadata=changed)
    remove_checkpoints(disk.filesystem)
    with pytest.raises(DamageError, match=f"version 0: {commit_path(0)}.*flush mode 'sometimes'"):
        chosen(disk.filesystem)


def respell_commit(filesystem, version, **changes):
    path = commit_path(version)
    commit = decode_commit(filesystem.read_file(path), path_hint=path).commit
    replace_file(filesystem, path, encode_commit(msgspec.structs.replace(commit, **changes)).document)


@pytest.mark.parametrize("changes", [{"topic": "payments"}, {"partition": 1}])
def test_version_0_of_another_partition_is_rejected(changes):
    disk, partition = filled(0)
    respell_commit(disk.filesystem, 0, metadata=msgspec.structs.replace(partition.table.metadata, **changes))

    with pytest.raises(DamageError, match=rf"orders-0: delta version 0: {commit_path(0)}: .* partition"):
        chosen(disk.filesystem)


def test_long_topic_name_is_matched_by_its_metadata():
    key = TopicPartition("o" * 240, 0)
    disk, partition = filled(12, key=key)
    disk.restart()
    assert state_of(disk.open(key)) == state_of(partition)


def test_topic_id_mismatch_is_detected_by_the_catalog():
    disk, partition = filled(0)
    metadata = msgspec.structs.replace(partition.table.metadata, topic_id=UUID(int=7))
    respell_commit(disk.filesystem, 0, metadata=metadata)

    with pytest.raises(DamageError, match="belongs to topic id"):
        disk.open()


# --- missing checkpointed bytes -----------------------------------------------------------------------------------


@pytest.mark.parametrize("segment", [0, 1, -1])
@pytest.mark.parametrize("what", ["missing", "cut"])
def test_missing_checkpointed_bytes_fail_in_commit_mode(segment, what):
    disk, partition = filled(25)
    path = partition.segments[segment].path
    if what == "missing":
        disk.filesystem.remove(path)
    else:
        disk.filesystem.open(path).truncate(10)
    disk.restart()

    with pytest.raises(DamageError) as told:
        disk.open()

    assert "orders-0: " in str(told.value)
    assert path in str(told.value)
    assert "version 2" in str(told.value)
    assert "backup" in told.value.hint


# --- versions below the checkpoint --------------------------------------------------------------------------------


def test_missing_version_below_the_checkpoint_only_warns(caplog):
    """Otherwise only a read of an old version would find the gap (delta #7052, https://github.com/delta-io/delta)."""
    disk, partition = filled(25)
    disk.filesystem.remove(commit_path(7))
    disk.restart()

    assert state_of(disk.open()) == state_of(partition)
    assert re.search(f"version 7 is missing.*{commit_path(7)}", caplog.text)


def test_expired_versions_cause_no_warning(caplog):
    disk, partition = filled(25)
    for version in range(12):
        disk.filesystem.remove(commit_path(version))
    disk.restart()

    assert state_of(disk.open()) == state_of(partition)
    assert caplog.text == ""


def test_error_without_a_starting_point_names_the_newest_checkpoint():
    disk, _ = filled(25)
    disk.filesystem.remove(commit_path(0))
    for version in (10, 20):
        replace_file(disk.filesystem, checkpoint_path(version), b"")

    with pytest.raises(DamageError) as told:
        chosen(disk.filesystem)

    assert str(told.value).startswith(f"orders-0: delta version 0: {commit_path(0)} ")
    assert f"{checkpoint_path(20)}: " in str(told.value)
    assert DELTA_LOG in told.value.hint
