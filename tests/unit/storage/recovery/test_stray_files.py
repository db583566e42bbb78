"""Removal of the files that a crash leaves in a partition's directory."""

import pytest

from exactlog.storage.fs.filesystem import MemoryFilesystem, OsFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.recovery.stray_files import remove_stray_files, remove_temporary
from exactlog.storage.segments.segment import SegmentFiles

DIRECTORY = "/orders"
TABLE = [f"{4:020d}.log", f"{8:020d}.g2.log"]
END = 10


def left_of(*names, filesystem=None, directory=DIRECTORY):
    """Run the cleanup on the table's files and these names. Return the names left, and the reported segments."""
    filesystem = filesystem or MemoryFilesystem()
    filesystem.make_directories(directory)
    for name in (*TABLE, *names):
        filesystem.open(f"{directory}/{name}", create=True)
    files = SegmentFiles(filesystem, OpenFiles(filesystem, files_max=10))
    removed = remove_stray_files(files, directory, segments=TABLE, end_offset=END)
    return sorted(set(filesystem.list_names(directory)) - set(TABLE)), removed


@pytest.mark.parametrize("name", [".x", f".{0:020d}.log.tmp", f".{11:020d}.json.tmp"])
def test_temporary_files_are_removed(name):
    assert left_of(name) == ([], [])


@pytest.mark.parametrize("kind", ["log", "index", "timeindex", "txnindex"])
@pytest.mark.parametrize("base", [f"{END:020d}", f"{END + 7:020d}", f"{END:020d}.g1"])
def test_segments_past_the_end_are_removed(base, kind):
    assert left_of(f"{base}.{kind}") == ([], [])


def test_segments_of_an_unpublished_compaction_are_removed():
    assert left_of(f"{4:020d}.g1.log", f"{8:020d}.g3.log", f"{8:020d}.g3.index") == ([], [])


def test_segments_of_the_table_are_kept():
    indexes = [f"{4:020d}.index", f"{4:020d}.timeindex", f"{4:020d}.txnindex", f"{8:020d}.g2.index"]

    assert left_of(*indexes) == (sorted(indexes), [])


def test_removed_segments_keep_their_indexes_and_are_reported_in_order():
    removed = [f"{number:020d}.{kind}" for number in (0, 2) for kind in ("index", "log")]
    other_generations = [f"{2:020d}.g1.log", f"{8:020d}.log", f"{8:020d}.g1.timeindex", f"{8:020d}.g1.log"]

    left, named = left_of(*reversed(removed), *other_generations)

    assert left == sorted(removed + other_generations)
    assert named == sorted(name for name in left if name.endswith(".log"))


@pytest.mark.parametrize("kind", ["index", "timeindex", "txnindex"])
@pytest.mark.parametrize("base", [f"{0:020d}", f"{2:020d}.g1", f"{4:020d}.g1", f"{8:020d}"])
def test_index_without_a_segment_is_removed(base, kind):
    """A power cut can come between the deletions of a segment's files."""
    assert left_of(f"{base}.{kind}") == ([], [])


@pytest.mark.parametrize(
    "name", ["notes.txt", "12.log", f"{12:020d}.log.bak", f"{12:020d}.g0.log", f"{12:020d}.snapshot"]
)
def test_unknown_files_are_kept(name):
    assert left_of(name) == ([name], [])


def test_directory_with_a_temporary_name_is_kept(tmp_path, caplog):
    """A network file system shows its snapshots as a directory whose name starts with a dot."""
    (tmp_path / ".snapshot").mkdir()

    assert left_of(filesystem=OsFilesystem(), directory=str(tmp_path)) == ([".snapshot"], [])
    assert ".snapshot" in caplog.text


def test_removing_a_missing_temporary_file_raises(tmp_path):
    with pytest.raises(FileNotFoundError):
        remove_temporary(OsFilesystem(), str(tmp_path / ".gone"))
