"""A stream continues through an archive by itself, and a new one must say whether it wants the archives."""

import json

import pytest

from exactlog.backup import create_backup, restore_backup
from exactlog.errors import DataLossError, ExactlogError, LogChangedError
from exactlog.testing import Broker
from tests.backup.archiving import archive, at, broker, fill, numbers
from tests.support.stream_queries import QueryBeforeSpark42, StreamQuery

__all__ = ["archive", "broker"]


def values_of(query):
    try:
        while query.run_batch():
            pass
    finally:
        query.restart()
    return [value for (value,) in query.rows]


@pytest.mark.parametrize("kind", [StreamQuery, QueryBeforeSpark42])
@pytest.mark.parametrize("log", ["topics", "assign", "path"])
def test_lagging_stream_continues_through_the_parts(archive, tmp_path, kind, log):
    with Broker(tmp_path / "data") as archive.broker:
        address = archive.broker.bootstrap_servers
        options = {
            "topics": {"bootstrap": address, "topics": "usage"},
            "assign": {"bootstrap": address, "assign": '{"usage": [0]}', "startingOffsets": "earliest"},
            "path": {"path": tmp_path / "data", "topics": "usage"},
        }
        query = kind(["value"], **options[log])
        fill(archive.broker, numbers(0, 2))
        assert values_of(query) == numbers(0, 2)
        fill(archive.broker, numbers(2, 10))

        assert (archive(5), archive(8)) == ([5], [8])

        assert values_of(query) == numbers(0, 10)


@pytest.mark.parametrize("kind", [StreamQuery, QueryBeforeSpark42])
@pytest.mark.parametrize("is_path", [False, True])
def test_stream_that_tolerates_losses_begins_after_the_archive_and_skips_no_later_part(
    archive, tmp_path, kind, is_path
):
    with Broker(tmp_path / "data") as archive.broker:
        log = {"path": tmp_path / "data"} if is_path else {"bootstrap": archive.broker.bootstrap_servers}
        query = kind(["value"], **log, failOnDataLoss=False)
        fill(archive.broker, numbers(0, 4))
        archive(2)
        assert values_of(query) == numbers(2, 4)
        fill(archive.broker, numbers(4, 10))

        archive(8)

        assert values_of(query) == numbers(2, 10)


@pytest.mark.parametrize("kind", [StreamQuery, QueryBeforeSpark42])
def test_topic_that_joins_a_tolerant_stream_begins_after_its_archive(broker, archive, kind):
    broker.produce("plans", b"plan")
    query = kind(["value"], bootstrap=broker.bootstrap_servers, failOnDataLoss=False)
    values_of(query)
    fill(broker, numbers(0, 4))

    archive(2)

    assert values_of(query) == [b"plan", *numbers(2, 4)]


def test_running_stream_numbers_its_rows_across_a_part_that_follows_its_plan(broker, archive):
    fill(broker, numbers(0, 10))
    query = StreamQuery(["row_seq", "value"], bootstrap=broker.bootstrap_servers, maxRowsPerTrigger=3)
    query.run_batch()
    query.run_batch(dies="planned")

    archive(8)

    query.run_available()
    assert query.rows == list(enumerate(numbers(0, 10)))


def test_new_stream_fails_only_if_it_would_start_in_an_archive(broker, archive):
    fill(broker, numbers(0, 8))
    archive(2)
    archive(5)

    def read(**options):
        return values_of(StreamQuery(["value"], bootstrap=broker.bootstrap_servers, topics="usage", **options))

    starts = {"startingTimestamp": at(3)}, {"startingOffsets": json.dumps({"usage": {"0": 3}})}
    for start in ({}, *starts):
        with pytest.raises(DataLossError):
            read(**start)
    assert [read(archives=True, **start) for start in starts] == [numbers(3, 8)] * 2
    assert read(archives=True, maxBytesPerTrigger=100) == numbers(0, 8)
    assert read(archives=False) == read(failOnDataLoss=False) == read(startingTimestamp=at(5)) == numbers(5, 8)
    assert read(startingOffsets="latest") == []


def test_stream_past_the_archived_end_needs_no_archive_and_one_without_archives_reports_its_loss(
    broker, archive, tmp_path
):
    ahead, behind = (StreamQuery(["value"], bootstrap=broker.bootstrap_servers) for _ in range(2))
    fill(broker, numbers(0, 2))
    values_of(behind)
    fill(broker, numbers(2, 4))
    values_of(ahead)
    fill(broker, numbers(4, 6))
    archive(4)
    (tmp_path / "first").rename(tmp_path / "moved")

    assert values_of(ahead) == numbers(0, 6)
    with pytest.raises(ExactlogError, match="deleted before they were read"):
        values_of(behind.restart(archives=False))
    assert values_of(behind.restart(archives=tmp_path / "moved")) == numbers(0, 6)


def test_stream_of_a_location_follows_its_new_parts(broker, archive, tmp_path):
    fill(broker, numbers(0, 8))
    archive(2)
    query = StreamQuery(["value"], path=tmp_path / "first")
    query.run_batch()

    archive(4)
    archive(7)

    assert values_of(query) == numbers(0, 7)


def test_stream_does_not_continue_in_the_archive_of_a_restored_log(archive, tmp_path):
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(0, 2))
    create_backup(tmp_path / "backup", tmp_path / "data")
    with Broker(tmp_path / "data") as archive.broker:
        fill(archive.broker, numbers(2, 4))
        query = StreamQuery(["value"], bootstrap=archive.broker.bootstrap_servers)
        values_of(query)
    restore_backup(tmp_path / "backup", tmp_path / "restored")

    with Broker(tmp_path / "restored") as archive.broker:
        fill(archive.broker, numbers(10, 16))
        archive(6)

        with pytest.raises(LogChangedError):
            values_of(query.restart(bootstrap=archive.broker.bootstrap_servers))
