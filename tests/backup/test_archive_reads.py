"""`archives=` reads a topic's archives and the topic as one log, and no read omits archived records in silence."""

import json
import shutil
import uuid
from contextlib import closing, nullcontext

import pytest
from confluent_kafka.admin import AdminClient

from exactlog.backup import create_backup, cut_filesystem
from exactlog.backup.directory_store import DirectoryStore
from exactlog.core.group.limits import ARCHIVE_PREFIX
from exactlog.errors import (
    BackupUnavailableError,
    DamageError,
    DataLossError,
    InvalidOptionError,
    LogChangedError,
    NotFoundError,
    OffsetOutOfRangeError,
)
from exactlog.pipeline import Connection, read_arrow
from exactlog.pipeline.read import broker_source
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.read.source_factory import open_source
from exactlog.testing import Broker, Security
from tests.backup.archiving import (
    PART_1,
    archive,
    at,
    broker,
    command,
    fill,
    history,
    numbers,
    rows,
    small_objects,
    values,
)
from tests.backup.support import producer_of
from tests.conformance.eos.client_adapters import Judge
from tests.support.raw_client import RawClient

__all__ = ["archive", "broker", "small_objects"]


@pytest.fixture
def archived(broker, archive):
    """A topic with the values 0 to 11, of which two parts have the first 3 and the next 4."""
    fill(broker, numbers(0, 12))
    assert (archive(3), archive(7)) == ([3], [7])
    return broker


def trim(broker, capsys, to):
    assert command(broker, "topic", "trim", "usage", "--to", to, "--yes") == 0
    capsys.readouterr()


def fails(broker, **options):
    with pytest.raises(DataLossError) as caught:
        history(broker, archives=None, **options)
    return caught.value.code == "records-archived"


@pytest.mark.usefixtures("small_objects")
def test_rows_of_several_locations_and_the_topic_equal_those_before_the_archives(broker, archive):
    fill(broker, numbers(0, 60), **{"compression.type": "zstd"})
    read = {"bootstrap": broker.bootstrap_servers, "columns": ["offset", "row_seq", "timestamp", "value", "headers"]}
    before = rows(**read)

    for end, name in ((9, "first"), (10, "second"), (33, "first"), (60, "third")):
        archive(end, name)

        assert rows(**read, archives=True) == before
    assert history(broker, since=at(8), until=at(35)) == numbers(8, 35)


def test_read_fails_without_the_option_only_if_it_would_omit_archived_records(archived):
    assert fails(archived)
    assert fails(archived, until=at(1))
    assert fails(archived, since=at(6))
    assert history(archived, archives=None, since=at(7)) == numbers(7, 12)
    assert history(archived, archives=None, until=at(0)) == []
    assert history(archived, archives=False) == numbers(7, 12)
    assert history(archived, archives=None, fail_on_data_loss=False) == numbers(7, 12)
    assert history(archived, fail_on_data_loss=False) == numbers(0, 12)


def test_topic_that_was_only_trimmed_is_read_as_before(broker, capsys):
    fill(broker, numbers(0, 4))
    trim(broker, capsys, 2)

    assert history(broker, archives=None) == history(broker) == numbers(2, 4)


def test_until_finds_an_old_record_inside_a_batch_of_newer_ones(broker, archive):
    fill(broker, [b"8", b"1", b"9", b"10"])
    archive(3)

    assert fails(broker, until=at(2))
    assert history(broker, until=at(2)) == [b"1"]


def test_types_are_inferred_over_all_parts(broker, archive):
    for value in ({"id": 1, "old": "a"}, {"id": 2.5}, {"id": 3}):
        broker.produce("usage", value)
    archive(1)
    archive(2)
    read = {"bootstrap": broker.bootstrap_servers, "columns": ["id", "old"]}

    assert rows(**read, archives=True) == [{"id": 1, "old": "a"}, {"id": 2.5, "old": None}, {"id": 3, "old": None}]
    archive("end")
    with pytest.raises(DataLossError):
        rows(**read)


def test_range_of_times_opens_only_its_parts(archived, tmp_path):
    shutil.rmtree(tmp_path / "first" / PART_1)
    assert history(archived, since=at(3), until=at(9)) == numbers(3, 9)

    shutil.rmtree(tmp_path / "first")
    assert history(archived, since=at(7)) == numbers(7, 12)


def test_until_skips_the_later_parts(archived, tmp_path):
    shutil.rmtree(tmp_path / "first" / "archive-parts" / "000002")

    assert history(archived, until=at(3)) == numbers(0, 3)


