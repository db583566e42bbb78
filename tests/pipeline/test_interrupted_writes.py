"""A plain write in a real session, after Ctrl-C or a cancellation. `interrupted_program` runs the cases."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import require_tools

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("own_spark")]


@pytest.fixture(scope="module")
def results():
    with skip_without_peer():
        require_tools("java")
    command = [sys.executable, "-m", "tests.pipeline.interrupted_program"]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


def test_interrupted_write_commits_nothing_and_its_repeat_writes_each_row_once(results):
    assert (results["sending"], results["sending notes"], results["repeated"]) == (0, [], 1)


def test_interrupt_during_the_commit_waits_for_it_and_reports_the_rows_as_committed(results):
    count, note = results["committing"]

    assert count == 1
    assert "has committed all its rows" in note


def test_write_commits_if_the_users_signal_handler_lets_it_finish(results):
    assert results["graceful"] == [1, True]


def test_write_of_another_thread_commits_after_an_interrupt(results):
    assert results["thread"] == 1


def test_cancelled_job_group_stops_only_its_own_write(results):
    assert (results["cancelled"], results["other group"]) == ([0, "spark-failed"], 1)
