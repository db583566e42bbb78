"""A call with an invalid argument writes nothing and leaves the table usable."""

import pytest

from exactlog.log import (
    Committed,
    Compression,
    DeltaStore,
    InvalidArgumentError,
    NewRecord,
    compact_topics,
    new_records,
    open_partition,
)
from exactlog.storage.fs.filesystem import OsFilesystem

INVALID_CALLS = {
    "records None": lambda table: table.append(None),
    "records int": lambda table: table.append_transactional(3),
    "headers dict": lambda table: table.append([NewRecord(b"v", headers={"id": b"7"})]),
    "headers one pair": lambda table: table.append([NewRecord(b"v", headers=("id", "42"))]),
    "timestamp bool": lambda table: table.append([NewRecord(b"v", timestamp_ms=True)]),
    "compression str": lambda table: table.append([b"v"], compression="gzip"),
    "compression None": lambda table: table.append([b"v"], compression=None),
    "compression unknown": lambda table: table.append([b"v"], compression=7),
    "txn_id too long": lambda table: table.append([b"v"], txn_id="x" * 1_000),
    "batch too large": lambda table: table.append([bytes(2_000_000)]),
    "offset None": lambda table: table.delete_records_before(None),
    "from_offset None": lambda table: table.read(None),
    "isolation list": lambda table: table.read(isolation=[]),
    "transaction list": lambda table: DeltaStore(table).commit([b"v"]),
    "topics str": lambda table: compact_topics(table.directory, topics="orders"),
}


@pytest.fixture
def table(tmp_path):
    with open_partition(tmp_path / "topic=orders-part=0") as table:
        yield table


@pytest.mark.parametrize("call", INVALID_CALLS.values(), ids=INVALID_CALLS)
def test_invalid_argument_is_rejected_and_the_next_append_succeeds(table, call):
    with pytest.raises(InvalidArgumentError):
        call(table)

    assert table.append([b"a"]) == Committed(1, 0, 0)


def test_batch_too_large_to_decompress_is_rejected(table, monkeypatch):
    monkeypatch.setattr(new_records, "RECORDS_DECOMPRESSED_BYTES_MAX", 10_000)

    with pytest.raises(InvalidArgumentError, match="10000"):
        table.append([bytes(10_000)], compression=Compression.ZSTD)

    assert table.append([bytes(9_000)], compression=Compression.ZSTD) == Committed(1, 0, 0)


@pytest.mark.parametrize("path", [None, b"topic=a-part=0", "da\0ta/topic=a-part=0", "data/topic=..-part=0"])
def test_invalid_path_creates_nothing(path, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    with pytest.raises(InvalidArgumentError):
        open_partition(path)

    assert list(tmp_path.iterdir()) == []


def test_name_that_differs_only_in_case_is_rejected_on_a_case_insensitive_file_system(table, tmp_path, monkeypatch):
    exists, list_names = OsFilesystem.exists, OsFilesystem.list_names
    monkeypatch.setattr(OsFilesystem, "exists", lambda self, path: exists(self, path.replace("=Orders", "=orders")))
    monkeypatch.setattr(
        OsFilesystem, "list_names", lambda self, path: list_names(self, path.replace("=Orders", "=orders"))
    )

    with pytest.raises(InvalidArgumentError, match="topic=Orders-part=0"):
        open_partition(tmp_path / "topic=Orders-part=0")
