import json
import uuid

import pytest

ORDERS = [{"id": "007", "name": "Zoë"}, {"id": "8", "name": "a;b"}]
COMPACT = ['{"id":"007","name":"Zoë"}', '{"id":"8","name":"a;b"}']
JSON_LINES = "\r\n\r\n".join(json.dumps(order, ensure_ascii=False) for order in ORDERS)
FILES = [
    ("jsonl", JSON_LINES.encode("utf-8-sig")),
    ("jsonl", json.dumps(ORDERS, indent=2, ensure_ascii=False).encode("utf-16")),
    ("json", json.dumps(ORDERS, ensure_ascii=False).encode()),
    ("csv", 'Orders;\r\n;\r\nid;name\r\n007;Zoë\r\n8;"a;b"\r\n'.encode("utf-8-sig")),
    ("csv", "id\tname\r007\tZoë\r8\ta;b".encode("utf-16")),
]


def pairs(run, topic):
    return [(row["key"], row["value"]) for row in run("consume", topic).rows]


@pytest.mark.parametrize(("input_format", "content"), FILES)
def test_produce_reads_saved_variants_as_the_clean_file(run, exactlog_topic, input_format, content):
    assert run("produce", exactlog_topic, "--format", input_format, "--key-field", "id", stdin=content).code == 0
    assert pairs(run, exactlog_topic) == list(zip(["007", "8"], COMPACT, strict=True))


@pytest.mark.parametrize(("input_format", "content"), FILES)
def test_journal_append_reads_saved_variants_as_the_clean_file(run, exactlog_topic, input_format, content):
    assert run("journal", "append", exactlog_topic, "a", "--format", input_format, stdin=content).code == 0
    assert [row["event"] for row in run("journal", "read", exactlog_topic, "a").rows] == ORDERS


def test_journal_append_keeps_a_one_line_array_as_one_event_unless_it_is_ambiguous(run, exactlog_topic):
    append = ("journal", "append", exactlog_topic, "a")

    assert run(*append, stdin=b"[1, 2]").code == 0
    assert run(*append, stdin=b"[{}, {}]").code == 2
    assert run(*append, "--format", "jsonl", stdin=b"[{}, {}]").code == 0
    assert [row["event"] for row in run("journal", "read", exactlog_topic, "a").rows] == [[1, 2], [{}, {}]]


def test_lines_lose_their_mark_and_line_ends_but_raw_lines_do_not(run, exactlog_topic):
    content = b"\xef\xbb\xbfa\r\n\r\nb"
    run("produce", exactlog_topic, stdin=content)
    run("produce", exactlog_topic, "--format", "raw", stdin=content + b"\xff")

    assert [value for _, value in pairs(run, exactlog_topic)] == ["a", "", "b", "\ufeffa\r", "\r", {"base64": "Yv8="}]


def test_windows_1252_needs_the_encoding_option(run, exactlog_topic):
    rejected = run("produce", exactlog_topic, stdin=b"a\nZo\xeb\n")
    run("produce", exactlog_topic, "--encoding", "windows-1252", stdin=b"Zo\xeb\n")

    assert (rejected.code, rejected.error["message"][:7]) == (2, "line 2 ")
    assert "--encoding" in rejected.error["hint"]
    assert pairs(run, exactlog_topic) == [(None, "Zoë")]


def test_key_delimiter_splits_each_line_once(run, exactlog_topic):
    run("produce", exactlog_topic, "-K", r"\t", "-Z", stdin=b"k\ta\tb\nno key\ngone\t\n")

    assert pairs(run, exactlog_topic) == [("k", "a\tb"), (None, "no key"), ("gone", None)]


@pytest.mark.parametrize(("key", "encoding"), [("k", "utf-8"), ("key", "utf-8"), ("k", "utf-16")])
def test_nul_as_key_delimiter_does_not_select_the_encoding(run, exactlog_topic, key, encoding):
    run("produce", exactlog_topic, "-K", r"\0", stdin=f"{key}\0value\n".encode(encoding))

    assert pairs(run, exactlog_topic) == [(key, "value")]


