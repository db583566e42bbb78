import io
import json
import os
import re
import sys
import uuid

import pytest

from exactlog.cli import client as client_module
from exactlog.cli.commands.produce import acknowledged_rows, produce_lines
from exactlog.cli.errors import PartlyDoneError
from exactlog.cli.formats.output import RowPrinter
from exactlog.cli.record_source import RecordSource
from exactlog.client.ports import ProducedRecord
from exactlog.core.codec.compression import Compression
from exactlog.core.model.errors import UnavailableError
from exactlog.inputs import reader as input_module
from exactlog.inputs.reader import InputOptions, InputReader
from exactlog.inputs.records import RecordOptions


@pytest.fixture
def wide_topic(exactlog_broker):
    name = f"wide-{uuid.uuid4().hex[:8]}"
    exactlog_broker.create_topic(name, partitions=3)
    return name


def values(ran):
    return [row["value"] for row in ran.rows]


def test_produce_writes_one_record_per_line(run, exactlog_topic):
    ran = run("produce", exactlog_topic, stdin=b"a\n\nc")

    assert (ran.code, sum(row["records"] for row in ran.rows)) == (0, 3)
    assert values(run("consume", exactlog_topic)) == ["a", "", "c"]


def test_produce_prints_each_offset_range(run, exactlog_topic):
    rows = [
        *run("produce", exactlog_topic, stdin=b"a\nb\n").rows,
        *run("produce", exactlog_topic, "-p", 0, stdin=b"c\n").rows,
    ]

    assert rows == [
        {"topic": exactlog_topic, "partition": 0, "first_offset": 0, "last_offset": 1, "records": 2},
        {"topic": exactlog_topic, "partition": 0, "first_offset": 2, "last_offset": 2, "records": 1},
    ]


def test_produce_prints_ranges_as_a_table(run, exactlog_topic):
    lines = run("produce", exactlog_topic, "-o", "table", stdin=b"a\nb\n").out.splitlines()

    assert [line.split() for line in lines] == [
        ["PARTITION", "FIRST", "OFFSET", "LAST", "OFFSET", "RECORDS"],
        ["0", "0", "1", "2"],
    ]


def test_empty_input_produces_no_records(run, exactlog_topic):
    ran = run("produce", exactlog_topic)

    assert (ran.code, ran.out) == (0, "")


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_produce_applies_key_headers_and_compression(run, exactlog_topic, codec):
    run("produce", exactlog_topic, "-k", "k", "-H", "a=1", "-H", "b=", "-z", codec, stdin=b"v\n" * 3)

    rows = run("consume", exactlog_topic).rows

    assert [(row["key"], row["headers"], row["value"]) for row in rows] == [("k", [["a", "1"], ["b", ""]], "v")] * 3


def test_equal_keys_share_a_partition_unless_one_is_named(run, wide_topic):
    run("produce", wide_topic, "-k", "same", stdin=b"1\n2\n3\n")
    run("produce", wide_topic, "-k", "same", "-p", 0, stdin=b"4\n")
    run("produce", wide_topic, "-k", "same", "-p", 1, stdin=b"5\n")

    rows = run("consume", wide_topic).rows

    assert len({row["partition"] for row in rows if row["value"] in "123"}) == 1
    assert {row["value"]: row["partition"] for row in rows if row["value"] in "45"} == {"4": 0, "5": 1}


def test_consume_output_is_valid_produce_input(run, wide_topic, exactlog_broker):
    lines = [
        {"key": "k", "value": {"base64": "/wA="}, "headers": [["h", None]], "timestamp": 5, "partition": 2},
        {"value": None, "key": "t", "partition": 0},
    ]
    run("produce", wide_topic, "--json", stdin="\n\n".join(map(json.dumps, lines)).encode())
    copy = f"{wide_topic}-copy"
    exactlog_broker.create_topic(copy, partitions=3)

    run("produce", copy, "--json", stdin=run("consume", wide_topic).out.encode())

    def told(topic):
        kept = ("partition", "offset", "timestamp", "key", "value", "headers")
        return sorted(json.dumps([row[name] for name in kept]) for row in run("consume", topic).rows)

    assert told(copy) == told(wide_topic)
    assert len(told(copy)) == 2


def test_partition_option_overrides_the_partition_in_a_line(run, wide_topic):
    run("produce", wide_topic, "--json", "-p", 1, stdin=b'{"value":"x","partition":2}')

    assert [row["partition"] for row in run("consume", wide_topic).rows] == [1]


