"""An address is a local path or an S3 prefix, and no other address becomes a local folder."""

import pickle
from pathlib import Path

import pytest

from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.locations import S3Settings, StorageError, parse_location, s3_settings


@pytest.mark.parametrize("text", ["/a b/c", "/a b/c/", "file:/a b/c", "file:///a%20b/c", "FILE://localhost/a b/c"])
def test_location_of_a_path_or_file_url_is_local(text):
    location = parse_location(text)

    assert (location.is_local, location.url) == (True, "/a b/c")


def test_location_of_a_relative_path_is_absolute():
    assert parse_location("lake/12:30").path == str(Path.cwd() / "lake/12:30")


@pytest.mark.parametrize("text", ["s3://lake/a/b", "s3a://lake/a/b/", "S3://lake/a/b"])
def test_location_in_a_bucket_has_one_spelling(text):
    location = parse_location(text)

    assert (location.is_local, location.path, location.child("c").url) == (False, "lake/a/b", "s3://lake/a/b/c")
    assert pickle.loads(pickle.dumps(location)) == location


@pytest.mark.parametrize(
    "address",
    ["", "dbfs:/x", "hdfs:/x", "hdfs://host/x", "gs://b/x", "file://x/y", "s3://", "s3://b1//x", Path("s3://lake/x")],
)
def test_location_that_is_unsupported_or_malformed_is_rejected(address):
    with pytest.raises(InvalidOptionError):
        parse_location(address)


def test_s3_settings_come_from_the_variables_and_hide_the_keys():
    keys = {"AWS_ACCESS_KEY_ID": "user", "AWS_SECRET_ACCESS_KEY": "hidden"}

    settings = s3_settings(keys | {"AWS_ENDPOINT_URL": "http://127.0.0.1:9/", "AWS_DEFAULT_REGION": "eu-west-1"})

    assert settings == S3Settings("http://127.0.0.1:9", "eu-west-1", "user", "hidden")
    assert "hidden" not in repr(settings)
    for wrong in ({"AWS_ACCESS_KEY_ID": "user"}, keys | {"AWS_ENDPOINT_URL": "127.0.0.1:9"}):
        with pytest.raises(InvalidOptionError):
            s3_settings(wrong)


def test_missing_file_differs_from_an_unreadable_one(tmp_path):
    root = parse_location(tmp_path)

    assert (root.child("none").read(), root.child("none").list_files()) == (None, [])
    with pytest.raises(StorageError, match=tmp_path.name):
        root.read()
