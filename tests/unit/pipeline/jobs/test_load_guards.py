"""A load writes no row twice, although another load, the file's writer or retention gets in between."""

import shutil
from functools import partial

import pytest

from exactlog.client import TopicPartition
from exactlog.client.ports import HIGH_WATERMARK
from exactlog.core.text.decoding import InputError
from exactlog.pipeline.load import loaded_files
from exactlog.pipeline.load.sources import open_local
from exactlog.pipeline.locations import parse_location
from tests.peers.s3_server import running_s3_server
from tests.support.interference import before_next_call
from tests.support.wrong_clock import with_client
from tests.unit.pipeline.jobs import test_nightly_load

landing = test_nightly_load.landing


def test_file_that_another_load_commits_just_before_the_fencing_is_skipped(landing):
    landing.put("a.jsonl", "1")

    with before_next_call(loaded_files, "begin", landing.load):
        assert landing.load() == 0

    assert landing.values() == [1]


def test_file_that_grows_during_its_load_commits_nothing_and_is_loaded_later(landing):
    landing.put("a.jsonl", "1\n")
    with before_next_call(loaded_files, "begin", partial(landing.put, "a.jsonl", "1\n2\n")):
        landing.load()
    assert "changed while" in landing.messages

    assert landing.load() == 2
    assert landing.values() == [1, 2]


def test_file_is_not_reloaded_while_one_partition_still_has_its_rows(landing):
    def trim_and_reload(partition):
        ends = {TopicPartition("t", partition): HIGH_WATERMARK}
        with_client(landing.broker, lambda client: client.delete_records(ends))
        return landing.load("--new", sources=["a.csv"])

    landing.broker.create_topic("t", 2)
    landing.put("a.csv", "\n".join(["id", *"abcdefgh"]))
    landing.load("--key-field", "id")

    assert [trim_and_reload(0), trim_and_reload(1)] == [0, 8]


def test_moved_file_is_recognized_after_a_later_file_of_the_same_name(landing):
    for day in "12":
        (landing.path / day).mkdir()
        landing.put(f"{day}/fees.jsonl", day)
        landing.load(sources=[day])
    (landing.path / "1").rename(landing.path / "archive")

    assert landing.load("--moved", sources=["archive"]) == 0


def test_equal_file_in_a_subdirectory_with_the_name_of_its_parent_is_loaded_by_path(landing):
    (landing.path / "sales/sales").mkdir(parents=True)
    landing.put("sales/fees.jsonl", "1")
    landing.put("sales/sales/fees.jsonl", "1")

    assert landing.load("--by-path", sources=["sales"]) == 2


@pytest.mark.slow
def test_object_that_is_replaced_during_its_download_is_rejected(monkeypatch):
    def upload(content):
        with location.filesystem().open_output_stream(location.path) as stream:
            stream.write(content)

    with running_s3_server() as server:
        server.export(monkeypatch)
        location = parse_location(f"s3://{server.create_bucket()}/a.jsonl")
        upload(b"1\n")

        with (
            before_next_call(shutil, "copyfileobj", partial(upload, b"234\n")),
            pytest.raises(InputError, match="replaced"),
            open_local(location),
        ):
            pass