def test_lines_can_come_from_a_file(run, exactlog_topic, tmp_path):
    file = tmp_path / "lines"
    file.write_bytes(b"from file\n")

    run("produce", exactlog_topic, "--file", file)

    assert values(run("consume", exactlog_topic)) == ["from file"]


def test_invalid_line_is_reported_with_its_number(run, exactlog_topic):
    ran = run("produce", exactlog_topic, "--json", stdin=b'{}\n\n{"value":1}\n')

    assert ran.code == 2
    assert ran.error["message"].startswith("line 3 ")
    assert values(run("consume", exactlog_topic)) == []


def test_lines_before_an_invalid_line_are_written_and_counted(run, exactlog_topic):
    ran = run("produce", exactlog_topic, "--json", stdin=b'{}\n{"value":1}')  # the newline flushes the first record

    assert ran.code == 8
    assert "1 records" in ran.error["message"]
    assert "line 2 " in ran.error["message"]
    assert values(run("consume", exactlog_topic)) == [None]


def test_key_option_with_json_is_rejected(run, exactlog_topic):
    assert run("produce", exactlog_topic, "--json", "-k", "x").code == 2


def test_missing_partition_is_an_error(run, exactlog_topic):
    assert run("produce", exactlog_topic, "-p", 9, stdin=b"x").code == 3
    assert run("consume", exactlog_topic, "-p", 9).code == 3


class FailingClient:
    """A fake client that acknowledges the first batch and fails the second."""

    def __init__(self):
        self.batches = 0

    async def describe_topic(self, topic, *, configs):
        """The topic exists."""

    async def partition_count(self, topic):
        return 2

    async def produce(self, topic, records, *, partition, compression, acknowledged):
        self.batches += 1
        if self.batches == 2:
            raise UnavailableError("the broker has gone", hint="Wait.")
        acknowledged.update({offset: ProducedRecord(0, offset) for offset in range(len(records))})
        return tuple(acknowledged.values())


async def test_error_after_some_records_reports_the_written_count():
    options = RecordOptions("t", None, None, (), Compression.NONE, is_json=True)
    lines = io.BytesIO(b'{"partition":0}\n{"partition":0}\n{"partition":1}\n')

    with pytest.raises(PartlyDoneError, match=r"2 records.*the broker has gone") as caught:
        await produce_lines(
            FailingClient(),
            RecordSource(InputReader(lines, InputOptions("json")), options),
            RowPrinter("jsonl", heading="", line_of=str),
        )
    assert (caught.value.retryable, caught.value.hint) == (True, "Wait.")


def reported_numbers(ran):
    """Return the count and the line numbers that precede the cause."""
    assert (ran.code, ran.error["code"]) == (8, "partly-done")
    return [int(number) for number in re.findall("[0-9]+", ran.error["message"].partition(":")[0])]


def test_rejected_record_in_a_batch_reports_the_records_before_it(run, exactlog_topic):
    run("topic", "alter", exactlog_topic, "-c", "max.message.bytes=1000")
    ran = run("produce", exactlog_topic, "--format", "csv", stdin=b"name\na\nb\nc\n" + b"x" * 2000 + b"\nd\n")

    assert reported_numbers(ran) == [3, 4]
    assert [(row["first_offset"], row["last_offset"]) for row in ran.rows] == [(0, 2)]
    assert len(run("consume", exactlog_topic).rows) == 3


def test_rejected_record_reports_later_lines_of_other_partitions(run, wide_topic):
    run("topic", "alter", wide_topic, "-c", "max.message.bytes=1000")
    records = [(0, "a"), (0, "x" * 2000), (0, "b"), (1, "c"), (1, "d")]
    lines = "".join(json.dumps({"partition": at, "value": value}) + "\n" for at, value in records)

    assert reported_numbers(run("produce", wide_topic, "--json", stdin=lines.encode())) == [3, 2, 5]
    assert sorted(values(run("consume", wide_topic))) == ["a", "c", "d"]


@pytest.mark.parametrize(("options", "count"), [((), 4), (("--txn", "resumable", "--batch", 3), 3)])
def test_invalid_line_reports_the_last_written_line(run, exactlog_topic, monkeypatch, options, count):
    monkeypatch.setattr(input_module, "CHUNK_BYTES", 9)
    ran = run("produce", exactlog_topic, "--format", "jsonl", *options, stdin=b"\n1\n2\n3\n4\n5\n{x\n")

    assert reported_numbers(ran) == [count, count + 1]
    assert values(run("consume", exactlog_topic)) == ["1", "2", "3", "4"][:count]


