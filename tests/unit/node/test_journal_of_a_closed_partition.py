"""The commit journal keeps the records of an unopenable or stopped partition, and drops those of the others."""

import pytest

from exactlog.core.deltalog.commit_journal_format import decode_file_header, parse_journal_name
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.testing import Broker
from tests.support.external_writer import put_version_in_place
from tests.support.journal_rounds import find_rounds
from tests.support.raw_client import RawClient, batch_of, offsets_and_values
from tests.support.waiting import wait_until
from tests.support.watching import wait_published

pytestmark = pytest.mark.both_engines

CONFIG = {"commit.engine": "journal", "connections.max.idle.ms": 2**31 - 1, "retention.ms": -1}
CLOSED = "topic=closed-part=0"


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path, config=CONFIG) as running:
        yield running


def journal_of(broker):
    """Return the names of the commit journal files, and the partitions that they have records for."""
    directory = broker.data_dir / "journal"
    names = sorted(path.name for path in directory.iterdir())
    partitions = set()
    for name in names:
        try:
            content = (directory / name).read_bytes()
            rounds = list(find_rounds(content, decode_file_header(content, number=parse_journal_name(name))))
        except FileNotFoundError, DecodeError:  # the file was just deleted, or is being created
            return journal_of(broker)
        for found in rounds:
            partitions |= {partition.directory for partition in found.round.partitions}
    return names, partitions


def wait_for_the_rest_to_go(broker):
    def has_gone():
        broker.clock.advance_ms(500)
        names, partitions = journal_of(broker)
        return len(names) == 1 and partitions == {CLOSED}

    wait_until(has_gone)


def closed_topic(broker):
    """Create two topics and restart the broker. One topic has a corrupt version and records without a version.

    Return both topics and a function that repairs the corrupt version.
    """
    with RawClient(broker.port) as client:
        closed, other = client.create_topic("closed"), client.create_topic("other")
        client.produce(closed, batch_of(b"a"))
        wait_published(broker)
    commit = broker.data_dir / CLOSED / "_delta_log" / f"{0:020d}.json"
    broker.stop()
    document = commit.read_bytes()
    broker.start()
    with RawClient(broker.port) as client:
        client.produce(closed, batch_of(b"b"))
        client.produce(other, batch_of(b"b"))
    broker.kill()
    commit.write_bytes(b"{")
    broker.start()
    return closed, other, lambda: commit.write_bytes(document)


def test_commit_journal_keeps_only_the_records_of_an_unopenable_partition(broker):
    closed, other, repair = closed_topic(broker)
    with RawClient(broker.port) as client:
        assert client.produce(closed, batch_of(b"c")).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        wait_for_the_rest_to_go(broker)
        for number in range(3):
            assert client.produce(other, batch_of(b"%d" % number)).error_code == 0
            wait_published(broker)
            wait_for_the_rest_to_go(broker)
    broker.stop()
    assert journal_of(broker)[1] == {CLOSED}
    repair()
    broker.start()

    with RawClient(broker.port) as client:
        assert offsets_and_values(client.fetch(closed, 0).records) == [(0, b"a"), (1, b"b")]
        assert client.produce(closed, batch_of(b"c")).base_offset == 2
        found = [value for _, value in offsets_and_values(client.fetch(other, 0).records)]
    assert found == [b"b", b"0", b"1", b"2"]
    broker.stop()
    assert journal_of(broker) == ([], set())


def test_commit_journal_keeps_only_the_records_of_a_stopped_partition(broker, tmp_path):
    with RawClient(broker.port) as client:
        topic, other = client.create_topic("closed"), client.create_topic("other")
        client.produce(topic, batch_of(b"a"))
        wait_published(broker)
        put_version_in_place(OsFilesystem(), str(tmp_path / CLOSED), b"b", txn_id="somebody-else:7")
        client.produce(topic, batch_of(b"c"))
        wait_published(broker)
        assert client.produce(topic, batch_of(b"d")).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        for _ in range(3):
            client.produce(other, batch_of(b"x"))
            wait_published(broker)
            wait_for_the_rest_to_go(broker)
