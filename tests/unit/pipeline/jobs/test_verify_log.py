"""Verifying a data directory while a callback verifies its partitions."""

import pytest

from exactlog.core.model.ids import TopicPartition
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.verify.data_directory import verify_data_directory, verify_partitions
from tests.support.generated_logs import write_log

PLACES = tuple(TopicPartition("orders", number) for number in range(3))
FILES = OsFilesystem()


@pytest.fixture
def directory(tmp_path):
    write_log(tmp_path / "data", seed=3, places=PLACES, removes=False)
    (log, *_) = sorted((tmp_path / "data" / "topic=orders-part=1").glob("*.log"))
    content = bytearray(log.read_bytes())
    content[100] ^= 1
    log.write_bytes(content)
    return str(tmp_path / "data")


def test_delegated_verification_gives_the_same_report(directory):
    asked = []

    def verify_tables(names):
        asked.append(list(names))
        return {name: table for name in names for table in verify_partitions(FILES, directory, [name])}

    report = verify_data_directory(FILES, directory, verify_tables=verify_tables)

    assert asked == [[f"topic=orders-part={number}" for number in range(3)]]
    assert report == verify_data_directory(FILES, directory)
    assert report.damage > 0


def test_unverified_partitions_are_omitted(directory):
    def verify_tables(names):
        return dict(zip(names[:2], verify_partitions(FILES, directory, names[:2]), strict=True))

    report = verify_data_directory(FILES, directory, verify_tables=verify_tables)

    assert report.tables == verify_data_directory(FILES, directory).tables[:2]