@pytest.mark.parametrize("options", [(), ("--txn", "piped", "--batch", 2)])
def test_closed_output_pipe_does_not_cut_the_input_short(run, exactlog_topic, monkeypatch, options):
    monkeypatch.setattr(input_module, "CHUNK_BYTES", 4)
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "w") as closed, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", closed)
        assert run("produce", exactlog_topic, *options, stdin=b"a\nb\nc\nd\n").code == 0

    assert values(run("consume", exactlog_topic)) == ["a", "b", "c", "d"]


def test_ranges_are_contiguous_and_offsets_may_be_unknown():
    produced = [ProducedRecord(0, 5), ProducedRecord(1, 7), ProducedRecord(0, 6), ProducedRecord(0, 9)]
    rows = acknowledged_rows("t", produced)

    assert [(row["partition"], row["first_offset"], row["last_offset"], row["records"]) for row in rows] == [
        (0, 5, 6, 2),
        (0, 9, 9, 1),
        (1, 7, 7, 1),
    ]


def test_consume_stops_at_the_initial_end_and_respects_bounds(run, exactlog_topic):
    run("produce", exactlog_topic, stdin=b"0\n1\n2\n3\n4\n")

    assert values(run("consume", exactlog_topic)) == ["0", "1", "2", "3", "4"]
    assert values(run("consume", exactlog_topic, "--from", 3)) == ["3", "4"]
    assert values(run("consume", exactlog_topic, "--from", 1, "--to", 3)) == ["1", "2"]
    assert values(run("consume", exactlog_topic, "--to", "end", "-n", 2)) == ["0", "1"]
    assert values(run("consume", exactlog_topic, "--to", 99, "-n", 9)) == ["0", "1", "2", "3", "4"]
    assert values(run("consume", exactlog_topic, "--from", "end")) == []
    assert values(run("consume", exactlog_topic, "--from", 99)) == []
    assert values(run("consume", exactlog_topic, "--from", 3, "--to", 1)) == []


def test_consume_accepts_times_as_bounds(run, exactlog_topic):
    lines = [{"value": str(hour), "timestamp": hour * 3_600_000} for hour in range(1, 4)]
    run("produce", exactlog_topic, "--json", stdin="\n".join(map(json.dumps, lines)).encode())

    assert values(run("consume", exactlog_topic, "--from", "@1970-01-01T01:30:00Z")) == ["2", "3"]
    assert values(run("consume", exactlog_topic, "--to", "@7200000")) == ["1"]
    assert values(run("consume", exactlog_topic, "--from", "@-1h")) == []


def test_follow_reads_past_the_initial_end(run, exactlog_topic):
    run("produce", exactlog_topic, stdin=b"0\n1\n")

    assert values(run("consume", exactlog_topic, "-f", "-n", 2)) == ["0", "1"]
    assert values(run("consume", exactlog_topic, "-f", "--to", 1)) == ["0"]


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
def test_both_isolation_levels_show_records_without_a_transaction(run, exactlog_topic, isolation):
    run("produce", exactlog_topic, stdin=b"x\n")

    assert values(run("consume", exactlog_topic, "--isolation", isolation, "--control")) == ["x"]


def test_consume_table_has_one_line_per_record(run, exactlog_topic):
    run("produce", exactlog_topic, "-k", "k", stdin=b"v\n")

    heading, line = run("consume", exactlog_topic, "-o", "table").out.splitlines()

    assert heading.split() == ["PARTITION", "OFFSET", "TIME", "KEY", "VALUE"]
    assert line.split()[:2] == ["0", "0"]
    assert line.split()[-2:] == ["k", "v"]


def test_missing_topic_is_an_error(run):
    assert run("consume", "there-is-no-such-topic").code == 3


@pytest.mark.parametrize(("arguments", "code"), [(["--as-of", "3"], 1), (["--from", "yesterday"], 2), (["-n", "0"], 2)])
def test_invalid_consume_options_are_rejected(run, exactlog_topic, arguments, code):
    assert run("consume", exactlog_topic, *arguments).code == code


def test_as_of_hints_at_log_read(run, exactlog_topic):
    assert f"topic={exactlog_topic}-part=N --as-of 3" in run("consume", exactlog_topic, "--as-of", 3).error["hint"]


def test_invalid_address_is_an_error(run):
    ran = run("-b", "host:port", "topic", "list")

    assert (ran.code, ran.error["code"]) == (2, "invalid-url")


def test_unreachable_broker_gives_an_unavailable_error(run, monkeypatch):
    monkeypatch.setattr(client_module, "DEADLINE_MS", 1)

    ran = run("-b", "127.0.0.1:1", "topic", "list")

    assert (ran.code, ran.error["code"], ran.error["retryable"]) == (6, "unavailable", True)