def test_json_numbers_stay_as_written_in_keys_and_values(run, exactlog_topic):
    big = "1" * 30
    run("produce", exactlog_topic, "--format", "jsonl", "--key-field", "k", stdin=f'{{"k": {big}, "v": 1.10}}'.encode())

    assert pairs(run, exactlog_topic) == [(big, f'{{"k":{big},"v":1.10}}')]


@pytest.mark.parametrize(
    "options",
    [
        ["--key-field", "id"],
        ["--format", "jsonl", "--key-field", "missing"],
        ["--format", "csv", "-K", ":"],
        ["--format", "csv", "--separator", ";;"],
        ["--format", "csv", "--json"],
        ["--encoding", "nope"],
        ["-k", "a", "-K", ":"],
        ["-o", "raw"],
        ["--timeout", "0"],
    ],
)
def test_invalid_produce_options_write_nothing(run, exactlog_topic, options):
    assert run("produce", exactlog_topic, *options, stdin=b'{"id":1}\n').code == 2
    assert pairs(run, exactlog_topic) == []


@pytest.fixture
def new_topic(exactlog_broker):
    def create(partitions=3):
        name = f"formats-{uuid.uuid4().hex[:8]}"
        exactlog_broker.create_topic(name, partitions=partitions)
        return name

    return create


RECORDS = [
    {"partition": 0, "key": {"base64": "/wA="}, "value": None, "timestamp": 0, "headers": []},
    {"partition": 1, "key": None, "value": "", "timestamp": 2**40, "headers": [["h", None], ["h", {"base64": "gA=="}]]},
    {"partition": 2, "key": "", "value": "\ufeffa\r\n\x00\x9b\u2028", "timestamp": 5, "headers": [["é", ""]]},
]


def stored(run, topic):
    rows = sorted(run("consume", topic).rows, key=lambda row: row["partition"])
    return [{name: row[name] for name in RECORDS[0]} for row in rows]


@pytest.mark.parametrize("reading", [["--json"], ["--format", "jsonl"]])
@pytest.mark.parametrize("output", ["json", "jsonl"])
def test_printed_records_are_produced_again_byte_for_byte(run, new_topic, output, reading):
    source, copy = new_topic(), new_topic()
    assert run("produce", source, "--json", "--txn", source, stdin=json.dumps(RECORDS).encode()).code == 0
    printed = run("consume", source, "-o", output, "--control", "-f", "-n", 6).out

    assert run("produce", copy, *reading, stdin=printed.encode()).code == 0
    assert stored(run, copy) == RECORDS


def test_records_for_missing_partitions_are_rejected_before_any_write(run, new_topic):
    topic, content = new_topic(1), json.dumps(RECORDS).encode()

    assert run("produce", topic, "--json", stdin=content).code == 3
    assert run("produce", topic, "--json", "--ignore-partitions", stdin=content).code == 0
    assert stored(run, topic) == [record | {"partition": 0} for record in RECORDS]


def test_interleaved_partitions_get_one_batch_each(run, new_topic):
    topic = new_topic()
    content = "".join(f'{{"partition":{index % 3},"value":"{index}"}}\n' for index in range(30))

    assert [row["records"] for row in run("produce", topic, "--json", stdin=content.encode()).rows] == [10, 10, 10]
    assert [row["value"] for row in run("consume", topic, "-p", 1).rows] == [str(index) for index in range(1, 30, 3)]


@pytest.mark.parametrize("content", [b"a\n\xff\n", b"\x1f\x8b\xff\n", "日本語\n漢字語\n".encode("utf-16-le")])
def test_lines_that_are_not_text_name_the_raw_format(run, exactlog_topic, content):
    assert "--format raw" in run("produce", exactlog_topic, stdin=content).error["hint"]
    assert pairs(run, exactlog_topic) == []
