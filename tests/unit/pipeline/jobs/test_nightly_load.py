"""A load that runs again and again: new options, changed and unfinished files, event times and retention."""

import json
import re
from datetime import UTC, date, datetime

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from exactlog.cli.main import main
from exactlog.inputs.reader import InputReader
from exactlog.pipeline import read_arrow
from exactlog.testing import Broker, ErrorCode
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.written_topics import committed_in
from tests.support.wrong_clock import with_client

DAY_MS = 86_400_000
MORNING = datetime(2024, 1, 15, 8, 30, tzinfo=UTC)


class Landing:
    """A directory, and the topic `t` that it is loaded into."""

    def __init__(self, broker, path, capsys):
        self.broker = broker
        self.path = path
        self.messages = ""
        self._capsys = capsys

    def put(self, name, content):
        if name.endswith(".parquet"):
            pq.write_table(pa.table({"at": content}), self.path / name)
        else:
            (self.path / name).write_text(content)

    def load(self, *options, sources=("",)):
        """Return the number of written records, or the error."""
        paths = [str(self.path / each) for each in sources]
        has_failed = main(["-b", self.broker.bootstrap_servers, "pipeline", "load", *paths, "t", "--json", *options])
        if with_client(self.broker, lambda client: client.list_topics()):
            committed_in(self.broker.bootstrap_servers, "t")  # This waits for the markers.
        report, self.messages = self._capsys.readouterr()
        return json.loads(self.messages.splitlines()[-1])["error"] if has_failed else json.loads(report)["records"]

    def values(self):
        return [json.loads(each.value) for each in self.broker.records("t")]


@pytest.fixture
def landing(tmp_path, capsys):
    with Broker(config=KAFKA_EXPIRY | {"in.memory": True}) as broker:
        yield Landing(broker, tmp_path, capsys)


def test_changed_file_that_is_loaded_as_new_is_not_mistaken_for_its_namesake(landing):
    for day in "12":
        (landing.path / day).mkdir()
        landing.put(f"{day}/fees.jsonl", f'{{"n":{day}}}')
        landing.load("--by-path", sources=[day])
    landing.put("2/fees.jsonl", '{"n":3}')

    assert landing.load("--new", sources=["2/fees.jsonl"]) == 1
    assert landing.messages == ""


def test_equal_files_of_two_partitions_are_loaded_and_both_are_recognized_after_a_move(landing):
    for day in "12":
        (landing.path / f"a/day={day}").mkdir(parents=True)
        landing.put(f"a/day={day}/fees.csv", "n\n5\n")
    assert landing.load(sources=["a"]) == 2

    (landing.path / "a").rename(landing.path / "b")

    assert [landing.load(sources=[each])["code"] for each in ("b", "b/day=1")] == ["input-changed"] * 2
    assert [landing.load("--moved", sources=["b"]), landing.load(sources=["b"])] == [0, 0]
    assert landing.values() == [{"n": "5", "day": "1"}, {"n": "5", "day": "2"}]


def test_other_options_apply_only_to_new_files(landing):
    landing.put("1.csv", "n\n5\n")
    landing.load("--infer-types")
    landing.put("2.csv", "n\nNA\n")

    assert [landing.load(*options) for options in (["--null", "NA"], ["--null", "-", "--new"], [])] == [1, 0, 0]
    assert landing.values() == [{"n": 5}, {"n": None}]


def test_file_in_which_a_wrong_option_found_no_rows_is_loaded_without_it(landing):
    landing.put("1.csv", "n\nx\n")

    assert [landing.load("--skip-lines", "1"), landing.load()] == [0, 1]


def test_changed_file_fails_the_run_after_the_others_are_loaded(landing):
    landing.put("1.jsonl", "1")
    landing.load()
    landing.put("1.jsonl", "1\n9")
    landing.put("2.jsonl", "2")

    assert landing.load()["code"] == "input-changed"
    assert landing.values() == [1, 2]


def test_skipped_file_is_not_parsed(landing, monkeypatch):
    landing.put("1.csv", "n\n5\n")
    landing.load("--infer-types")
    monkeypatch.delattr(InputReader, "chunks")

    assert landing.load("--infer-types") == 0


@pytest.mark.parametrize("suffix", [".part", ".TMP", "._COPYING_", ".3fA9c01B"])
def test_unfinished_upload_is_loaded_once_under_its_final_name(landing, caplog, suffix):
    landing.put(f"1.jsonl{suffix}", "1")
    assert [landing.load(), landing.load("--format", "jsonl"), landing.load(sources=["*.jsonl"])] == [0, 0, 0]
    assert suffix in caplog.text

    (landing.path / f"1.jsonl{suffix}").rename(landing.path / "1.jsonl")
    assert landing.load() == 1


def test_pattern_can_ask_for_temporary_names(landing):
    landing.put("1.tmp", "1")

    assert landing.load("--format", "jsonl", sources=["*.tmp"]) == 1


