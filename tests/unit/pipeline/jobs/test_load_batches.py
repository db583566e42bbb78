"""A small file can hold large records, so the loader bounds its batches by bytes."""

from types import SimpleNamespace

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from exactlog.core.text.decoding import InputError
from exactlog.pipeline.connection import connection_to
from exactlog.pipeline.load import csv_columns
from exactlog.pipeline.load.file_reader import open_file
from exactlog.pipeline.load.parquet_batches import BATCH_BYTES
from exactlog.pipeline.load.plan import LoadOptions, plan_load

ROWS = 2_500
LONG = "x" * 20_000


def batch_sizes(path):
    """Return the rows and the bytes of each batch."""
    (load,) = plan_load([str(path)], LoadOptions(connection=connection_to("127.0.0.1:9092"), topic="t"))
    with open_file(load.source, load.reading, say=pytest.fail) as file:
        batches = file.rows(SimpleNamespace(update=lambda *_, **__: None))
        return zip(*((len(batch), batch.nbytes) for batch in batches), strict=True)


@pytest.mark.parametrize("name", ["long-name.csv", "repeated.parquet", "categorical.parquet"])
def test_batch_ends_near_the_byte_limit(tmp_path, name):
    path = tmp_path / name
    if path.suffix == ".csv":
        path.write_text(f"id,{LONG}\n" + "a,b\n" * ROWS)
    else:
        table = pa.table({"note": pa.DictionaryArray.from_arrays([0] * ROWS, [LONG])})
        pq.write_table(table, path, store_schema=path.stem == "categorical")

    rows, sizes = batch_sizes(path)

    assert sum(rows) == ROWS
    assert max(sizes) < 1.1 * BATCH_BYTES < sum(sizes)


def test_small_parquet_rows_share_a_batch_across_row_groups(tmp_path):
    pq.write_table(pa.table({"n": range(5_000)}), tmp_path / "a.parquet", row_group_size=1_000)

    rows, _ = batch_sizes(tmp_path / "a.parquet")

    assert rows == (4_096, 904)


@pytest.mark.parametrize("end", ["x,1\n,  \nOwn survey,\n", "x,1\nx,2\nSource: us,\n"])
def test_note_in_a_chunk_of_its_own_is_rejected(tmp_path, monkeypatch, end):
    (tmp_path / "a.csv").write_text("a,b\n" + end)
    monkeypatch.setattr(csv_columns, "CHUNK_BYTES", 12)

    with pytest.raises(InputError, match="line 4 looks like a note"):
        batch_sizes(tmp_path / "a.csv")


@pytest.mark.parametrize("chunk_bytes", [8, 16, 1_000])
@pytest.mark.parametrize(
    ("first", "total"), [("x", ",,3"), ("1", ",,3"), ("1", "Razem,,3"), ("x", "Summe,,3"), ("x", ",Total,3")]
)
def test_total_is_rejected_in_any_chunk(tmp_path, monkeypatch, first, total, chunk_bytes):
    (tmp_path / "a.csv").write_text("a,b,c\n" + f"{first},y,1\n" * 3 + f"{total}\n")
    monkeypatch.setattr(csv_columns, "CHUNK_BYTES", chunk_bytes)

    with pytest.raises(InputError, match="line 5 looks like a total"):
        batch_sizes(tmp_path / "a.csv")


@pytest.mark.parametrize("chunk_bytes", [8, 16, 1_000])
def test_last_row_without_a_first_cell_is_data_below_another_such_row(tmp_path, monkeypatch, chunk_bytes):
    (tmp_path / "a.csv").write_text("a,b,c\nx,y,1\nx,y,1\n,y,1\nx,y,1\nx,y,1\n,,3\n")
    monkeypatch.setattr(csv_columns, "CHUNK_BYTES", chunk_bytes)

    rows, _ = batch_sizes(tmp_path / "a.csv")

    assert sum(rows) == 6
