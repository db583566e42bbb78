"""An overlay keeps changes in memory and leaves the underlying file system unchanged."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.storage.fs.atomic_write import publish_new, replace
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.fs.overlay_filesystem import OverlayFilesystem
from tests.support.file_trees import files_below

NAMES = ("a", "b", "c")

names = st.sampled_from(NAMES)
operations = st.lists(
    st.one_of(
        st.tuples(st.just("write"), names, st.binary(max_size=6), st.integers(0, 12)),
        st.tuples(st.just("truncate"), names, st.integers(0, 12)),
        st.tuples(st.just("create"), names),
        st.tuples(st.just("remove"), names),
        st.tuples(st.just("rename"), names, names),
        st.tuples(st.just("link"), names, names),
    ),
    max_size=12,
)
contents = st.dictionaries(names, st.binary(max_size=12))


def below_of(content):
    filesystem = MemoryFilesystem()
    filesystem.make_directories("/data/sub")
    for name, each in content.items():
        filesystem.open(f"/data/{name}", create=True).write_at((each,), 0)
    return filesystem


def carry_out(filesystem, operation, name, *arguments):
    """Apply the operation, and return None or the type of its error."""
    path = f"/data/{name}"
    try:
        match operation, arguments:
            case "write", (content, position):
                filesystem.open(path).write_at((content[:2], content[2:]), position)
            case "truncate", (size,):
                filesystem.open(path).truncate(size)
            case "create", ():
                filesystem.open(path, create=True, exclusive=True)
            case "remove", ():
                filesystem.remove(path)
            case "rename", (other,):
                filesystem.rename(path, f"/data/{other}")
            case "link", (other,):
                filesystem.link(path, f"/data/{other}")
    except OSError as error:
        return type(error)
    return None


@given(contents, operations)
def test_overlay_matches_a_file_system_with_the_same_changes(content, todo):
    below, expected = below_of(content), below_of(content)
    overlay = OverlayFilesystem(below)

    for operation in todo:
        assert carry_out(overlay, *operation) == carry_out(expected, *operation)

    assert files_below(overlay) == files_below(expected)
    assert sorted(overlay.list_names("/data")) == sorted(expected.list_names("/data"))
    for name in NAMES:
        path = f"/data/{name}"
        assert overlay.exists(path) == expected.exists(path)
        if expected.exists(path):
            assert overlay.file_size(path) == expected.file_size(path)
            for position in range(14):
                found = overlay.open(path, read_only=True).read_at(3, position)
                assert found == expected.open(path).read_at(3, position)
    assert files_below(below) == {f"/data/{name}": each for name, each in content.items()}


@given(contents, operations)
def test_paths_not_reported_as_changed_are_unchanged(content, todo):
    below = below_of(content)
    overlay = OverlayFilesystem(below)
    for operation in todo:
        carry_out(overlay, *operation)

    before, after = files_below(below), files_below(overlay)
    changed = overlay.changed_paths()
    assert {path for path, each in after.items() if before.get(path) != each} <= set(changed)
    assert set(changed) <= set(after)


def test_writing_identical_bytes_is_not_a_change():
    overlay = OverlayFilesystem(below_of({"a": b"content"}))

    overlay.open("/data/a").write_at((b"ten",), 3)
    overlay.open("/data/a").truncate(7)

    assert overlay.changed_paths() == []


def test_commit_files_can_be_published_in_the_overlay():
    below = below_of({"b": b"torn"})
    overlay = OverlayFilesystem(below)

    publish_new(overlay, "/data", "a", b"new", durable=True)
    replace(overlay, "/data", "b", b"whole", durable=True)

    assert overlay.changed_paths() == ["/data/a", "/data/b"]
    assert sorted(overlay.list_names("/data")) == ["a", "b", "sub"]
    assert (overlay.read_file("/data/a"), overlay.read_file("/data/b")) == (b"new", b"whole")
    assert files_below(below) == {"/data/b": b"torn"}
    with pytest.raises(FileExistsError):
        publish_new(overlay, "/data", "a", b"other", durable=True)


def test_overlay_cannot_create_or_remove_directories():
    overlay = OverlayFilesystem(below_of({}))

    with pytest.raises(FileNotFoundError):
        overlay.open("/data/missing/a", create=True)
    overlay.make_directories("/data/sub")
    with pytest.raises(OSError, match="Read-only"):
        overlay.make_directories("/data/other")
    with pytest.raises(OSError, match="Read-only"):
        overlay.remove_directory("/data/sub")


def test_syncs_succeed_on_the_overlay():
    overlay = OverlayFilesystem(below_of({"a": b""}))
    file = overlay.open("/data/a")
    file.write_at((b"x",), 0)

    file.sync()
    file.sync_data()
    overlay.sync_directory("/data")
    overlay.open_tree("/data").sync_all()
