"""Runs the examples of `docs/spark-jobs.md` in order, as one program against a broker."""

import pytest

from exactlog.testing import Broker
from tests.architecture.snippets import blocks, missing_outputs
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PROJECT, require_tools
from tests.pipeline.test_spark_page import HERE, run_page

pytestmark = pytest.mark.peer


def test_documented_examples_run(tmp_path):
    with skip_without_peer():
        require_tools("java")
    text = (PROJECT / "docs" / "spark-jobs.md").read_text(encoding="utf-8")
    page = [block for block in blocks(text) if block.reason_not_to_run.startswith(HERE)]
    with Broker(data_dir=tmp_path / "data") as broker:
        done = run_page(page, tmp_path, broker)

    assert done.returncode == 0, done.stderr
    assert len(page) >= 3
    assert missing_outputs(page, done.stdout) == []
    assert "\tat " not in done.stdout + done.stderr
    assert "batch 1: 1 rows" in done.stderr
    assert '"offset_lag":0' in done.stdout
