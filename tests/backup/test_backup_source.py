"""Spark's source over a backup, without Spark."""

from contextlib import closing

import pytest

from exactlog.backup import restore_backup
from exactlog.errors import DamageError, InvalidOptionError, NotFoundError
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.read.source_factory import open_source
from tests.backup.support import back_up_now, backed_up_broker, producer_of, records
from tests.support.held_timers import hold_publications
from tests.support.raw_client import RawClient, batch_of
from tests.support.watching import wait_published


def visible_offsets(source, read=None):
    """Plan with `source`, and return the offsets that `read`, as a worker, finds in each topic."""
    found = {}
    for key, extent in source.extents().items():
        whole = Slice(*key, extent.start_offset, extent.end_offset, extent.version)
        pieces = source.split(whole, bytes_max=100) if extent.start_offset < extent.end_offset else []
        found[key.topic] = [batch.header.base_offset for piece in pieces for batch in (read or source).batches(piece)]
    return found


def source_of(url, **options):
    return closing(open_source(parse_read_options({"path": str(url), **options})))


@pytest.mark.parametrize("is_published", [True, False], ids=["published", "unpublished"])
def test_fixed_cut_has_whole_transactions_and_the_newest_cut_waits_for_open_ones(tmp_path, monkeypatch, is_published):
    url = tmp_path / "backup"
    if not is_published:
        hold_publications(monkeypatch)
    with backed_up_broker(tmp_path / "data", url) as broker, RawClient(broker.port) as raw, source_of(url) as following:
        debits, credit = raw.create_topic("debits"), raw.create_topic("credits")
        slow, quick = producer_of(raw, "slow"), producer_of(raw, "quick")
        slow.produce((debits, 0, b"slow"))
        quick.produce((debits, 0, b"quick"), (credit, 0, b"quick"))
        quick.end()
        if is_published:
            wait_published(broker)
        cut = back_up_now(broker.bootstrap_servers)
        assert visible_offsets(following) == {"credits": [0], "debits": []}
        slow.end()
        back_up_now(broker.bootstrap_servers)
        with source_of(url) as worker:
            assert visible_offsets(following, worker) == {"credits": [0], "debits": [0, 1]}
        broker.kill()

    restore_backup(url, tmp_path / "restored", cut=cut)
    with source_of(url, backupCut=str(cut)) as driver, source_of(url, backupCut=str(cut)) as worker:
        assert visible_offsets(driver, worker) == {"credits": [0], "debits": [1]}
    assert [record.offset for record in records(tmp_path / "restored", "debits")] == [1]
    with source_of(url, backupCut=str(cut), includeControl="true", isolation="read_uncommitted") as source:
        assert visible_offsets(source)["debits"] == [0, 1, 2], "only the stored marker is a row"


def test_source_reads_past_versions_and_reports_what_is_missing_or_damaged(tmp_path):
    url = tmp_path / "backup"
    with backed_up_broker(tmp_path / "data", url, commit_engine="files") as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic("orders", segment_bytes=1024)
        for _ in range(25):
            raw.produce(topic, batch_of(b"precious" * 20))

    with source_of(url, versionAsOf="13") as source:
        assert visible_offsets(source) == {"orders": list(range(13))}
    for options in ({"topics": "order"}, {"backupCut": "99"}, {"backupTime": "2001-01-01"}):
        with source_of(url, **options) as source, pytest.raises(NotFoundError):
            source.extents()
    for path in (url / "data").iterdir():
        path.write_bytes(path.read_bytes().replace(b"precious", b"tampered", 1))
    with source_of(url) as source, pytest.raises(DamageError, match="checksum"):
        visible_offsets(source)


@pytest.mark.parametrize(
    ("options", "is_stream"),
    [
        ({"path": "s3://b/p", "backupCut": "1"}, True),
        ({"path": "s3://b/p", "backupCut": "1", "backupTime": "0"}, False),
        ({"bootstrap": "localhost:1", "backupCut": "1"}, False),
    ],
)
def test_options_that_cannot_select_a_cut_are_rejected(options, is_stream):
    with pytest.raises(InvalidOptionError, match="backupCut"):
        parse_read_options(options, is_stream=is_stream)
