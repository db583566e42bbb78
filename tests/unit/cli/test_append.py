"""`produce --expect-version` and `--txn-id`, which append all lines atomically in one delta version."""

import json
import re

import pytest

from exactlog.cli.commands import produce as produce_command


def values(run, topic):
    return [row["value"] for row in run("consume", topic).rows]


def test_append_writes_one_version_and_prints_its_offsets(run, exactlog_topic):
    ran = run("produce", exactlog_topic, "--expect-version", 0, stdin=b"a\nb\nc\n")

    assert (ran.code, ran.err) == (0, "")
    assert ran.rows == [
        {
            "topic": exactlog_topic,
            "partition": 0,
            "first_offset": 0,
            "last_offset": 2,
            "records": 3,
            "delta_version": 1,
        }
    ]
    assert values(run, exactlog_topic) == ["a", "b", "c"]


def test_append_output_has_the_produce_format(run, exactlog_topic):
    ran = run("produce", exactlog_topic, "--txn-id", "t", "-o", "json", stdin=b"a\n")
    table = run("produce", exactlog_topic, "--txn-id", "u", "-o", "table", stdin=b"a\n").out.splitlines()

    assert [row["delta_version"] for row in ran.value] == [1]
    assert table[0].split() == ["PARTITION", "FIRST", "OFFSET", "LAST", "OFFSET", "RECORDS", "DELTA", "VERSION"]
    assert table[1].split() == ["0", "1", "1", "1", "2"]


def test_version_conflict_names_both_versions_and_hints_at_a_retry(run, exactlog_topic):
    run("produce", exactlog_topic, "--expect-version", 0, stdin=b"a\n")

    ran = run("produce", exactlog_topic, "--expect-version", 0, stdin=b"b\n")

    assert (ran.code, ran.out) == (4, "")
    assert (ran.error["code"], ran.error["retryable"], ran.error["kafka_error"]) == ("version-conflict", False, 95)
    assert re.search(rf"{exactlog_topic}-0\b.*\b1\b.*\b0\b", ran.error["message"])
    assert "--expect-version 1" in ran.error["hint"]
    assert run("produce", exactlog_topic, "--expect-version", 1, stdin=b"b\n").code == 0
    assert values(run, exactlog_topic) == ["a", "b"]


def test_repeated_idempotency_key_appends_once(run, exactlog_topic):
    first = run("produce", exactlog_topic, "--txn-id", "t", stdin=b"a\nb\n")
    again = run("produce", exactlog_topic, "--txn-id", "t", "--expect-version", 0, stdin=b"a\nb\n")

    assert first.code == again.code == 0
    assert again.rows == first.rows
    assert values(run, exactlog_topic) == ["a", "b"]


def test_idempotency_key_with_different_lines_is_rejected(run, exactlog_topic):
    run("produce", exactlog_topic, "--txn-id", "t", stdin=b"a\n")

    ran = run("produce", exactlog_topic, "--txn-id", "t", stdin=b"b\n")

    assert (ran.code, ran.error["code"], ran.error["retryable"]) == (4, "payload-differs", False)
    assert "'t'" in ran.error["message"]
    assert values(run, exactlog_topic) == ["a"]


@pytest.fixture
def wide_topic(exactlog_broker, exactlog_topic):
    name = f"{exactlog_topic}-wide"
    exactlog_broker.create_topic(name, partitions=3)
    return name


def test_append_to_a_topic_with_several_partitions_requires_a_partition(run, wide_topic):
    unnamed = run("produce", wide_topic, "--txn-id", "t", "-k", "key", stdin=b"a\n")
    named = run("produce", wide_topic, "--txn-id", "t", "-p", 2, stdin=b"a\n")

    assert (unnamed.code, "-p" in unnamed.error["hint"]) == (2, True)
    assert named.rows[0]["partition"] == 2


def test_input_lines_may_name_the_partition_if_they_agree(run, wide_topic):
    def lines(*partitions):
        return "\n".join(json.dumps({"value": "v", "partition": partition}) for partition in partitions).encode()

    agreed = run("produce", wide_topic, "--json", "--txn-id", "t", stdin=lines(1, None, 1))
    divided = run("produce", wide_topic, "--json", "--txn-id", "u", stdin=lines(1, 2))
    overruled = run("produce", wide_topic, "--json", "--txn-id", "u", "-p", 0, stdin=lines(1, 2))

    assert (agreed.rows[0]["partition"], agreed.rows[0]["records"]) == (1, 3)
    assert divided.code == 2
    assert "2 partitions" in divided.error["message"]
    assert (overruled.rows[0]["partition"], overruled.rows[0]["records"]) == (0, 2)


@pytest.mark.parametrize("lines", [b"", b"\n\n"])
def test_empty_input_is_a_usage_error(run, exactlog_topic, lines):
    ran = run("produce", exactlog_topic, "--json", "--txn-id", "t", stdin=lines)

    assert (ran.code, ran.error["code"]) == (2, "usage")


def test_invalid_line_prevents_the_whole_append(run, exactlog_topic):
    ran = run("produce", exactlog_topic, "--json", "--txn-id", "t", stdin=b'{}\n{}\n{"value":1}\n')

    assert ran.code == 2
    assert ran.error["message"].startswith("line 3 ")
    assert values(run, exactlog_topic) == []


def test_oversized_input_is_rejected_before_it_is_fully_read(run, exactlog_topic, monkeypatch):
    monkeypatch.setattr(produce_command, "FRAME_BYTES_MAX", 3)

    ran = run("produce", exactlog_topic, "--txn-id", "t", stdin=b"ab\nc\nd\n")
    fits = run("produce", exactlog_topic, "--txn-id", "t", stdin=b"ab\nc\n")

    assert (ran.code, fits.code) == (2, 0)
    assert "3 bytes" in ran.error["message"]


def test_input_with_more_records_than_a_batch_holds_is_rejected_early(run, exactlog_topic, monkeypatch):
    monkeypatch.setattr("exactlog.cli.record_source.RECORDS_PER_BATCH_MAX", 2)

    ran = run("produce", exactlog_topic, "--txn-id", "t", stdin=b"\n\n\n")
    fits = run("produce", exactlog_topic, "--txn-id", "t", stdin=b"a\nb\n")
    plain = run("produce", exactlog_topic, stdin=b"c\nd\ne\n")

    assert (ran.code, fits.code, plain.code) == (2, 0, 0)
    assert "2 records" in ran.error["message"]
    assert len(values(run, exactlog_topic)) == 5


def test_input_too_large_for_one_batch_is_rejected_atomically(run, exactlog_broker, exactlog_topic):
    name = f"{exactlog_topic}-narrow"
    exactlog_broker.create_topic(name, config={"max.message.bytes": 100})

    ran = run("produce", name, "--txn-id", "t", stdin=b"0123456789\n" * 10)

    assert (ran.code, ran.error["kafka_error"]) == (1, 10)
    assert values(run, name) == []


def test_append_does_not_create_a_missing_topic(run):
    assert run("produce", "there-is-no-such-topic", "--txn-id", "t", stdin=b"a\n").code == 3
    assert run("produce", "there-is-no-such-topic", "--txn-id", "t", "-p", 0, stdin=b"a\n").code == 3


@pytest.mark.parametrize("version", ["-1", "x"])
def test_invalid_expected_version_is_a_usage_error(run, exactlog_topic, version):
    assert run("produce", exactlog_topic, "--expect-version", version, stdin=b"a\n").code == 2
