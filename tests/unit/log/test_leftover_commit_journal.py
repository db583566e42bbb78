"""The library replays a commit journal that a broker left behind before it writes."""

import pytest

from exactlog.core.deltalog.commit_journal_format import print_journal_name
from exactlog.core.model.errors import DamageError
from exactlog.log import Committed, open_partition
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog, CatalogTopic, TopicState
from exactlog.storage.fs.filesystem import MemoryFilesystem, OsFilesystem
from tests.support.file_trees import files_below
from tests.support.partitions import (
    DELTA_LOG,
    DIRECTORY,
    FIRST_MS,
    JOURNAL,
    ROOT,
    TOPIC_ID,
    DataDirectory,
    batch_of,
    copy_of,
    replace_file,
    values_of,
)

JOURNALED = {"is_journaled": True, "checkpoint_interval": 1_000}


def left_behind(filesystem=None, *, root=ROOT):
    """Return the files of a killed broker: two versions, and one group commit that has no version yet."""
    disk = DataDirectory(filesystem, root=root, **JOURNALED)
    partition = disk.make()
    for value in (b"first", b"second"):
        disk.commit(partition, batch_of(value))
        disk.publish(partition)
    disk.commit(partition, batch_of(b"third, without a version"))
    disk.close()
    return disk.filesystem


ALL = [b"first", b"second", b"third, without a version"]


def values(partition):
    return [record.value for record in partition.read()]


@pytest.fixture
def filesystem():
    """The same files after a power cut that lost version 1's commit file and the segment."""
    filesystem = left_behind()
    filesystem.remove(f"{DELTA_LOG}/{1:020d}.json")
    filesystem.remove(f"{DIRECTORY}/{0:020d}.log")
    return filesystem


def test_writer_sees_all_records_acknowledged_by_the_broker(filesystem):
    with open_partition(DIRECTORY, filesystem=filesystem) as partition:
        assert values(partition) == ALL
        assert partition.append([b"fourth"]) == Committed(4, 3, 3), "the third record became version 3"
        assert values(partition) == [*ALL, b"fourth"]


def test_commit_journal_is_kept_for_the_next_broker(filesystem):
    journal = filesystem.read_file(f"{JOURNAL}/{print_journal_name(1)}")
    for value in (b"fourth", b"fifth"):
        with open_partition(DIRECTORY, filesystem=filesystem) as partition:
            partition.append([value])
    assert filesystem.list_names(JOURNAL) == [print_journal_name(1)]
    assert filesystem.read_file(f"{JOURNAL}/{print_journal_name(1)}") == journal

    with DataDirectory(filesystem, leader_epoch=9, **JOURNALED) as disk:
        partition = disk.open()
        assert values_of(partition) == [*ALL, b"fourth", b"fifth"]
        disk.commit(partition, batch_of(b"sixth"))
        disk.settle()
        disk.settle()
    assert filesystem.list_names(JOURNAL) == []
    with open_partition(DIRECTORY, filesystem=filesystem) as partition:
        assert values(partition)[-1] == b"sixth"


def test_records_deleted_by_the_library_stay_deleted_when_a_broker_starts(filesystem):
    with open_partition(DIRECTORY, filesystem=filesystem) as partition:
        partition.append([b"fourth"])
        partition.delete_records_before(2)

    with DataDirectory(filesystem, leader_epoch=9, **JOURNALED) as disk:
        partition = disk.open()
        assert (partition.log_start_offset, values_of(partition, 2)) == (2, [*ALL[2:], b"fourth"])


def test_read_only_handle_changes_nothing(filesystem):
    filesystem = left_behind()
    before = files_below(filesystem)
    with open_partition(DIRECTORY, read_only=True, filesystem=filesystem) as partition:
        assert values(partition) == ALL

    assert files_below(filesystem) == before


def test_corrupt_commit_journal_raises_and_nothing_is_written(filesystem):
    replace_file(filesystem, f"{JOURNAL}/{print_journal_name(1)}", bytes(500))
    before = files_below(filesystem)

    with pytest.raises(DamageError, match="journal"):
        open_partition(DIRECTORY, filesystem=filesystem)

    assert files_below(filesystem) == before


def put_catalog(root):
    catalog = Catalog(str(root / CATALOG_NAME))
    catalog.add_topic(CatalogTopic("orders", TOPIC_ID, 1, {}, TopicState.LIVE, FIRST_MS))
    catalog.close()


def test_commit_journal_is_replayed_when_there_is_a_catalog(tmp_path):
    left_behind(OsFilesystem(), root=str(tmp_path))
    put_catalog(tmp_path)
    directory = tmp_path / "topic=orders-part=0"
    (directory / "_delta_log" / f"{1:020d}.json").unlink()

    with open_partition(directory) as partition:
        assert values(partition) == ALL
        assert partition.append([b"fourth"]) == Committed(4, 3, 3)


def test_corrupt_commit_journal_does_not_leave_the_directory_locked(tmp_path):
    left_behind(OsFilesystem(), root=str(tmp_path))
    put_catalog(tmp_path)
    journal = tmp_path / "journal" / print_journal_name(1)
    content = journal.read_bytes()
    journal.write_bytes(bytes(len(content)))
    with pytest.raises(DamageError):
        open_partition(tmp_path / "topic=orders-part=0")
    journal.write_bytes(content)

    with open_partition(tmp_path / "topic=orders-part=0") as partition:
        assert values(partition) == ALL


def test_new_partition_can_be_created_while_a_commit_journal_exists(filesystem):
    with open_partition(f"{ROOT}/topic=mine-part=0", filesystem=filesystem) as partition:
        partition.append([b"mine"])
    with open_partition(DIRECTORY, filesystem=copy_of(filesystem)) as partition:
        assert values(partition) == ALL


def test_library_creates_no_commit_journal():
    filesystem = MemoryFilesystem()
    with open_partition(DIRECTORY, filesystem=filesystem) as partition:
        partition.append([b"first"])

    assert "journal" not in filesystem.list_names(ROOT)
