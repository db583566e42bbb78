"""A `Processor` continues from the positions that a release stored in its group and its database."""

import shutil
import sqlite3
from contextlib import closing

import pytest

from exactlog.core.group.pass_format import (
    GroupOffset,
    Pass,
    Source,
    decode_metadata,
    encode_metadata,
    pass_header,
    sources_in,
)
from exactlog.core.group.retry_format import steps_header, steps_in
from exactlog.core.log.positions import ReadPosition
from exactlog.eos.processing.processor_format import (
    LetterTopic,
    Progress,
    decode_earlier_letters,
    decode_first_positions,
    decode_letter_topic,
    decode_progress,
    encode_letter_topic,
    encode_progress,
)
from exactlog.errors import DataLossError, DecodeError, LogChangedError
from exactlog.testing import Broker
from tests.compatibility.write_passes_fixture import run_shop
from tests.compatibility.write_processor_fixture import run_billing
from tests.compatibility.write_rebuild_fixture import run_with_retries
from tests.http.support import with_client
from tests.support.archives import ARCHIVES, released_archives, unpack


@pytest.mark.parametrize("archive", released_archives("processor"))
def test_processor_continues_only_with_its_stored_database(tmp_path, archive):
    unpack(ARCHIVES / archive, tmp_path)

    with Broker(data_dir=tmp_path / "data") as broker:
        with pytest.raises(LogChangedError, match="offset 1 with a database"):
            run_billing(broker, tmp_path / "other.db")
        run_billing(broker, tmp_path / "shop.db")

        assert [record.value for record in broker.records("invoices")] == [b"tea", b"cake"]
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        assert database.execute("SELECT * FROM bills").fetchall() == [(b"tea",), (b"cake",)]


def test_refill_finds_the_deleted_dead_letter_topic_in_a_stored_database(tmp_path):
    unpack(ARCHIVES / "processor_letters_1.tar.gz", tmp_path)
    backup = shutil.copy(tmp_path / "shop.db", tmp_path / "backup.db")

    with Broker(data_dir=tmp_path / "data") as broker:
        run_billing(broker, tmp_path / "shop.db")
        with_client(broker.bootstrap_servers, lambda client: client.delete_topic("failed"))

        with pytest.raises(DataLossError, match="dead-letter topic failed was deleted"):
            run_billing(broker, backup, refill=True)


def test_stored_rebuild_and_its_refill_skip_the_old_retry_and_the_old_letter(tmp_path):
    unpack(ARCHIVES / "processor_rebuild_1.tar.gz", tmp_path)
    backup = shutil.copy(tmp_path / "shop.db", tmp_path / "backup.db")

    with Broker(data_dir=tmp_path / "data") as broker:
        run_with_retries(broker, tmp_path / "shop.db")
        run_with_retries(broker, backup, refill=True)

    for path in (tmp_path / "shop.db", backup):
        with closing(sqlite3.connect(path)) as database:
            assert database.execute("SELECT * FROM bills").fetchall() == [(b"tea",), (b"jam",), (b"cake",)]


def test_row_of_the_dead_letter_topic_keeps_its_layout():
    row = '{"version":1,"topic":"failed","topic_id":"00000000-0000-0000-0000-000000000001"}'
    topic = LetterTopic("failed", "00000000-0000-0000-0000-000000000001")

    assert (decode_letter_topic(row), encode_letter_topic(topic)) == (topic, row)
    for other in (row.replace(":1,", ":2,"), "{}"):
        with pytest.raises(DecodeError):
            decode_letter_topic(other)


def test_row_of_the_earlier_letters_keeps_its_layout():
    row = '{"version":1,"records":[["charges",0,42,891568578]]}'
    letters = {("charges", 0, 42): 891568578}

    assert decode_earlier_letters(row) == letters
    for other in (row.replace(":1,", ":2,"), "{}"):
        with pytest.raises(DecodeError):
            decode_earlier_letters(other)


def test_row_of_the_first_positions_keeps_its_layout():
    row = '{"version":1,"positions":[["pay.exactlog-retry-1",0,{"offset":8}]]}'
    positions = {("pay.exactlog-retry-1", 0): ReadPosition(8)}

    assert decode_first_positions(row) == positions
    for other in (row.replace(":1,", ":2,"), "{}"):
        with pytest.raises(DecodeError):
            decode_first_positions(other)


def test_stored_passes_skip_the_copies_of_the_earlier_one_and_run_their_own(tmp_path):
    unpack(ARCHIVES / "processor_passes_1.tar.gz", tmp_path)

    with Broker(data_dir=tmp_path / "data") as broker:
        for _ in range(2):
            broker.clock.advance_ms(
                max(broker.records("timeouts")[-1].timestamp_ms - broker.clock.now_ms(), 0) + 3_600_000
            )
            run_shop(broker, tmp_path / "shop.db")

    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        assert sorted(database.execute("SELECT * FROM bills")) == [(b"jam",), (b"tea",)]


def test_pass_keeps_its_layouts():
    position, current = ReadPosition(8), Pass("9f3c", 5)
    metadata = "exactlog.processor/2 352441c2 8 db 9f3c:5"
    row = '{"version":2,"position":{"offset":8},"sent":8,"unsent":"kA==","replaces":"","pass":["9f3c",5]}'
    header = ("exactlog.pass", b"1 9f3c:00000000-0000-0000-0000-000000000001:orders:0:6,::timeouts:1:2 my group")
    offset, progress = (
        GroupOffset(position, has_database=True, current_pass=current),
        Progress(position, 8, [], "", current),
    )
    sources = [
        Source("9f3c", "00000000-0000-0000-0000-000000000001", "orders", 0, 6),
        Source("", None, "timeouts", 1, 2),
    ]

    assert (decode_metadata(8, metadata, cluster_id="abc"), encode_metadata(offset, cluster_id="abc")) == (
        offset,
        metadata,
    )
    assert (decode_progress(row), encode_progress(progress)) == (progress, row)
    assert (sources_in([header], "my group"), pass_header("my group", sources)) == (sources, header)
    assert sources_in([header], "other") == []
    assert steps_header([60_000, 5]) == ("exactlog.retry.steps", b"60000,5")
    assert steps_in([("exactlog.retry.steps", b"60000,5")]) == [60_000, 5]
