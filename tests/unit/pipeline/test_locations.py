"""An address is a local path or an S3 prefix, and no other address becomes a local folder."""

import pickle
from pathlib import Path

import pytest

from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.locations import StorageError, parse_location
from tests.peers.s3_server import S3Server


@pytest.mark.parametrize("text", ["/a b/c", "/a b/c/", "file:/a b/c", "file:///a%20b/c", "FILE://localhost/a b/c"])
def test_location_of_a_path_or_file_url_is_local(text):
    location = parse_location(text)

    assert (location.is_local, location.url) == (True, "/a b/c")


def test_location_of_a_relative_path_is_absolute():
    assert parse_location("lake/12:30").path == str(Path.cwd() / "lake/12:30")


@pytest.mark.parametrize("text", ["s3://lake/a/b", "s3a://lake/a/b/", "S3://lake/a/b"])
def test_location_in_a_bucket_has_one_spelling(text, monkeypatch):
    S3Server(9).export(monkeypatch)
    location = parse_location(text)

    assert (location.is_local, location.path, location.child("c").url) == (False, "lake/a/b", "s3://lake/a/b/c")
    assert pickle.loads(pickle.dumps(location)) == location


@pytest.mark.parametrize(
    "address",
    ["", "dbfs:/x", "hdfs:/x", "hdfs://host/x", "ftp://b/x", "file://x/y", "s3://", "s3://b1//x", Path("s3://lake/x")],
)
def test_location_that_is_unsupported_or_malformed_is_rejected(address):
    with pytest.raises(InvalidOptionError):
        parse_location(address)


def test_missing_file_differs_from_an_unreadable_one(tmp_path):
    root = parse_location(tmp_path)

    assert (root.child("none").read(), root.child("none").list_files()) == (None, [])
    with pytest.raises(StorageError, match=tmp_path.name):
        root.read()


def test_file_that_cannot_be_deleted_does_not_stop_later_batches(tmp_path):
    (tmp_path / "directory").mkdir()
    for name in ("second", "last"):
        (tmp_path / name).touch()

    with pytest.raises(StorageError, match="directory"):
        parse_location(tmp_path).delete_files(["directory", "second", *map(str, range(1000)), "last"])

    assert [path.name for path in tmp_path.iterdir()] == ["directory"]
