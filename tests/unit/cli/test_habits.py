"""The command line's help, and what it does with the habits of Kafka's tools, rpk and kcat."""

import os
import shlex
import sys

import click
import pytest

from exactlog.cli.guidance import EXAMPLES, example_lines
from exactlog.cli.main import COMMANDS, main


def values(ran):
    assert ran.code == 0, ran.err
    return [row["value"] for row in ran.rows]


def test_each_argument_is_one_record(run, exactlog_topic):
    given = ["hello world", "two\nlines", "", "a." * 500]

    assert run("produce", exactlog_topic, *given, stdin=b"unread").err == ""
    run("produce", exactlog_topic, '{\n "id": 7\n}', "--format", "json", "--key-field", "id")

    consumed = run("consume", exactlog_topic)
    assert values(consumed) == [*given, '{"id":7}']
    assert consumed.rows[-1]["key"] == "7"


@pytest.mark.parametrize("arguments", [[__file__], ["-"], ["hello", "--file", __file__]], ids=["file", "dash", "both"])
def test_file_name_is_not_written_as_a_value(run, exactlog_topic, arguments):
    ran = run("produce", exactlog_topic, *arguments)

    assert (ran.code, "--file" in ran.err) == (2, True)
    assert values(run("consume", exactlog_topic)) == []


def test_produce_reports_a_topic_only_when_it_creates_it(run, exactlog_topic):
    topic = f"{exactlog_topic}-new"

    messages = [run("produce", topic, stdin=lines).err for lines in (b"", b"a", b"b")]

    assert messages == ["", f"created topic {topic} with 1 partition(s)\n", ""]


@pytest.mark.parametrize(("name", "advice"), [("a.json", "--format json"), ("A.CSV", "--format csv")])
def test_produce_reports_a_structured_file_that_it_reads_as_lines(run, exactlog_topic, tmp_path, name, advice):
    (tmp_path / name).write_text("1\n2\n")

    assert advice in run("produce", exactlog_topic, "--file", tmp_path / name).err
    assert run("produce", exactlog_topic, "--file", tmp_path / name, "--format", "lines").err == ""
    assert values(run("consume", exactlog_topic)) == ["1", "2", "1", "2"]


def test_produce_says_that_it_waits_for_a_terminal(run, exactlog_topic, monkeypatch, capsys):
    ours, theirs = os.openpty()
    with os.fdopen(ours, "wb", buffering=0) as keyboard, os.fdopen(theirs) as terminal:
        monkeypatch.setattr(sys, "stdin", terminal)
        keyboard.write(b"typed\n\x04")

        assert main(["produce", exactlog_topic]) == 0

    assert "Ctrl-D" in capsys.readouterr().err
    assert values(run("consume", exactlog_topic)) == ["typed"]


def test_consume_takes_the_positions_of_other_tools(run, exactlog_broker, exactlog_topic):
    run("produce", exactlog_topic, "a", "--bootstrap-server", exactlog_broker.bootstrap_servers)

    assert values(run("consume", exactlog_topic, "--from-beginning")) == ["a"]
    assert values(run("consume", exactlog_topic, "--from", "earliest", "--to", "latest")) == ["a"]
    assert "--follow" in run("consume", exactlog_topic, "--from", "latest").err
    assert run("consume", exactlog_topic, "--from", "latest", "--from-beginning").code == 2


def test_setting_in_milliseconds_takes_a_duration(run, exactlog_topic):
    topic = f"{exactlog_topic}-new"

    run("topic", "create", topic, "-c", "retention.ms=30d")
    run("topic", "alter", topic, "-c", "segment.ms=1h30m", "-c", "retention.bytes=100m")

    configs = {each["name"]: each["value"] for each in run("topic", "describe", topic).value["configs"]}
    assert (configs["retention.ms"], configs["segment.ms"]) == ("2592000000", "5400000")
    assert configs["retention.bytes"] == "100000000"
    assert run("topic", "alter", topic, "-c", "retention.bytes=100h").code != 0


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("topics list", "`exactlog topic`"),
        ("help prodcue", "`exactlog produce`"),
        ("version", "`exactlog --version`"),
        ("topic ls", "`exactlog topic list`"),
        ("topic --list", "`exactlog topic list`"),
        ("topic consume orders", "`exactlog consume`"),
        ("pipeline exprot", "`exactlog pipeline export`"),
        ("user xyz", "add, delete, list"),
        ("-C -t orders", "`exactlog consume`"),
        ("consume --topic orders", "`exactlog consume orders`"),
        ("consume orders --max-messages 1", "Use --count"),
        ("consume orders --property print.key=true", "Use --format"),
        ("consume orders -f %s", "Use --format"),
        ("consume orders -o beginning", "Use --from"),
        ("topic alter orders --set retention.ms=1", "Use --config"),
        ("topic alter orders --delete-config retention.ms", "Use --config KEY="),
        ("group reset-offsets billing orders --to-earliest", "--to earliest"),
    ],
)
def test_unknown_command_or_option_gets_a_suggestion(run, typed, advice):
    ran = run(*typed.split())

    assert ran.code == 2
    assert advice in ran.error["message"] + ran.error["hint"]


@pytest.mark.parametrize("typed", ["help", "help topic", "topic help", "help topic create", "topic help create"])
def test_help_command_prints_the_same_as_the_option(run, typed):
    ran = run(*typed.split())

    assert (ran.code, ran.out) == (0, run(*typed.replace("help", "").split(), "--help").out)


def test_help_has_whole_summaries_and_lists_the_global_options_once(run):
    assert "--command-config" in run("--help").out
    for name in COMMANDS:
        text = run(name, "--help").out
        assert "--command-config" not in text
        assert "..." not in text.partition("Commands:")[2]


def test_help_starts_with_examples_that_the_command_accepts(run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data" / "topic=orders-part=0").mkdir(parents=True)
    for name in ("orders.csv", "order.avsc", "events.jsonl", "keys.txt"):
        (tmp_path / name).touch()
    monkeypatch.setattr(click.Command, "invoke", lambda command, context: None)  # parses, but runs nothing

    for path in EXAMPLES:
        lines = example_lines(f"exactlog {path}".strip())
        assert run(*path.split(), "--help").out.split("\n\n")[1].split("\n  ") == ["Examples:", *lines]
        for line in lines:
            assert run(*shlex.split(line)[1:]).code == 0, line


def test_list_setting_takes_the_brackets_of_kafkas_tools(run, exactlog_topic):
    run("topic", "alter", exactlog_topic, "-c", "cleanup.policy=[compact,delete]")

    configs = {each["name"]: each["value"] for each in run("topic", "describe", exactlog_topic).value["configs"]}
    assert configs["cleanup.policy"] == "compact,delete"
