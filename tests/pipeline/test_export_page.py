"""Runs the examples of `docs/export.md` in order, as one program against a broker."""

import pytest

from exactlog.testing import Broker
from tests.architecture.snippets import blocks
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PROJECT, require_tools
from tests.pipeline.test_spark_page import HERE, run_page
from tests.support.export_targets import Delta

pytestmark = pytest.mark.peer


def test_documented_examples_run(tmp_path):
    with skip_without_peer():
        require_tools("java")
    text = (PROJECT / "docs" / "export.md").read_text(encoding="utf-8")
    page = [block for block in blocks(text) if block.reason_not_to_run.startswith(HERE)]
    with Broker(data_dir=tmp_path / "data") as broker:
        done = run_page(page, tmp_path, broker)

    assert done.returncode == 0, done.stderr
    assert sorted(Delta(tmp_path / "lake/latest").rows()["total"].to_pylist()) == [7, 15]
    assert Delta(tmp_path / "lake/topics/orders").rows().num_rows == 3
    assert Delta(tmp_path / "lake/big").rows().to_pylist() == [{"shop": "north", "total": 12}]