@pytest.mark.parametrize("is_path", [False, True])
@pytest.mark.parametrize("read_before", [1, 9])
@pytest.mark.usefixtures("small_objects")
def test_read_continues_if_an_erasure_replaces_a_part(broker, archive, tmp_path, monkeypatch, *, is_path, read_before):
    monkeypatch.setattr(cut_filesystem, "_CACHED_BYTES_MAX", 0)
    fill(broker, numbers(0, 24))
    assert (archive(8), archive(24)) == ([8], [24])
    log = {"path": str(tmp_path / "first")} if is_path else {"bootstrap": broker.bootstrap_servers}
    with closing(open_source(parse_read_options({**log, "archives": "true"}))) as source:
        [extent] = source.extents().values()
        batches = source.batches(Slice("usage", 0, extent.start_offset, extent.end_offset, extent.version))
        found = [next(batches)]
        while found[-1].header.next_offset < read_before:
            found.append(next(batches))

        assert command(broker, "topic", "erase", "usage", "--key=6", "--key=22", "--yes") == 0

        found += batches
    assert [each.header.base_offset for each in found] == list(range(0, 24, 4))
    assert found[-1].header.record_count == 3


def test_archive_after_the_plan_loses_no_row(broker, archive):
    fill(broker, numbers(0, 8))
    planned = read_arrow(bootstrap=broker.bootstrap_servers)

    archive(5)

    assert planned.read_all()["value"].to_pylist() == numbers(0, 8)


@pytest.mark.parametrize("is_between_parts", [False, True])
def test_trimmed_offsets_after_an_archive_are_a_loss(archived, archive, capsys, is_between_parts):
    trim(archived, capsys, 9)
    if is_between_parts:
        archive(10)

    for since in (None, at(8)):
        with pytest.raises(OffsetOutOfRangeError):
            history(archived, since=since)
    assert history(archived, since=at(9)) == numbers(9, 12)
    assert history(archived, fail_on_data_loss=False) == numbers(0, 7) + numbers(9, 12)


def test_trimmed_times_before_the_first_archive_still_fail_a_range(broker, archive, capsys):
    fill(broker, numbers(0, 8))
    trim(broker, capsys, 2)
    archive(5)

    with pytest.raises(DataLossError):
        history(broker, since=at(1))
    assert history(broker) == history(broker, since=at(2)) == numbers(2, 8)


def test_trimmed_marker_between_parts_is_no_gap(broker, archive, capsys):
    with RawClient(broker.port) as raw:
        producer = producer_of(raw, "meter")
        producer.produce((raw.create_topic("usage"), 0, b"0"))
        producer.end()
    fill(broker, numbers(1, 3))
    archive(1)
    trim(broker, capsys, 2)
    assert history(broker) == numbers(0, 3)

    archive(3)

    assert history(broker) == numbers(0, 3)


def test_moved_archive_fails_until_its_location_is_given_or_registered(archived, tmp_path):
    moved = (tmp_path / "first").rename(tmp_path / "a, b")

    with pytest.raises(NotFoundError, match="offsets 0 to 6"):
        history(archived, fail_on_data_loss=False)
    assert history(archived, archives=moved) == history(archived, archives=[str(moved)]) == numbers(0, 12)
    assert command(archived, "topic", "archives", "usage", "--add", moved) == 0
    assert history(archived) == numbers(0, 12)


def test_forgotten_archive_counts_as_trimmed(archived, archive, tmp_path, capsys):
    archive(9, "second")

    assert command(archived, "topic", "archives", "usage", "--forget", tmp_path / "first", "--json") == 0

    [row] = json.loads(capsys.readouterr().out)
    assert (row["start_offset"], row["end_offset"], row["location"]) == (7, 9, str(tmp_path / "second"))
    assert history(archived) == numbers(7, 12)
    assert command(archived, "topic", "archives", "usage", "--forget", tmp_path / "first") != 0
    assert command(archived, "topic", "archives", "usage", "--forget", tmp_path / "second") == 0
    assert history(archived, archives=None) == numbers(9, 12)


def test_location_that_has_lost_its_archive_takes_no_part_until_that_is_forgotten(archived, archive, tmp_path):
    shutil.rmtree(tmp_path / "first")

    assert archive(9) == "not-found"
    assert "should have offsets 0 to 6" in archive.messages
    assert not (tmp_path / "first").exists()

    assert command(archived, "topic", "archives", "usage", "--forget", tmp_path / "first") == 0
    assert command(archived, "topic", "trim", "usage", "--to", 9, "--archive", tmp_path / "first", "--yes") == 0
    assert history(archived) == numbers(7, 12)


def test_moved_archive_takes_the_next_part_and_an_outdated_copy_does_not(archived, archive, tmp_path):
    shutil.copytree(tmp_path / "first", tmp_path / "outdated")
    (tmp_path / "first").rename(tmp_path / "moved")

    assert archive(9, "moved") == [9]
    assert archive(11, "outdated") == "not-found"

    assert "should have offsets 7 to 8" in archive.messages
    assert history(archived) == numbers(0, 12)


def test_unreadable_archive_is_no_loss_that_can_be_accepted(archived, tmp_path, monkeypatch):
    def deny(*_):
        raise BackupUnavailableError("Permission denied")

    monkeypatch.setattr(DirectoryStore, "read", deny)

    with pytest.raises(BackupUnavailableError, match=f"offsets 0 to 6 .* {tmp_path / 'first'}"):
        history(archived, fail_on_data_loss=False)


