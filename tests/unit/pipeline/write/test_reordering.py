"""A writer restores the order of its packed rows, with bounded memory."""

import random
import tracemalloc
from types import SimpleNamespace

import pyarrow as pa
import pytest
from pyspark import TaskContext

from exactlog.pipeline.locations import StorageError
from exactlog.pipeline.write import routing
from exactlog.pipeline.write.computations import Stamps
from exactlog.pipeline.write.reordering import HELD_BYTES_MAX, in_order
from exactlog.pipeline.write.write_options import WriteOptions

MIB = 2**20
COUNT = 2 * HELD_BYTES_MAX // MIB


def piece_at(position):
    return b"%8d" % position * (MIB // 8)


def shuffled_pieces():
    return ((position, piece_at(position)) for position in random.Random(0).sample(range(COUNT), COUNT))


@pytest.mark.own_process
def test_pieces_beyond_the_memory_limit_return_in_order_and_leave_no_file(tmp_path, monkeypatch):
    monkeypatch.setenv("SPARK_LOCAL_DIRS", f"{tmp_path / 'missing'},{tmp_path}")
    tracemalloc.start()
    try:
        matches = [piece == piece_at(position) for position, piece in enumerate(in_order(shuffled_pieces()))]
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert matches == [True] * COUNT
    assert peak_bytes < 1.5 * HELD_BYTES_MAX
    assert not list(tmp_path.iterdir())


def test_unusable_local_directory_is_named_and_matters_only_beyond_the_limit(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    monkeypatch.setenv("SPARK_LOCAL_DIRS", str(tmp_path / "file"))

    assert list(in_order([(2, b"b"), (1, b"a")])) == [b"a", b"b"]
    with pytest.raises(StorageError, match=str(tmp_path)) as caught:
        next(in_order(shuffled_pieces()))
    assert "spark.local.dir" in caught.value.hint


def test_each_key_keeps_its_order_if_the_shuffle_reverses_the_packed_rows(monkeypatch):
    monkeypatch.setattr(TaskContext, "get", lambda: SimpleNamespace(partitionId=lambda: 0))
    rows = pa.table({"key": [str(n % 7) for n in range(3000)], "value": [f"{n:1000}" for n in range(3000)]})
    route = routing.Routing(WriteOptions(bootstrap="", topic="t"), {"t": 5}, tasks_max=3, order_by=())
    sent = pa.Table.from_batches(route._stamped(rows.to_batches(100)))
    numbered = sent.append_column(routing._POSITION, pa.array(range(len(sent))))

    pieces = list(routing.records_of(numbered[::-1].to_batches(2), Stamps()))

    assert max(piece.nbytes for piece in pieces) <= routing.PACKED_BYTES_MAX
    assert pa.Table.from_batches(pieces).select(["key", "value"]).sort_by("key") == rows.sort_by("key")
