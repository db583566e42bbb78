import io
import json
import logging
import re
import socket
import sys

import pytest

from exactlog.cli import client as client_module
from exactlog.cli import progress
from exactlog.cli.commands import topic as topic_module
from exactlog.cli.formats.log_lines import EscapingFormatter
from exactlog.cli.main import main
from exactlog.cli.settings import Settings

HOSTILE = "a\x1b]0;x\x07\x9b2J\x7f\u202e\r"
CONTROLS = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]")


@pytest.fixture
def topic(run, exactlog_topic):
    records = [
        {"key": "k", "value": "one", "timestamp": 5, "headers": [["h", "1"], ["n", None]]},
        {"timestamp": 6},
        {"value": "Zoë 日本", "timestamp": 7},
    ]
    run("produce", exactlog_topic, "--json", stdin=json.dumps(records).encode())
    return exactlog_topic


def redirect(monkeypatch, encoding):
    stream = io.TextIOWrapper(io.BytesIO(), encoding=encoding)
    monkeypatch.setattr(sys, "stdout", stream)
    return stream.buffer


def test_raw_output_has_only_the_values(run, topic):
    assert run("consume", topic, "-o", "raw").out == "one\n\nZoë 日本\n"


def test_raw_output_to_a_pipe_is_byte_exact(run, exactlog_topic, monkeypatch):
    run("produce", exactlog_topic, "--format", "raw", stdin=b"\xff\x1b\r\n")
    written = redirect(monkeypatch, "ascii")

    assert (main(["consume", exactlog_topic, "-o", "raw"]), written.getvalue()) == (0, b"\xff\x1b\r\n")


def test_format_string_prints_each_field(run, topic):
    ran = run("consume", topic, "-n", 2, "--format", r"%t/%p@%o %d %k=%v %K %S [%h] %v{hex} 100%%\n")

    assert ran.out == f"{topic}/0@0 5 k=one 1 3 [h=1,n=NULL] 6f6e65 100%\n{topic}/0@1 6 = -1 -1 []  100%\n"


@pytest.mark.parametrize("template", ["%z", "%", "%v{rot13}", "json"])
def test_invalid_format_string_is_rejected(run, exactlog_topic, template):
    assert run("consume", exactlog_topic, "--format", template).code == 2


def test_last_records_skip_markers_and_aborted_records(run, exactlog_topic):
    run("produce", exactlog_topic, "--txn", exactlog_topic, "--batch", 1, stdin=b"a\nb\nc\n")
    run("produce", exactlog_topic, "--txn", exactlog_topic, "--abort-after", 5, stdin=b"x\n" * 5)
    run("consume", exactlog_topic, "--control", "-f", "--to", 12)  # waits for the last marker

    def last(*options):
        return run("consume", exactlog_topic, "--format", "%v", "--from", *options).out

    assert [last(-1), last(-2), last(-99), last("-0"), last(-1, "--to", 4)] == ["c", "bc", "abc", "", "b"]


def test_several_topics_are_read_with_and_without_a_group(run, topic):
    other = f"{topic}-other"
    run("produce", other, stdin=b"x\n")
    expected = sorted([topic] * 3 + [other])

    assert (
        sorted(line.split()[0] for line in run("consume", topic, other, "-o", "table").out.splitlines()[1:]) == expected
    )
    assert sorted(row["topic"] for row in run("consume", topic, other, "-g", topic).rows) == expected
    assert run("consume", topic, other, "-g", topic).rows == []


def test_trim_deletes_only_with_confirmation_and_within_the_log(run, topic):
    assert run("topic", "trim", topic, "--to", 2).code == 2
    assert run("topic", "trim", topic, "--to", 4, "--yes").code == 2
    assert run("topic", "trim", topic, "--to", "end", "--dry-run").value[0]["log_start_offset"] == 3
    assert len(run("consume", topic).rows) == 3

    assert run("topic", "trim", topic, "--to", "@7", "--yes").value[0]["log_start_offset"] == 2
    assert [row["offset"] for row in run("consume", topic, "--from", -9).rows] == [2]


