"""The fixtures and helpers of the tests of archives."""

import json

import pytest
from confluent_kafka import Producer

from exactlog.backup import archive_table, uploader
from exactlog.backup.directory_store import DirectoryStore
from exactlog.cli.main import main
from exactlog.pipeline import read_arrow
from exactlog.testing import Broker

PART_1 = "archive-parts/000001"


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def archive(broker, tmp_path, capsys):
    """Archive up to a position, and return the new start offsets or the error's code."""

    def run(to, name="first", *flags, topic="usage"):
        url = name if "://" in name else tmp_path / name
        code = command(run.broker, "topic", "trim", topic, "--to", to, "--archive", url, "--yes", "--json", *flags)
        printed = capsys.readouterr()
        run.messages = printed.err
        if code:
            return json.loads(printed.err.splitlines()[-1])["error"]["code"]
        return [row["log_start_offset"] for row in json.loads(printed.out)]

    run.broker = broker
    return run


@pytest.fixture
def small_objects(monkeypatch):
    monkeypatch.setattr(archive_table, "EXTENT_BYTES_MAX", 200)
    monkeypatch.setattr(archive_table, "_SEGMENT_BYTES", 500)
    monkeypatch.setattr(archive_table, "_INDEX_INTERVAL_BYTES", 100)
    monkeypatch.setattr(uploader, "LARGE_EXTENT_BYTES", 200)


def command(broker, *words):
    return main([*map(str, words), "-b", broker.bootstrap_servers])


def numbers(start, stop):
    return [b"%d" % number for number in range(start, stop)]


def fill(broker, values, *, per_batch=4, **settings):
    """Write values whose timestamps are their numbers, in seconds after one day."""
    producer = Producer({**broker.client_config(), "linger.ms": 1000, **settings})
    for count, value in enumerate(values, start=1):
        producer.produce("usage", value, key=value, headers={"n": value}, timestamp=(86_400 + int(value)) * 1000)
        if count % per_batch == 0:
            assert producer.flush(60) == 0
    assert producer.flush(60) == 0


def rows(**log):
    return read_arrow(**log).read_all().to_pylist()


def values(path, **options):
    return [row["value"] for row in rows(path=path, **options)]


def live(broker, topic="usage"):
    return [row["value"] for row in rows(bootstrap=broker.bootstrap_servers, topics=[topic], archives=False)]


def history(broker, topic="usage", **options):
    options = {"archives": True, **options}
    return [row["value"] for row in rows(bootstrap=broker.bootstrap_servers, topics=[topic], **options)]


def at(number):
    """Return the timestamp that `fill` gives a value."""
    return (86_400 + number) * 1000


def begin_archive(archive, monkeypatch, *arguments):
    """Leave a whole archive whose trim has not happened."""
    create = DirectoryStore.create

    def create_and_fail(store, name, content):
        create(store, name, content)
        if "/cuts/" in name:
            raise OSError("the process ends here")

    with monkeypatch.context() as patched:
        patched.setattr(DirectoryStore, "create", create_and_fail)
        assert isinstance(archive(*arguments), str)