def test_created_topic_keeps_its_rows(landing):
    landing.put("1.jsonl", "1")
    landing.load()
    landing.broker.clock.advance_ms(400 * DAY_MS)

    assert landing.values() == [1]


def test_load_that_may_not_create_the_topic_warns_and_continues(landing, caplog):
    landing.put("1.jsonl", "1")
    with landing.broker.faults.fail("CreateTopics", ErrorCode.POLICY_VIOLATION):
        assert landing.load() == 1

    assert "retention.ms=-1" in caplog.text


def test_expired_file_is_reloaded_once_and_only_if_named_alone_with_the_flag(landing):
    def trim(offset):
        assert main(["-b", landing.broker.bootstrap_servers, "topic", "trim", "t", "--to", offset, "--yes"]) == 0
        landing._capsys.readouterr()

    landing.put("1.jsonl", "1\n2")
    landing.put("2.jsonl", "3")
    landing.load()
    trim("1")
    assert landing.load("--new", sources=["1.jsonl"]) == 0
    trim("2")

    assert landing.load(sources=["1.jsonl"]) == 0
    assert "--new" in landing.messages
    for sources in ([""], ["1.*"], ["1.jsonl", "2.jsonl"], ["2.jsonl"]):
        assert landing.load("--new", sources=sources) == 0
    assert [landing.load("--new", sources=["1.jsonl"]) for _ in range(2)] == [2, 0]
    assert landing.values() == [3, 1, 2]


def test_old_events_warn_and_can_be_reloaded_after_retention_deleted_them(landing, caplog):
    landing.broker.create_topic("t", 3)
    landing.put("1.csv", "at\n2024-01-15\n")
    landing.load("--timestamp-field", "at")
    assert "1 row(s) written to topic t" in caplog.text
    landing.broker.clock.advance_ms(8 * DAY_MS)

    assert landing.load("--new", sources=["1.csv"]) == 1


@pytest.mark.parametrize(
    ("name", "content", "options"),
    [
        ("a.csv", "at\n2024-01-15T09:30:00+01:00\n", ["--infer-types"]),
        ("a.csv", "at\n15.01.2024 09:30\n", ["--timestamp-format=dd.MM.yyyy HH:mm", "--time-zone=Europe/Berlin"]),
        ("a.csv", "at\n1705307400000\n", ["--timestamp-format=epoch-millis"]),
        ("a.jsonl", '{"at": 1705307400.0}', ["--timestamp-format=epoch-seconds"]),
        ("a.parquet", pa.array([1705307400 * 10**9 + 1], pa.timestamp("ns", "Asia/Tokyo")), []),
        ("a.parquet", pa.array([1705311000 * 10**9], pa.timestamp("ns")), ["--time-zone=Europe/Berlin"]),
    ],
)
def test_timestamp_field_gives_the_time_of_the_record(landing, name, content, options):
    landing.put(name, content)

    assert landing.load("--timestamp-field", "at", *options) == 1
    assert landing.broker.records("t")[0].timestamp_ms == MORNING.timestamp() * 1000


def test_since_and_until_select_by_the_timestamp_field(landing):
    landing.put("a.parquet", [date(2024, 1, day) for day in (3, 1, 2)])
    landing.load("--timestamp-field", "at")

    read = read_arrow(bootstrap=landing.broker.bootstrap_servers, topics=["t"], since="2024-01-02", until="2024-01-03")

    assert pa.table(read)["offset"].to_pylist() == [2]


@pytest.mark.parametrize(
    ("name", "content", "row"),
    [
        ("a.csv", "id,at\n1,2024-01-15\n2,\n", "line 3"),
        ("a.csv", "id,at\n1,2024-01-15\n2,01/02/2024\n", "line 3"),
        ("a.jsonl", '{"at": "2024-01-15"}\n{}', "line 2"),
        ("a.jsonl", '{"at": "2024-01-15"}\n{"at": 1705307400}', "line 2"),
        ("a.parquet", [MORNING, None], "row 2"),
    ],
)
def test_row_without_a_readable_time_is_named(landing, name, content, row):
    landing.put(name, content)

    assert landing.load("--timestamp-field", "at")["message"].startswith(f"{row} has ")


