"""`exactlog journal`, against a real broker and a store in a file."""

import asyncio
import io
import json
import os
import signal
import subprocess
import sys

import httpx2
import pytest

from demo.ports import reserve_ports
from exactlog.cli.main import main
from exactlog.client.adapters import connect
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import Journals
from exactlog.testing import Broker
from tests.support.waiting import wait_until


@pytest.fixture
def run(broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("EXACTLOG_BOOTSTRAP", broker.bootstrap_servers)
    monkeypatch.setenv("EXACTLOG_JOURNAL_STORE", f"sqlite:///{tmp_path / 'journals.db'}")

    def run_main(*arguments, stdin=b""):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        code = main(["journal", *map(str, arguments)])
        captured = capsys.readouterr()
        return code, captured.out, captured.err

    return run_main


def value(ran):
    code, out, err = ran
    assert code == 0, err
    return json.loads(out)


def rows(ran):
    code, out, err = ran
    assert code == 0, err
    return [json.loads(line) for line in out.splitlines()]


def test_queries_list_ids_read_backwards_and_read_by_tag(run, topic):
    value(run("append", topic, "a", stdin=b"1\n2\n"))
    value(run("append", topic, "b\x1b[2J", "--tag", "red", stdin=b"3\n"))
    value(run("append", topic, "a", "--tag", "red", stdin=b"4\n"))

    assert rows(run("ids", topic)) == [{"id": "a"}, {"id": "b\x1b[2J"}]
    assert [row["event"] for row in rows(run("read", topic, "a", "--backwards", "--limit", 2))] == [4, 2]
    assert [(row["id"][0], row["event"]) for row in rows(run("read-tagged", topic, "red"))] == [("b", 3), ("a", 4)]
    assert "\x1b" not in run("ids", topic, "-o", "table")[1] + run("read-tagged", topic, "red", "-o", "table")[1]


def test_appended_events_are_read(run, topic):
    told = value(run("append", topic, "order-7", "--tag", "x", "--metadata", "[1]", stdin=b'{"placed":3}\n"text"\n'))
    assert told["seq_nr"] == 2
    value(run("append", topic, "order-7", "--format", "lines", "--expect", 2, "-H", "k=v", stdin=b"plain\n"))

    found = rows(run("read", topic, "order-7"))
    assert [(row["seq_nr"], row["event"]) for row in found] == [(1, {"placed": 3}), (2, "text"), (3, "plain")]
    assert (found[0]["tags"], found[0]["metadata"], found[2]["headers"]) == (["x"], [1], {"k": "v"})
    assert [row["seq_nr"] for row in rows(run("read", topic, "order-7", "--from", 2, "--to", 2))] == [2]
    assert value(run("pointer", topic, "order-7"))["seq_nr"] == 3
    assert run("read", topic, "order-7", "-o", "table")[1].splitlines()[1].endswith('{"placed":3}')


def test_conflict_exits_with_code_4(run, topic):
    value(run("append", topic, "a", "--format", "lines", stdin=b"x\n"))
    code, _, err = run("append", topic, "a", "--format", "lines", "--expect", "none", stdin=b"y\n")
    assert code == 4
    assert json.loads(err)["error"]["code"] == "version-conflict"


@pytest.mark.parametrize(
    "arguments",
    [
        ("append", "a", "--expect", "some"),
        ("append", "a"),
        ("append", "a", "--metadata", "{"),
        ("read", "a", "--from", "0"),
        ("read", "a", "--from", "3", "--to", "2"),
        ("delete", "a", "--to", "1"),
        ("delete", "a", "--to", "0", "--yes"),
        ("purge", "a"),
    ],
)
def test_invalid_usage_is_reported(run, topic, arguments):
    code, _, err = run(arguments[0], topic, *arguments[1:])
    assert code == 2
    assert json.loads(err)["error"]["hint"] is not None


def test_invalid_json_line_rejects_whole_append(run, topic):
    code, _, _ = run("append", topic, "a", stdin=b"1\nno json\n")
    assert code == 2
    assert value(run("pointer", topic, "a"))["seq_nr"] is None


def test_snapshot_delete_and_purge_commands_take_effect(run, topic):
    value(run("append", topic, "a", "--format", "lines", stdin=b"1\n2\n3\n"))
    assert value(run("snapshot", topic, "a", "--take", "--seq-nr", 2, stdin=b'{"sum":3}'))["seq_nr"] == 2
    assert value(run("snapshot", topic, "a")) == {"seq_nr": 2, "state": {"sum": 3}}
    assert value(run("delete", topic, "a", "--to", 2, "--yes"))["offset"] > 0
    assert [row["seq_nr"] for row in rows(run("read", topic, "a"))] == [3]
    assert run("purge", topic, "a", "--expect", 7, "--yes")[0] == 4
    value(run("purge", topic, "a", "--yes"))
    assert value(run("pointer", topic, "a"))["seq_nr"] is None
    assert value(run("snapshot", topic, "a")) == {"seq_nr": None}


@pytest.mark.slow
def test_erase_command_needs_yes_and_reports_the_rewritten_appends(run, topic, tmp_path):
    value(run("append", topic, "a", "--format", "lines", stdin=b"1\n2\n"))
    assert run("erase", topic, "a")[0] == 2
    assert run("erase", topic, "a", "--yes", "--store", f"sqlite:///{tmp_path / 'typo.db'}")[0] == 2
    assert not (tmp_path / "typo.db").exists()
    assert value(run("erase", topic, "a", "--to", 1, "--yes")) == {"rewritten_appends": 1}
    assert [row["seq_nr"] for row in rows(run("read", topic, "a"))] == [2]
    assert value(run("erase", topic, "a", "--yes")) == {"rewritten_appends": 1}
    assert value(run("pointer", topic, "a"))["seq_nr"] is None


@pytest.mark.slow
def test_replicate_runs_until_interrupted(run, topic, tmp_path):
    value(run("append", topic, "a", "--format", "lines", "--expire-after", "1 ms", stdin=b"1\n2\n"))
    assert [row["offset_lag"] for row in value(run("lag", "--topic-prefix", topic))] == [1]
    command = [sys.executable, "-m", "exactlog.cli.main", "journal", "replicate", "--topic-prefix", topic]
    replicator = subprocess.Popen([*command, "--skip", f"{topic}:0:999"], env=dict(os.environ))
    try:
        wait_until(
            lambda: replicator.poll() is not None or not value(run("lag", "--topic-prefix", topic))[0]["offset_lag"]
        )
        assert replicator.poll() is None
    finally:
        replicator.send_signal(signal.SIGTERM)
        assert replicator.wait(30) == 130
    assert [row["topic"] for row in value(run("lag"))] == [topic]
    assert [row["event"] for row in rows(run("read", topic, "a"))] == ["1", "2"]
    assert value(run("purge-expired", "--topic", topic)) == {"purges": 1}
    assert value(run("pointer", topic, "a"))["seq_nr"] is None


def test_malformed_skip_is_rejected(run):
    assert run("replicate", "--skip", "topic")[0] == 2


@pytest.mark.slow
def test_replicate_purges_expired_journals_periodically(run, topic):
    value(run("append", topic, "a", "--expire-after", "1 ms", stdin=b"1\n"))
    value(run("append", topic, "b", stdin=b"1\n"))
    command = [sys.executable, "-m", "exactlog.cli.main", "journal", "replicate", "--topic-prefix", topic]
    replicator = subprocess.Popen([*command, "--purge-expired-every", "0.1"], env=dict(os.environ))
    try:
        wait_until(lambda: replicator.poll() is not None or value(run("pointer", topic, "a"))["seq_nr"] is None)
        assert replicator.poll() is None
    finally:
        replicator.send_signal(signal.SIGTERM)
        assert replicator.wait(30) == 130
    assert value(run("pointer", topic, "b"))["seq_nr"] == 1


def test_accept_log_clears_head_lost_only_with_yes(run, topic, log_url):
    lost = value(run("append", topic, "a", stdin=b"1\n"))["offset"]
    value(run("append", topic, "b", stdin=b"2\n"))

    async def trim():
        async with connect(log_url) as client:
            await client.delete_records({TopicPartition(topic, 0): lost + 1})

    asyncio.run(trim())
    assert run("accept-log", topic)[0] == 2
    assert run("read", topic, "b")[0] == 7
    assert value(run("accept-log", topic, "--accept-loss")) == [{"partition": 0, "first": 0, "last": lost}]
    assert run("accept-log", topic, "--accept-loss", "gaps")[0] == 0
    assert [row["event"] for row in rows(run("read", topic, "b"))] == [2]


def test_copy_snapshots_fills_the_store_from_another_one(run, topic, log_url, tmp_path):
    old = f"sqlite:///{tmp_path}/old.db"
    with Journals.open_sync(log_url, store=old) as journals:
        journals[topic, "a"].append([5])
        journals[topic, "a"].snapshot({"total": 5})

    assert value(run("copy-snapshots", topic, "--from", old)) == {"copied_snapshots": 1}
    assert value(run("snapshot", topic, "a"))["state"] == {"total": 5}
    assert run("copy-snapshots", topic, "--from", f"{old}-misspelled")[0] == 4
    assert run("copy-snapshots", topic, "--from", old, "--store", "memory:")[0] == 2


def test_copy_repartitions_a_topic(run, topic):
    for event in (b"1", b"2"):
        value(run("append", topic, "a", stdin=event))
    assert value(run("copy", topic, "wider", "--partitions", 3)) == {"journals": 1, "records": 2, "snapshots": 0}
    assert [row["event"] for row in rows(run("read", "wider", "a"))] == [1, 2]


def test_copy_to_another_broker_and_store_takes_events_and_snapshots(run, topic, log_url, tmp_path):
    with Journals.open_sync(log_url, store=os.environ["EXACTLOG_JOURNAL_STORE"]) as old:
        old[topic, "a"].append([5, 7])
        old[topic, "a"].snapshot({"total": 5}, seq_nr=1)
    store = f"sqlite:///{tmp_path}/new.db"
    with Broker() as target:
        command = ["copy", topic, topic, "--partitions", 3, "--to", target.bootstrap_servers]
        assert run(*command)[0] == 2
        assert value(run(*command, "--to-store", store)) == {"journals": 1, "records": 1, "snapshots": 1}
        with Journals.open_sync(f"kafka://{target.bootstrap_servers}", store=store) as new:
            assert [record.event for record in new[topic, "a"].read()] == [5, 7]
            assert new[topic, "a"].latest_snapshot().state == {"total": 5}


@pytest.mark.slow
def test_purge_expired_erases_from_the_log_and_the_store(run, broker, topic, tmp_path):
    value(run("append", topic, "a", "--expire-after", "1 ms", stdin=b'"private"'))

    assert value(run("purge-expired", "--topic", topic, "--erase")) == {"purges": 1}
    assert not any(b"private" in (record.value or b"") for record in broker.records(topic))
    assert not any(b"private" in path.read_bytes() for path in tmp_path.glob("journals.db*"))


@pytest.mark.slow
def test_replicator_serves_metrics_and_erases_expired_journals(run, broker, topic):
    value(run("append", topic, "a", "--expire-after", "1 ms", stdin=b'"private"'))
    assert run("replicate", "--erase")[0] == 2
    (port,) = reserve_ports(1)
    options = ["--topic-prefix", topic, "--metrics-address", str(port), "--purge-expired-every", "0.2", "--erase"]
    with subprocess.Popen([sys.executable, "-m", "exactlog", "journal", "replicate", *options]) as process:
        try:
            wait_until(lambda: b"private" not in broker.records(topic)[0].value)
            text = httpx2.get(f"http://127.0.0.1:{port}/metrics", trust_env=False).text
        finally:
            process.kill()

    samples = dict(line.split() for line in text.splitlines() if not line.startswith("#"))
    assert "exactlog_replicator_failing" in samples
    for operation in ("init", "seek", "poll"):
        assert float(
            samples[f'exactlog_journal_consumer_seconds_count{{consumer="replicator",operation="{operation}"}}']
        )
