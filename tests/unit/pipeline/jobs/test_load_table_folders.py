"""A load takes no files of a table, and only the committed ones of a Spark stream."""

import json
import os
import shutil

import pytest

from exactlog.core.text.decoding import InputError
from exactlog.pipeline.load.sources import find_files
from tests.unit.pipeline.jobs.test_load import write_tree

TABLES = {
    "Delta": ("_delta_log/0.json", "day=1/a.parquet"),
    "delta": ("_delta_log/0.json", "Xy/a.parquet"),  # With column mapping, the directories have random names.
    "Iceberg": ("metadata/00001-a.metadata.json", "data/0110/day=1/a.parquet"),
    "Hudi": (".hoodie/hoodie.properties", "2025/03/a.parquet"),
}


def names(*sources):
    return [file.location.name for file in find_files(list(map(str, sources)))]


@pytest.mark.parametrize("kind", TABLES)
def test_files_of_a_table_are_rejected_however_they_are_named(tmp_path, kind):
    write_tree(tmp_path / "table", dict.fromkeys(TABLES[kind], ""))
    file = tmp_path / "table" / TABLES[kind][1]
    (tmp_path / "latest").symlink_to(file.parent)

    for source in (tmp_path / "table", file.parent, file.with_name("*.parquet"), file, tmp_path / "latest"):
        with pytest.raises(InputError, match=kind.title()) as caught:
            names(source)
        assert "write_exactly_once" in caught.value.hint


def test_ordinary_files_near_a_table_are_found(tmp_path):
    others = ("table/_delta_log/0.json", "table/notes/a.csv", "data/b.parquet", "metadata/about.json")
    write_tree(tmp_path, dict.fromkeys(others, ""))

    assert names(tmp_path / "table/notes", tmp_path / "data") == ["b.parquet", "a.csv"]


@pytest.mark.parametrize("kind", TABLES)
@pytest.mark.parametrize("pattern", ["**/*.csv", "*/*.csv"])
def test_pattern_that_matches_no_file_of_a_neighboring_table_is_accepted(tmp_path, kind, pattern):
    write_tree(tmp_path / "table", dict.fromkeys(TABLES[kind], ""))
    write_tree(tmp_path, {"incoming/a.csv": ""})

    assert names(tmp_path / pattern) == ["a.csv"]


@pytest.mark.parametrize(("kind", "pattern"), [("Delta", "**/*.parquet"), ("Iceberg", "**/*.json"), ("Hudi", "*")])
def test_pattern_that_matches_a_file_of_a_table_is_rejected(tmp_path, kind, pattern):
    write_tree(tmp_path / "table", dict.fromkeys(TABLES[kind], ""))

    with pytest.raises(InputError, match=kind):
        names(tmp_path / pattern)


def test_table_without_data_files_is_rejected(tmp_path):
    write_tree(tmp_path, {"_delta_log/0.json": ""})

    with pytest.raises(InputError, match="Delta"):
        names(tmp_path)


def write_at(path, text, *, time_s):
    write_tree(path.parent, {path.name: text})
    os.utime(path, (time_s, time_s))


def commit(root, batch, *files, time_s):
    """Write the files and the log entry of a batch."""
    for name in files:
        write_at(root / name, name, time_s=time_s)
    entries = ({"path": f"file:///old/{name}", "size": len(name), "modificationTime": time_s * 1000} for name in files)
    write_at(root / "_spark_metadata" / batch, "\n".join(["v1", *map(json.dumps, entries)]), time_s=time_s)


@pytest.fixture
def stream(tmp_path):
    commit(tmp_path, "0", "day=1/a.csv", time_s=10)
    write_at(tmp_path / "day=1/failed.csv", "x", time_s=20)
    commit(tmp_path, "1", "day=1/b.csv", time_s=30)
    return tmp_path


@pytest.mark.parametrize("sources", [[""], ["day=1"], ["*/*.csv"], ["day=1/a.csv", "day=1/b.csv", "day=1/failed.csv"]])
def test_only_the_committed_files_of_a_stream_are_found(stream, sources, caplog):
    assert names(*(stream / each for each in sources)) == ["a.csv", "b.csv"]
    assert "failed.csv" in caplog.text


CHECKPOINT = dict.fromkeys(("metadata", "offsets/0", "commits/0", "state/0/0/1.delta"), "")


@pytest.mark.parametrize("source", ["", "*", "**/*"])
def test_checkpoint_inside_a_streams_output_is_left_out(stream, source):
    write_tree(stream / "checkpoint", CHECKPOINT)

    assert names(stream / source) == ["a.csv", "b.csv"]


def test_directory_with_a_checkpoints_names_is_searched_outside_a_streams_output(tmp_path):
    write_tree(tmp_path / "survey", dict.fromkeys(("metadata/a.csv", "offsets/b.csv"), ""))

    assert names(tmp_path) == ["a.csv", "b.csv"]


def test_compacted_batch_stands_for_the_deleted_ones(stream):
    shutil.rmtree(stream / "_spark_metadata")
    commit(stream, "9.compact", "day=1/a.csv", time_s=10)
    commit(stream, "10", "day=1/b.csv", time_s=30)

    assert names(stream) == ["a.csv", "b.csv"]


def test_failed_first_batch_is_left_out_if_its_repeat_has_the_same_bytes(stream):
    write_at(stream / "day=1/first.csv", "day=1/a.csv", time_s=5)
    assert names(stream) == ["a.csv", "b.csv"]

    write_at(stream / "day=1/first.csv", "day=1/x.csv", time_s=5)
    with pytest.raises(InputError, match=r"first\.csv"):
        names(stream)


@pytest.mark.parametrize("next_batch", ["0", "2", None], ids=["new checkpoint", "old checkpoint", "no batch yet"])
def test_stream_whose_log_was_reset_is_rejected_with_a_way_to_load_it(stream, next_batch):
    shutil.rmtree(stream / "_spark_metadata")
    (stream / "_spark_metadata").mkdir()
    if next_batch is not None:
        commit(stream, next_batch, "day=1/c.csv", time_s=40)

    with pytest.raises(InputError, match="_spark_metadata") as caught:
        names(stream)

    assert "copy them" in caught.value.hint


def test_malformed_log_is_rejected(stream):
    (stream / "_spark_metadata/1").write_text('v1\n{"path"')

    with pytest.raises(InputError, match=r"batch 1 .*malformed"):
        names(stream)