def test_cluster_info_lists_the_broker(run, exactlog_broker):
    [broker] = run("cluster", "info").value["brokers"]

    assert f"{broker['host']}:{broker['port']}" == exactlog_broker.bootstrap_servers


@pytest.mark.parametrize("options", [["-o", "table"], ["-o", "json"], ["-o", "raw"], ["--format", r"%k %v %h\n"]])
def test_control_characters_of_records_never_reach_a_terminal(run, exactlog_topic, monkeypatch, options):
    record = {"key": HOSTILE, "value": HOSTILE, "headers": [[HOSTILE, HOSTILE]]}
    run("produce", exactlog_topic, "--json", stdin=json.dumps(record).encode())
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)

    shown = run("consume", exactlog_topic, *options).out

    assert "0;x" in shown
    assert not CONTROLS.search(shown)


@pytest.mark.parametrize("output", ["table", "json"])
@pytest.mark.parametrize("name", [HOSTILE, "Zo\udceb"])
def test_errors_escape_control_characters_and_undecodable_names(run, output, name):
    ran = run("group", "describe", name, "-o", output)

    assert ran.code in {1, 3}
    assert "unexpected" not in ran.err
    assert not CONTROLS.search(ran.err)


def test_log_line_escapes_control_characters_and_newlines():
    record = logging.makeLogRecord({"msg": "group %s", "args": ("a\x1b\nb",)})

    assert EscapingFormatter().format(record) == r"group a\x1b\nb"


@pytest.mark.parametrize("encoding", ["ascii", "cp1252"])
def test_output_survives_an_encoding_that_lacks_a_character(topic, monkeypatch, encoding):
    written = redirect(monkeypatch, encoding)

    assert [main(["consume", topic, "--from", "2", "-o", output]) for output in ("jsonl", "table")] == [0, 0]
    as_json, _, as_table = written.getvalue().splitlines()
    assert json.loads(as_json)["value"] == "Zoë 日本"
    assert as_table.endswith(rb"\u65e5\u672c")


def test_unexpected_exception_has_a_traceback_only_on_request(run, monkeypatch):
    monkeypatch.setattr(topic_module, "run_with_client", lambda *_: 1 / 0)

    ran = run("topic", "list")

    assert (ran.code, ran.error["code"]) == (1, "internal-error")
    assert "Traceback" in run("topic", "list", "-v").err


def test_host_name_that_the_resolver_cannot_encode_is_a_usage_error(run):
    assert run("-b", "a..b:1", "topic", "list").error["code"] == "invalid-url"


def test_refused_connection_does_not_wait_for_the_deadline(run, monkeypatch):
    monkeypatch.setattr(client_module, "DEADLINE_MS", 3_600_000)
    monkeypatch.setattr(client_module, "FIRST_CONNECTION_MS", 0)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        ran = run("-b", f"127.0.0.1:{unused.getsockname()[1]}", "topic", "list")

    assert (ran.code, ran.error["code"], ran.error["retryable"]) == (6, "unavailable", True)


@pytest.mark.parametrize("command", [["topic", "list"], ["wal", "regions"], ["journal", "pointer", "t", "a"]])
def test_timeout_limits_the_wait_for_a_silent_broker(run, monkeypatch, command):
    monkeypatch.setattr(client_module, "DEADLINE_MS", 3_600_000)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        ran = run("-b", f"127.0.0.1:{silent.getsockname()[1]}", *command, "--timeout", "0.05")

    assert ran.code == 6
    assert "50 ms" in ran.error["message"]


def test_progress_is_drawn_only_on_a_terminal_and_then_erased(capsys, monkeypatch):
    monkeypatch.setattr(progress, "DELAY_S", 0)

    def drawn(settings):
        with progress.Progress.of(settings, "records", total=8) as bar:
            bar.update(1_000, done=2)
        return capsys.readouterr().err

    assert drawn(Settings()) == ""
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert drawn(Settings(quiet=True)) == ""
    assert re.fullmatch(r"\r\[#{6}\.{18}\]  25%  1,000 records.*\r +\r", drawn(Settings()))
