"""Verification of the catalog and the top level of a data directory."""

import sqlite3
from uuid import UUID

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import TopicPartition
from exactlog.storage.catalog.catalog import Catalog, CatalogTopic, TopicState
from exactlog.storage.deltalog.table_reader import find_tables
from exactlog.storage.fs.directory_lock import MEMBER_FILE
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.verify.data_directory import decode_catalog, verify_data_directory
from exactlog.testing import FailingFilesystem
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.partitions import FIRST_MS, ROOT, TOPIC_ID, DataDirectory, batch_of, replace_file

OTHER_ID = UUID("9b2f6c1e-6a3f-4f0e-9f57-3c1d2e4a5b61")
ORDERS = [f"{ROOT}/topic=orders-part={index}" for index in range(2)]


def catalog_of(folder, *topics):
    """Return the bytes of a catalog with these topics."""
    path = folder / "made.db"
    catalog = Catalog(str(path))
    for topic in topics:
        catalog.add_topic(topic)
    catalog.close()
    content = path.read_bytes()
    path.unlink()
    return content


def topic_of(name="orders", topic_id=TOPIC_ID, partitions=2, state=TopicState.LIVE):
    return CatalogTopic(name, topic_id, partitions, {"retention.ms": "1"}, state, FIRST_MS)


@pytest.fixture
def files(tmp_path):
    """A data directory with two partitions of one topic."""
    with DataDirectory() as disk:
        for index in range(2):
            partition = disk.make(TopicPartition("orders", index))
            disk.commit(partition, batch_of(b"a"))
        replace_file(disk.filesystem, f"{ROOT}/catalog.db", catalog_of(tmp_path, topic_of()))
        replace_file(disk.filesystem, f"{ROOT}/lock", b"{}\n")
        return disk.filesystem


def found(filesystem):
    """Return the kind and file of each finding outside the partitions."""
    return [(str(finding.kind), finding.file) for finding in verify_data_directory(filesystem, ROOT).findings]


def put_catalog(filesystem, folder, *topics):
    replace_file(filesystem, f"{ROOT}/catalog.db", catalog_of(folder, *topics))


def test_healthy_data_directory_has_a_report_per_partition(files):
    report = verify_data_directory(files, ROOT)

    assert [(table.topic, table.partition, table.end_offset) for table in report.tables] == [
        ("orders", 0, 1),
        ("orders", 1, 1),
    ]
    assert (report.findings, report.damage, report.harmless, report.notes) == ((), 0, 0, 0)


def test_partition_findings_count_in_the_totals(files):
    files.remove(f"{ORDERS[0]}/{0:020d}.log")
    replace_file(files, f"{ORDERS[1]}/_delta_log/{1:020d}.checkpoint.json", b"")
    replace_file(files, f"{ROOT}/notes.txt", b"")

    report = verify_data_directory(files, ROOT)

    assert (report.damage, report.harmless, report.notes) == (2, 1, 1)


def test_missing_catalog_is_a_note(files):
    files.remove(f"{ROOT}/catalog.db")

    assert found(files) == [("catalog-missing", "catalog.db")]
    assert verify_data_directory(files, ROOT).damage == 0


def test_unreadable_catalog_is_damage(files):
    failing = FailingFilesystem(files)
    failing.fail("read_file", path_pattern="*catalog.db", times=None)

    assert found(failing) == [("file-unreadable", "catalog.db")]


@pytest.mark.parametrize("content", [b"", b"no database", b"SQLite format 3\0" + bytes(2000)])
def test_corrupt_catalog_is_damage(files, content):
    replace_file(files, f"{ROOT}/catalog.db", content)

    assert found(files) == [("catalog-damaged", "catalog.db")]


