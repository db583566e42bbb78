"""`exactlog demo`, run as a process on a terminal and on a pipe."""

import json
import os
import pty
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from urllib.request import urlopen

import pytest

from demo.spark_stage import spark_unavailable_reason
from tests.demo.running import surroundings
from tests.peers import PROJECT
from tests.support.waiting import wait_until

PROGRAM = """
import sys
from exactlog.cli.main import main
from exactlog.demo import scenario
scenario.BATCH_INTERVAL_S = 0
{change}
sys.exit(main())
"""
ESCAPE = re.compile(r"\x1b\[[?0-9;]*[a-zA-Z]")


@contextmanager
def demo(temporary, *options, change="", on_terminal=False):
    """Start the demo without its pauses, in its own process group. Yield the process and its output."""
    reading, writing = pty.openpty() if on_terminal else os.pipe()
    command = [sys.executable, "-c", PROGRAM.format(change=change), "demo", *options]
    environment = surroundings(temporary) | {"PYTHONPATH": str(PROJECT), "TERM": "xterm"}
    with (
        subprocess.Popen(command, stdout=writing, stderr=writing, env=environment, start_new_session=True) as process,
        os.fdopen(reading, encoding="utf-8") as output,
    ):
        os.close(writing)
        try:
            yield process, output
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def read_through(output, wanted):
    text = ""
    with suppress(OSError):  # how a terminal reports its end
        while wanted not in text and (line := output.readline()):
            text += line
    assert wanted in text
    return text


def rows(text, worker):
    """Return the invoices, duplicates, missing orders and aborted records of each table that was printed."""
    found = re.findall(rf"{worker} +(\d+) +(\d+) +(\d+) +(\d+)", ESCAPE.sub("", text))
    return [tuple(map(int, row)) for row in found]


def offers(text):
    return re.findall(r"^  (.+)$", ESCAPE.sub("", text).partition("Ctrl-C")[2], re.MULTILINE)


def paste(command):
    return subprocess.run(command, shell=True, stdout=subprocess.PIPE, text=True, check=True).stdout


def living(process):
    """Return the id and command of each process in the demo's group."""
    table = (line.split(maxsplit=3) for line in paste("ps -A -ww -o pgid= -o state= -o pid= -o args=").splitlines())
    return {int(row[2]): row[3] for row in table if int(row[0]) == process.pid and not row[1].startswith("Z")}


def assert_ends_cleanly(process, temporary, code):
    assert process.wait() == code
    assert (living(process), list(temporary.iterdir())) == ({}, [])


@pytest.mark.quick
@pytest.mark.slow
def test_only_the_ordinary_loop_duplicates_and_the_offers_work_until_ctrl_c(tmp_path):
    with demo(tmp_path, on_terminal=True) as (process, output):
        text = read_through(output, "pipeline sql")

        invoices, duplicates, missing, _ = rows(text, "Ordinary loop")[-1]
        assert duplicates >= 4
        assert (invoices, missing) == (600 + duplicates, 0)
        first, *_, (invoices, duplicates, missing, aborted) = rows(text, "Processor")
        assert first[0] < 600
        assert (invoices, duplicates, missing) == (600, 0, 0)
        assert aborted >= 4
        assert (text.count("both workers, "), text.count("the broker, ")) == (4, 1)

        page, earlier_version, _ = offers(text)
        with urlopen(page) as response:
            assert set(re.findall(r'<tr id="record.*class="(\w+)"', response.read().decode())) == {
                "committed",
                "aborted",
            }
        assert 0 < len(paste(earlier_version).splitlines()) < 600

        os.killpg(process.pid, signal.SIGINT)
        assert_ends_cleanly(process, tmp_path, 0)


@pytest.mark.peer
@pytest.mark.xdist_group("own_spark")
def test_offered_spark_query_finds_the_duplicates_of_the_table(tmp_path):
    if reason := spark_unavailable_reason():
        pytest.skip(reason)
    with demo(tmp_path, on_terminal=True) as (_, output):
        text = read_through(output, "pipeline sql")
        found = map(json.loads, paste(f"{offers(text)[2]} -o jsonl").splitlines())
        assert sum(row["invoices"] - 1 for row in found) == rows(text, "Ordinary loop")[-1][1]


@pytest.mark.slow
def test_once_prints_plain_lines_on_a_terminal_and_exits(tmp_path):
    with demo(tmp_path, "--once", on_terminal=True) as (process, output):
        assert "\x1b" not in read_through(output, "were aborted")
        assert_ends_cleanly(process, tmp_path, 0)


@pytest.mark.slow
def test_demo_fails_if_the_processor_doubles_an_invoice(tmp_path):
    with demo(tmp_path, change="scenario.WORKERS_MODULE = 'tests.demo.doubling_workers'") as (process, output):
        text = read_through(output, "demo-failed")
        assert [row[:3] for row in rows(text, "Processor")] == [(601, 1, 0)]
        assert "billed every order" not in text
        assert_ends_cleanly(process, tmp_path, 1)


@pytest.mark.slow
def test_worker_that_cannot_start_fails_the_demo_with_its_error(tmp_path):
    with demo(tmp_path, change="scenario.WORKERS_MODULE = 'absent'") as (process, output):
        assert "No module named absent" in output.read()
        assert_ends_cleanly(process, tmp_path, 1)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGKILL])
def test_signal_during_the_run_ends_every_process(tmp_path, number):
    with demo(tmp_path, change="scenario.BATCH_INTERVAL_S = 600") as (process, output):
        read_through(output, "started a broker")
        wait_until(lambda: len(living(process)) == 4)
        process.send_signal(number)
        if number == signal.SIGKILL:
            wait_until(lambda: not living(process))
        else:
            assert_ends_cleanly(process, tmp_path, 130)


@pytest.mark.slow
@pytest.mark.parametrize(("package", "extra"), [("confluent_kafka", "kafka"), ("uvicorn", "http")])
def test_missing_extra_is_named_before_anything_starts(tmp_path, package, extra):
    with demo(tmp_path, change=f"sys.modules['{package}'] = None") as (process, output):
        assert json.loads(output.read())["error"]["message"].endswith(f"needs the extra {extra}")
        assert process.wait() != 0
