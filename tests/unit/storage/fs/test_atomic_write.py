"""A small file becomes visible whole or not at all, whichever step fails."""

import errno

import pytest

from exactlog.storage.fs.atomic_write import SyncFailedError, publish_new, remove_tree, replace
from exactlog.storage.fs.filesystem import MemoryFilesystem
from tests.support.counting_filesystem import CountingFilesystem

SYNCS = {"sync", "sync_directory"}


@pytest.fixture
def filesystem():
    filesystem = CountingFilesystem(MemoryFilesystem())
    filesystem.make_directories("/d")
    filesystem.clear()
    return filesystem


def fail_at(filesystem, step):
    """Make the operation with index `step` fail. Return a list that receives the failed operation."""
    failed = []
    steps = iter(range(1_000))

    def before(operation):
        if next(steps) == step:
            failed.append(operation)
            raise OSError(errno.EIO, "Input/output error")

    filesystem.before = before
    return failed


def steps_of(write):
    filesystem = CountingFilesystem(MemoryFilesystem())
    filesystem.make_directories("/d")
    filesystem.clear()
    write(filesystem, "/d", "a.json", b"new", durable=True)
    return len(filesystem.operations)


def test_publish_syncs_the_file_before_linking_and_the_directory_after(filesystem):
    publish_new(filesystem, "/d", "a.json", b"new", durable=True)

    assert filesystem.names() == ["create", "write_at", "sync", "link", "remove", "sync_directory"]
    assert filesystem.read_file("/d/a.json") == b"new"


def test_replace_syncs_the_file_before_renaming(filesystem):
    replace(filesystem, "/d", "a.json", b"old", durable=True)
    filesystem.clear()
    replace(filesystem, "/d", "a.json", b"new", durable=True)

    assert filesystem.names() == ["create", "write_at", "sync", "rename", "sync_directory"]
    assert filesystem.list_names("/d") == ["a.json"]
    assert filesystem.read_file("/d/a.json") == b"new"


@pytest.mark.parametrize("write", [publish_new, replace])
def test_non_durable_write_is_not_synced(filesystem, write):
    write(filesystem, "/d", "a.json", b"new", durable=False)

    assert not SYNCS.intersection(filesystem.names())
    assert filesystem.read_file("/d/a.json") == b"new"


def test_publish_does_not_overwrite_an_existing_name(filesystem):
    publish_new(filesystem, "/d", "a.json", b"theirs", durable=True)

    with pytest.raises(FileExistsError):
        publish_new(filesystem, "/d", "a.json", b"ours", durable=True)
    assert filesystem.read_file("/d/a.json") == b"theirs"
    assert filesystem.list_names("/d") == ["a.json"]


@pytest.mark.parametrize("write", [publish_new, replace])
def test_leftover_temporary_file_is_fully_overwritten(filesystem, write):
    filesystem.open("/d/.a.json.tmp", create=True).write_at((b"a longer leftover",), 0)
    write(filesystem, "/d", "a.json", b"new", durable=True)

    assert filesystem.read_file("/d/a.json") == b"new"


@pytest.mark.parametrize(
    ("write", "step"), [(write, step) for write in (publish_new, replace) for step in range(steps_of(write))]
)
def test_failure_at_any_step_leaves_the_whole_file_or_none(filesystem, write, step):
    failed = fail_at(filesystem, step)

    with pytest.raises(OSError, match="Input/output error") as caught:
        write(filesystem, "/d", "a.json", b"new", durable=True)
    filesystem.before = lambda operation: None

    (operation,) = failed
    names = filesystem.list_names("/d")
    is_final = operation.name in {*SYNCS, "remove"}
    assert isinstance(caught.value, SyncFailedError) == is_final
    if "a.json" in names:
        assert filesystem.read_file("/d/a.json") == b"new"
        assert is_final, "a failed write publishes no file"
    if not is_final:
        assert names == [], "a failed write leaves no file"


def test_remove_tree_removes_everything_below_a_directory(filesystem):
    filesystem.make_directories("/d/x/y/z")
    for path in ("/d/x/a", "/d/x/y/b", "/d/x/y/z/c"):
        filesystem.open(path, create=True)
    filesystem.open("/d/stays", create=True)

    remove_tree(filesystem, "/d/x")

    assert filesystem.list_names("/d") == ["stays"]