def test_archive_of_another_topic_with_that_name_is_rejected(archived, archive, tmp_path):
    with Broker() as archive.broker:
        fill(archive.broker, numbers(20, 28))
        archive(4, "other")

    with pytest.raises(LogChangedError):
        history(archived, archives=tmp_path / "other")
    assert command(archived, "topic", "archives", "usage", "--add", tmp_path / "other") != 0


@pytest.mark.parametrize("archives", [1, [], [3], ""])
def test_invalid_option_is_rejected(broker, archives):
    with pytest.raises(InvalidOptionError):
        history(broker, archives=archives)


def test_data_directory_its_partition_and_its_backup_know_the_archives(archive, tmp_path):
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(0, 8))
        archive(3)
        archive(5)
        assert values(tmp_path / "data", topics=["usage"], archives=True) == numbers(0, 8)
    create_backup(tmp_path / "backup", tmp_path / "data")

    for path in (tmp_path / "data", tmp_path / "data" / "topic=usage-part=0", tmp_path / "backup"):
        assert values(path, topics=["usage"], archives=True) == numbers(0, 8)
        assert values(path, topics=["usage"], archives=True, since=at(4)) == numbers(4, 8)
        assert values(path, topics=["usage"], archives=False) == numbers(5, 8)
        with pytest.raises(DataLossError):
            values(path, topics=["usage"])


def test_corrupt_log_of_the_groups_fails_a_trimmed_topics_read_and_names_the_way_out(tmp_path, capsys):
    with Broker(tmp_path) as broker:
        fill(broker, numbers(0, 4))
        trim(broker, capsys, 2)
        assert command(broker, "group", "reset-offsets", "billing", "usage:0", "--to", "end") == 0
    for commit in tmp_path.glob("topic=__consumer_offsets-*/_delta_log/*.json"):
        commit.write_text("corrupt")

    with pytest.raises(DamageError) as caught:
        values(tmp_path, topics=["usage"])

    assert "archives=False" in caught.value.hint
    assert values(tmp_path, topics=["usage"], archives=False) == numbers(2, 4)


def test_reader_needs_no_permission_on_groups(archive):
    security = Security({"admin": "first secret", "analyst": "second secret"}, protocol="SASL_PLAINTEXT", acls=True)
    with Broker(security=security) as archive.broker:
        for value in numbers(0, 2):
            archive.broker.produce("usage", value)
        admin = [f"-X{name}={value}" for name, value in archive.broker.client_config("admin").items()]
        assert archive(1, "first", *admin) == [1]
        grant = ["--principal", "User:analyst", "--topic", "usage", "--operation", "read"]
        assert command(archive.broker, "acl", "add", *grant, *admin) == 0
        read = {"bootstrap": Connection.of(archive.broker.client_config("analyst")), "topics": ["usage"]}

        assert [row["value"] for row in rows(**read, archives=True)] == numbers(0, 2)
        with pytest.raises(DataLossError):
            rows(**read)


@pytest.mark.peer
def test_read_on_apache_kafka_fails_once_the_broker_has_forgotten_the_archive(apache_kafka, archive, tmp_path):
    archive.broker = kafka = apache_kafka
    topic = f"usage-{uuid.uuid4().hex}"
    judge = Judge(kafka.bootstrap_servers)
    judge.create_topic(topic)
    judge.fill(topic, numbers(0, 4))
    assert history(kafka, topic) == numbers(0, 4)
    assert archive(2, topic=topic) == [2]
    assert history(kafka, topic) == numbers(0, 4)

    admin = AdminClient({"bootstrap.servers": kafka.bootstrap_servers})
    groups = [each.group_id for each in admin.list_consumer_groups().result().valid]
    for deleted in admin.delete_consumer_groups([each for each in groups if each.startswith(ARCHIVE_PREFIX)]).values():
        deleted.result()  # Kafka does this after `offsets.retention.minutes`.

    with pytest.raises(DataLossError, match=r"offsets 0 to 1 .* lists no archive") as caught:
        history(kafka, topic)
    assert "archives=[URL]" in caught.value.hint
    assert history(kafka, topic, archives=[str(tmp_path / "first")]) == numbers(0, 4)
    assert history(kafka, topic, archives=False) == numbers(2, 4)


@pytest.mark.parametrize("is_reported", [True, False])
def test_trim_without_an_archive_fails_a_read_only_if_the_broker_can_forget_archives(
    broker, capsys, monkeypatch, is_reported
):
    async def reports_nothing(_cluster, _settings, names):
        return dict.fromkeys(names)

    if not is_reported:
        monkeypatch.setattr(broker_source, "request_archives", reports_nothing)
    fill(broker, numbers(0, 4))
    assert history(broker) == numbers(0, 4)
    trim(broker, capsys, 2)

    with nullcontext() if is_reported else pytest.raises(DataLossError, match="lists no archive"):
        assert history(broker) == numbers(2, 4)
