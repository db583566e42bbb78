"""The command line run as real processes, with signals, pipes and exit codes."""

import json
import re
import signal
import socket
import subprocess
import sys
from uuid import uuid4

import pytest

EXACTLOG = (sys.executable, "-m", "exactlog.cli.main")
PATIENCE_S = 60
FIRST_COMMIT_NOTICE = (
    "Group readers has no offsets, so this command commits the records that it prints. If the group is a new "
    "Processor's, it would skip them: run `exactlog group delete readers --yes` before you start it."
)


@pytest.fixture
def start(tmp_path, clean_environment):
    """Return a function that starts `exactlog serve` in `tmp_path` and returns the process and its ready line."""
    served = []

    def start_broker(*arguments):
        process = subprocess.Popen(
            [*EXACTLOG, "serve", "--port", "0", "--print-ready", "json", *arguments],
            cwd=tmp_path,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        served.append(process)
        return process, json.loads(process.stdout.readline())

    yield start_broker
    for process in served:
        process.kill()
        process.communicate(timeout=PATIENCE_S)


def run(*arguments, stdin=""):
    return subprocess.run(
        [*EXACTLOG, *arguments], input=stdin, capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )


@pytest.mark.sample(1)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_serve_prints_its_address_and_stops_on_a_signal(start, tmp_path, number):
    process, ready = start("--data-dir", "data")

    assert ready["event"] == "ready"
    assert ready["bootstrap_servers"] == f"127.0.0.1:{ready['port']}"
    assert ready["pid"] == process.pid
    assert ready["data_dir"] == str(tmp_path / "data")
    process.send_signal(number)
    out, err = process.communicate(timeout=PATIENCE_S)
    assert (process.returncode, out) == (0, "")
    assert ready["bootstrap_servers"] in err


@pytest.mark.slow
def test_records_survive_a_restart(start):
    process, ready = start("--data-dir", "data")
    assert run("-b", ready["bootstrap_servers"], "topic", "create", "orders").returncode == 0
    assert run("-b", ready["bootstrap_servers"], "produce", "orders", stdin="a\nb\n").returncode == 0
    process.terminate()
    assert process.wait(timeout=PATIENCE_S) == 0

    _, again = start("--data-dir", "data")

    shown = run("-b", again["bootstrap_servers"], "consume", "orders")
    assert [json.loads(line)["value"] for line in shown.stdout.splitlines()] == ["a", "b"]
    assert again["cluster_id"] == ready["cluster_id"]


@pytest.mark.slow
def test_locked_directory_exits_with_9_and_names_the_owning_process(start, tmp_path):
    process, ready = start("--data-dir", "data")

    second = run("serve", "--port", "0", "--data-dir", ready["data_dir"])

    assert second.returncode == 9
    assert f"process {process.pid}" in json.loads(second.stderr)["error"]["message"]


@pytest.mark.slow
def test_port_in_use_fails_with_cannot_listen(start):
    _, ready = start("--in-memory")

    second = run("serve", "--in-memory", "--port", str(ready["port"]))

    assert second.returncode == 1
    assert json.loads(second.stderr)["error"]["code"] == "cannot-listen"


@pytest.mark.slow
def test_data_directory_that_is_a_file_fails_with_cannot_start(tmp_path, clean_environment):
    (tmp_path / "file").touch()

    served = run("serve", "--port", "0", "--data-dir", str(tmp_path / "file"))

    assert served.returncode == 1
    assert json.loads(served.stderr)["error"]["code"] == "cannot-start"
    assert re.match(r"\d{4}-", json.loads(served.stderr)["time"])


@pytest.mark.slow
def test_follow_prints_new_records_and_exits_with_130_on_interrupt(start):
    _, ready = start("--in-memory")
    broker = ("-b", ready["bootstrap_servers"])
    run(*broker, "produce", "orders", stdin="a\n")
    with subprocess.Popen(
        [*EXACTLOG, *broker, "consume", "orders", "-f"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as follower:
        assert json.loads(follower.stdout.readline())["value"] == "a"
        run(*broker, "produce", "orders", stdin="b\n")
        assert json.loads(follower.stdout.readline())["value"] == "b"

        follower.send_signal(signal.SIGINT)

        out, err = follower.communicate(timeout=PATIENCE_S)
    assert (follower.returncode, out, err.strip()) == (130, "", "")


@pytest.mark.slow
def test_produce_from_a_pipe_sends_lines_as_they_arrive_and_can_be_interrupted(start):
    _, ready = start("--in-memory")
    with subprocess.Popen(
        [*EXACTLOG, "-b", ready["bootstrap_servers"], "produce", "orders"],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as producer:
        producer.stdin.write("a\n")
        producer.stdin.flush()
        assert json.loads(producer.stdout.readline())["last_offset"] == 0

        producer.send_signal(signal.SIGINT)

        producer.communicate(timeout=PATIENCE_S)
    assert producer.returncode == 130


@pytest.mark.slow
def test_consume_exits_quietly_when_its_output_pipe_closes(start):
    _, ready = start("--in-memory")
    broker = ("-b", ready["bootstrap_servers"])
    run(*broker, "produce", "orders", stdin="x" * 1_000 + "\n")
    run(*broker, "produce", "orders", stdin="y\n" * 20_000)
    with subprocess.Popen(
        [*EXACTLOG, *broker, "consume", "orders"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as consumer:
        consumer.stdout.readline()
        consumer.stdout.close()
        err = consumer.stderr.read()
        assert consumer.wait(timeout=PATIENCE_S) == 0
    assert err == ""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_group_member_commits_printed_records_and_leaves_on_a_signal(start, number):
    _, ready = start("--in-memory")
    broker = ("-b", ready["bootstrap_servers"])
    run(*broker, "produce", "orders", stdin="a\nb\n")
    with subprocess.Popen(
        [*EXACTLOG, *broker, "consume", "orders", "-g", "readers", "-f"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as member:
        assert [json.loads(member.stdout.readline())["value"] for _ in range(2)] == ["a", "b"]
        member.send_signal(number)
        out, err = member.communicate(timeout=PATIENCE_S)
    assert (member.returncode, out, err.strip()) == (130, "", FIRST_COMMIT_NOTICE)
    described = json.loads(run(*broker, "group", "describe", "readers").stdout)
    assert (described["state"], described["offset_lag"]) == ("Empty", 0)


@pytest.mark.slow
def test_group_member_with_a_closed_output_pipe_leaves_without_committing(start):
    _, ready = start("--in-memory")
    broker = ("-b", ready["bootstrap_servers"])
    run(*broker, "produce", "orders", stdin="x\n" * 20_000)
    with subprocess.Popen(
        [*EXACTLOG, *broker, "consume", "orders", "-g", "readers"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as member:
        member.stdout.readline()
        member.stdout.close()
        assert (member.stderr.read().strip(), member.wait(timeout=PATIENCE_S)) == (FIRST_COMMIT_NOTICE, 0)
    described = json.loads(run(*broker, "group", "describe", "readers").stdout)
    assert (described["state"], described["offsets"]) == ("Empty", [])


@pytest.mark.slow
def test_environment_configures_the_broker_and_an_unknown_variable_is_named(start, monkeypatch, tmp_path):
    monkeypatch.setenv("EXACTLOG_FLUSH_MODE", "none")
    _, ready = start("--in-memory")
    assert ready["flush_mode"] == "none"

    monkeypatch.setenv("EXACTLOG_FLUSHMODE", "none")
    rejected = run("serve", "--in-memory", "--port", "0")
    assert rejected.returncode == 2
    assert "EXACTLOG_FLUSHMODE" in json.loads(rejected.stderr)["error"]["message"]
    assert not list(tmp_path.iterdir())


@pytest.mark.skipif(sys.platform != "linux", reason="systemd and abstract sockets need Linux")
def test_serve_notifies_systemd_and_logs_a_time_on_every_line(start, monkeypatch):
    name = f"exactlog-{uuid4()}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    monkeypatch.setenv("WATCHDOG_USEC", "500000")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        systemd.settimeout(PATIENCE_S)
        process, _ = start("--in-memory")
        assert [systemd.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
        process.terminate()
        assert set(iter(lambda: systemd.recv(100), b"STOPPING=1")) <= {b"WATCHDOG=1"}

    assert re.fullmatch(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} .*\n){3,}", process.stderr.read())