@pytest.mark.parametrize(
    ("content", "first", "advice"),
    [
        ("n\tprice\n1.234\t3\n7\t12,50\n", "1.234", "pass --decimal-comma\n"),
        ("n;id\n1.234;1\n", "1.234", "pass --decimal-comma or --thousands-comma\n"),
        ("n;id\n1,234;1\n", "1,234", "pass --decimal-comma or --thousands-comma\n"),
        ("n,id\n01/02/2024,1\n", "01/02/2024", "pass --date-format 'dd/MM/yyyy' or --date-format 'MM/dd/yyyy'\n"),
        ("n;price\n1.234;3\n7;12,50\n", 1234, "pass --decimal-comma\n"),
        ("n;price\n1,234;1,300.25\n", 1234, "pass --thousands-comma\n"),
        ('n,price\n"101,102",12.5\n', "101,102", "pass --thousands-comma\n"),
        ("n;a;b\n1.234;12,50;52.52\n", "1.234", "pass --decimal-comma or --thousands-comma\n"),
        ("n,due\n01/02/2024,12/31/2024\n", "2024-01-02", "pass --date-format 'MM/dd/yyyy'\n"),
        ("n,a,b\n01/02/2024,12/31/2024,31/12/2024\n", "01/02/2024", " or --date-format 'MM/dd/yyyy'\n"),
        ("n,id\n24/01/15,1\n", "24/01/15", "pass --date-format"),
        ("n;price\n1.234;12.50\n", 1.234, None),
        ("n;price\n1.234;12,50\n0.123;1\n", 1.234, "pass --decimal-comma\n"),
        ("n,phone\n1.234,555 123 456\n", 1.234, None),
    ],
)
def test_ambiguous_column_stays_text_unless_the_file_settles_it(landing, content, first, advice):
    landing.put("a.csv", content)

    landing.load("--infer-types")

    assert landing.values()[0]["n"] == first
    assert advice in landing.messages if advice else "column" not in landing.messages


def test_notation_follows_the_last_row_of_a_long_file(landing):
    times = [f"01/02/2024 {minute // 60}:{minute % 60:02}" for minute in range(1_200)]
    landing.put("a.csv", "\n".join(["at", *times, "13/02/2024 10:00"]))

    landing.load("--infer-types")

    assert landing.values()[0] == {"at": "2024-02-01T00:00:00"}
    assert "pass --timestamp-format 'dd/MM/yyyy HH:mm'\n" in landing.messages


def test_desktop_files_are_skipped(landing):
    for name in ("a.csv", "~$a.xlsx", "Thumbs.db", "desktop.ini"):
        landing.put(name, "n\n1\n")

    assert landing.load() == 1


def times_in(landing):
    return read_arrow(bootstrap=landing.broker.bootstrap_servers).read_all()["timestamp"].to_pylist()


def test_timestamp_field_uses_the_notation_that_the_file_proves(landing):
    landing.put("a.csv", "id,at\n1,02/01/2024 08:30\n2,15/01/2024 08:30\n")

    assert landing.load("--infer-types", "--timestamp-field=at") == 2
    assert times_in(landing) == [MORNING.replace(day=2), MORNING]


def test_repeated_hour_is_loaded_with_a_warning_and_a_skipped_hour_is_named(landing, caplog):
    options = ("--timestamp-field=at", "--time-zone=Europe/Berlin")
    landing.put("a.csv", "id,at\n1,2024-10-27 02:30:00\n")

    assert landing.load(*options) == 1
    assert "occur twice" in caplog.text
    assert times_in(landing) == [datetime(2024, 10, 27, 0, 30, tzinfo=UTC)]

    landing.put("b.csv", "id,at\n1,2024-03-31 02:30:00\n")
    assert "summer time" in landing.load(*options)["message"]


@pytest.mark.parametrize("options", [[], ["--timestamp-field=at"]])
def test_repeated_hour_keeps_the_type_of_its_column(landing, options):
    landing.put("a.csv", "id,at\n1,27.10.2024 02:30\n2,27.10.2024 12:00\n")

    landing.load("--timestamp-format=dd.MM.yyyy HH:mm", "--time-zone=Europe/Berlin", *options)

    assert [row["at"] for row in landing.values()] == ["2024-10-27T00:30:00Z", "2024-10-27T11:00:00Z"]
    assert "'27.10.2024 02:30' occur twice" in landing.messages


def test_skipped_hour_leaves_its_column_as_text(landing):
    landing.put("a.csv", "id,at\n1,2024-10-27 02:30\n2,2024-03-31 02:30\n")

    landing.load("--time-zone=Europe/Berlin")

    assert [row["at"] for row in landing.values()] == ["2024-10-27 02:30", "2024-03-31 02:30"]
    assert "occur twice" not in landing.messages


@pytest.mark.parametrize(
    ("cell", "hour"),
    [("2024-01-15 8:30:00", 8), ("1/15/24 8:30 PM", 20), ("1/15/2024, 12:30:00\u202fAM", 0), ("15.01.2024, 08:30", 8)],
)
def test_hint_for_a_spreadsheet_time_names_a_pattern_that_loads_it(landing, cell, hour):
    landing.put("a.csv", f'id,at\n1,"{cell}"\n')

    (pattern,) = re.findall(r"--timestamp-format '(.*?)'", landing.load("--timestamp-field=at")["hint"])

    assert landing.load("--timestamp-field=at", "--timestamp-format", pattern) == 1
    assert times_in(landing) == [MORNING.replace(hour=hour)]