def test_truncated_catalog_is_damage(files):
    content = files.read_file(f"{ROOT}/catalog.db")
    replace_file(files, f"{ROOT}/catalog.db", content[: len(content) // 2])

    assert found(files) == [("catalog-damaged", "catalog.db")]


def test_catalog_transaction_in_progress_is_a_note(files):
    replace_file(files, f"{ROOT}/catalog.db-journal", b"journal")
    assert found(files) == [("catalog-unfinished", "catalog.db")]

    replace_file(files, f"{ROOT}/catalog.db", b"half")
    assert found(files) == [("catalog-unfinished", "catalog.db")]


def test_missing_partition_of_a_topic_is_damage(files, tmp_path):
    put_catalog(files, tmp_path, topic_of(partitions=3))

    assert found(files) == [("partition-missing", "topic=orders-part=2")]


def test_topic_deleted_during_verification_is_not_reported(files, tmp_path):
    put_catalog(files, tmp_path, topic_of(partitions=3))
    counting = CountingFilesystem(files)
    seen = []

    def delete_at_the_end(operation):
        seen.append(operation.name)
        if operation.name == "list_names" and operation.path == ROOT and seen.count("list_names") > 1:
            counting.before = lambda operation: None
            put_catalog(files, tmp_path)

    counting.before = delete_at_the_end

    assert found(counting) == []


@pytest.mark.parametrize("state", [TopicState.CREATING, TopicState.DELETING])
def test_partitions_of_an_unfinished_topic_may_be_missing(files, tmp_path, state):
    put_catalog(files, tmp_path, topic_of(partitions=3, state=state))

    assert found(files) == [("partition-unfinished", "catalog.db")]


@pytest.mark.parametrize(("state", "is_damage"), [(TopicState.CREATING, False), (TopicState.LIVE, True)])
def test_empty_partition_of_a_member_is_skipped_only_while_it_is_being_created(tmp_path, state, is_damage):
    (tmp_path / "catalog.db").write_bytes(catalog_of(tmp_path, topic_of(partitions=1, state=state)))
    (tmp_path / MEMBER_FILE).parent.mkdir()
    (tmp_path / MEMBER_FILE).touch()
    (tmp_path / "topic=orders-part=0").mkdir()

    report = verify_data_directory(OsFilesystem(), str(tmp_path))

    findings = [*report.findings, *(finding for table in report.tables for finding in table.findings)]
    assert any(finding.is_damage for finding in findings) is is_damage
    assert bool(find_tables(tmp_path)) is is_damage


def test_partition_with_another_topic_id_is_damage(files, tmp_path):
    put_catalog(files, tmp_path, topic_of(topic_id=OTHER_ID))

    assert found(files) == [
        ("partition-foreign", "topic=orders-part=0"),
        ("partition-foreign", "topic=orders-part=1"),
    ]


def test_partition_outside_the_catalog_is_a_note(files, tmp_path):
    put_catalog(files, tmp_path, topic_of(partitions=1))

    assert found(files) == [("partition-unnamed", "topic=orders-part=1")]


def test_leftovers_and_foreign_names_are_notes(files):
    files.make_directories(f"{ROOT}/.creating/topic=a-part=0")
    files.make_directories(f"{ROOT}/.deleted/x-0")
    replace_file(files, f"{ROOT}/notes.txt", b"")

    assert found(files) == [
        ("foreign-file", "notes.txt"),
        ("partition-unfinished", ".creating/topic=a-part=0"),
        ("partition-unfinished", ".deleted/x-0"),
    ]


def test_catalog_is_decoded_from_bytes(tmp_path):
    topics = decode_catalog(catalog_of(tmp_path, topic_of(), topic_of("other", OTHER_ID, 5)))

    assert [(topic.name, topic.topic_id, topic.partition_count) for topic in topics] == [
        ("orders", TOPIC_ID, 2),
        ("other", OTHER_ID, 5),
    ]


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE topics SET name = '../etc'",
        "UPDATE topics SET id = 'x'",
        "UPDATE topics SET partitions = 1000000",
        "UPDATE topics SET config = '{'",
        "DROP TABLE topics",
    ],
)
def test_catalog_with_invalid_rows_is_damage(tmp_path, change):
    path = tmp_path / "catalog.db"
    path.write_bytes(catalog_of(tmp_path, topic_of()))
    connection = sqlite3.connect(path)
    connection.execute(change)
    connection.commit()
    connection.close()

    with pytest.raises(DamageError):
        decode_catalog(path.read_bytes())


def test_data_directory_without_topics_passes(tmp_path):
    with DataDirectory(config=TopicConfig()) as disk:
        put_catalog(disk.filesystem, tmp_path)

        assert verify_data_directory(disk.filesystem, ROOT).damage == 0
