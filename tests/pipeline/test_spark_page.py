"""Runs the examples of the Spark pages in order, each as one program against a broker."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from exactlog.cli.main import main
from exactlog.testing import Broker
from tests.architecture.snippets import USUAL_PORT, blocks, missing_outputs
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PROJECT, require_tools
from tests.support.written_topics import committed_values

pytestmark = pytest.mark.peer

HERE = "here; the tests of the pipeline run this page"
STARTS_BROKER = "exactlog serve"
PROGRAM_SECONDS = 300


def pieces(name="spark.md"):
    """Return the code blocks of the page that this test runs."""
    page = (PROJECT / "docs" / name).read_text(encoding="utf-8")
    return [block for block in blocks(page) if block.reason_not_to_run.startswith(HERE)]


def run_commands(text):
    """Run the page's shell commands. Jobs use the program's session, and the broker is already running."""
    for line in text.replace("\\\n", " ").splitlines():
        if line.startswith("exactlog pipeline"):
            assert main(shlex.split(line)[1:]) == 0, line
        elif not line.startswith(STARTS_BROKER):
            path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
            subprocess.run(["bash", "-euc", line], env={**os.environ, "PATH": path}, check=True, timeout=60)


def program(page):
    """Join the code blocks into one Python program."""
    parts = ["from tests.pipeline.test_spark_page import run_commands"]
    for block in page:
        parts += [f"# line {block.line} of the page"]
        parts += [block.text if block.language == "python" else f"run_commands({block.text!r})"]
    return "\n".join(parts)


def run_page(page, directory, broker):
    """Run the code blocks as one program in `directory`, and return the completed process."""
    (directory / "page.py").write_text(program(page).replace(USUAL_PORT, str(broker.port)))
    return subprocess.run(
        [sys.executable, "-u", "page.py"],
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(PROJECT), "EXACTLOG_BOOTSTRAP": broker.bootstrap_servers},
        capture_output=True,
        text=True,
        timeout=PROGRAM_SECONDS,
        check=False,
    )


def test_documented_examples_run(tmp_path):
    with skip_without_peer():
        require_tools("java")
    page = pieces()
    with Broker(data_dir=tmp_path / "data") as broker:
        done = run_page(page, tmp_path, broker)

    assert done.returncode == 0, done.stderr
    assert len(page) == 12
    assert missing_outputs(page, done.stdout) == [], done.stdout
    assert '"is_stopped":false' in done.stdout
    assert "\tat " not in done.stdout + done.stderr
    assert "batch 0: 3 rows" in done.stderr


@pytest.mark.timeout(PROGRAM_SECONDS)
def test_stream_guide_prints_what_it_shows_and_writes_each_row_once(tmp_path):
    with skip_without_peer():
        require_tools("java")
    page = pieces("run-a-stream.md")
    with Broker(data_dir=tmp_path / "data") as broker:
        done = run_page(page, tmp_path, broker)
        assert done.returncode == 0, done.stderr
        counts = [len(committed_values(broker.bootstrap_servers, topic)) for topic in ("sales", "daily")]

    assert missing_outputs(page, done.stdout) == [], done.stdout
    assert counts == [7, 2]
    assert "as a lookup" not in done.stderr
