"""A read or a reset from a time fails if a trim has deleted its records, but not if they have expired."""

import json
import time

import pytest
from pyspark.sql.types import LongType, StructField, StructType

from exactlog.cli.main import main
from exactlog.errors import DataLossError
from exactlog.pipeline import read_arrow
from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from tests.http.support import Http
from tests.support.transactions import BrokerWriter
from tests.support.waiting import wait_until

DAY_MS = 86_400_000
FIRST_MS = int(time.time() * 1000) - 30 * DAY_MS + 3_600_000


def day(number):
    return FIRST_MS + number * DAY_MS


def command(broker, *arguments):
    return main([*map(str, arguments), "-b", broker.bootstrap_servers, "-o", "jsonl"])


@pytest.fixture(scope="module")
def broker():
    """Each topic had one record a day for 30 days, and has lost the first 20."""
    with Broker(http=True, config={"log.retention.check.interval.ms": 100}) as running:
        for topic in ("trimmed", "expired"):
            running.create_topic(topic, config={"segment.ms": DAY_MS // 2})
            writer = BrokerWriter(running, topic)
            for number in range(30):
                writer.plain(b"usage", timestamp_ms=day(number))
        assert command(running, "topic", "trim", "trimmed", "--to", f"@{day(20)}", "--yes") == 0
        assert command(running, "topic", "alter", "expired", "-c", f"retention.ms={10 * DAY_MS}") == 0
        # A read of the records would fail if retention deleted them meanwhile.
        wait_until(lambda: open_table(running.data_dir / "topic=expired-part=0").snapshot().log_start_offset == 20)
        yield running


@pytest.fixture(params=["path", "bootstrap"])
def where(request, broker):
    return {request.param: str(broker.data_dir) if request.param == "path" else broker.bootstrap_servers}


def offsets(where, topic, **options):
    return read_arrow(**where, topics=[topic], **options).read_all()["offset"].to_pylist()


@pytest.mark.parametrize("since", [day(-5), day(19)], ids=["before all", "last deleted"])
def test_read_of_a_trimmed_range_fails(where, since):
    with pytest.raises(DataLossError, match="topic trimmed"):
        offsets(where, "trimmed", since=since, until=day(25))


@pytest.mark.parametrize(
    "times", [{"since": day(19) + 1}, {"since": 0}, {"until": day(30)}], ids=["after the trim", "zero", "no start"]
)
@pytest.mark.parametrize("topic", ["trimmed", "expired"])
def test_read_of_a_range_without_a_loss_is_silent(where, topic, times, caplog):
    assert offsets(where, topic, **times) == list(range(20, 30))
    assert not caplog.messages


def test_read_that_accepts_the_loss_warns(where, caplog):
    assert offsets(where, "trimmed", since=day(0), fail_on_data_loss=False) == list(range(20, 30))
    assert ["data loss" in message for message in caplog.messages] == [True]


def test_read_of_an_expired_range_says_once_where_the_data_begins(where, caplog):
    assert offsets(where, "expired", since=day(0)) == list(range(20, 30))
    assert ["data begins after" in message for message in caplog.messages] == [True]


def test_other_start_decides_whether_trimmed_records_are_part_of_the_read(broker):
    def read(**options):
        given = {"bootstrap": broker.bootstrap_servers, "topics": "trimmed", "since": str(day(0)), **options}
        reader = BatchReader(StructType([StructField("offset", LongType())]), given)
        return [task.pieces[0].start_offset for task in reader.partitions()]

    assert read(startingOffsets='{"trimmed": {"0": 28}}') == read(startingTimestamp=str(day(28))) == [28]
    for start in ({"startingOffsets": '{"trimmed": {"0": -2}}'}, {"startingTimestamp": str(day(5))}):
        with pytest.raises(DataLossError):
            read(**start)


@pytest.mark.parametrize("flags", [(), ("--dry-run",)])
def test_reset_to_a_trimmed_time_fails_and_commits_nothing(broker, flags, capsys):
    assert command(broker, "group", "reset-offsets", "failed", "trimmed", "--to", f"@{day(0)}", *flags) != 0

    assert json.loads(capsys.readouterr().err)["error"]["code"] == "records-lost"
    assert Http(broker.http_url).get("groups/failed").status == 404


@pytest.mark.parametrize(
    ("arguments", "notice"),
    [
        (("trimmed", "--to", f"@{day(0)}", "--accept-loss"), "data loss"),
        (("trimmed", "--to", f"@{day(20)}"), ""),
        (("trimmed", "--to", "@0"), ""),
        (("expired", "--to", f"@{day(0)}"), "the data begins after"),
    ],
    ids=["accepted", "after the trim", "zero", "expired"],
)
def test_other_resets_to_a_time_start_at_the_oldest_record(broker, arguments, notice, capsys):
    assert command(broker, "group", "reset-offsets", "replay", *arguments) == 0

    out, err = capsys.readouterr()
    assert json.loads(out)["new_offset"] == 20
    assert notice in err if notice else not err


def test_http_reset_to_a_trimmed_time_needs_accept_loss(broker):
    def reset(**options):
        body = {"offsets": [{"topic": "trimmed", "time": day(0)}], **options}
        return Http(broker.http_url).request("PUT", "groups/web/offsets", body)

    assert reset().problem == (410, "data-loss")
    assert reset(accept_loss=True).json["offsets"][0]["new_offset"] == 20
