"""Runs the examples of the guides to exports, mirrors and typed values, and compares their output with the pages."""

import pytest

from exactlog.testing import Broker
from tests.architecture.snippets import missing_outputs
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import require_tools
from tests.pipeline.test_spark_page import PROGRAM_SECONDS, pieces, run_page
from tests.support.export_targets import Delta

pytestmark = [pytest.mark.peer, pytest.mark.timeout(PROGRAM_SECONDS)]


def check_outputs(page, directory, *, count):
    with skip_without_peer():
        require_tools("java")
    with Broker(data_dir=directory / "data") as broker:
        done = run_page(page, directory, broker)

    assert done.returncode == 0, done.stderr
    assert sum(bool(block.output) for block in page) == count
    assert missing_outputs(page, done.stdout) == [], done.stdout


def test_examples_of_exports_and_mirrors_print_what_the_pages_show(tmp_path):
    check_outputs(pieces("export.md") + pieces("mirror.md"), tmp_path, count=5)

    assert Delta(tmp_path / "lake/topics/orders").rows().num_rows == 3
    big = Delta(tmp_path / "lake/big").rows().sort_by("total")
    assert big.to_pylist() == [{"shop": "north", "total": 12}, {"shop": "north", "total": 15}]


def test_examples_of_typed_values_print_what_the_page_shows(tmp_path):
    check_outputs(pieces("typed-values.md"), tmp_path, count=5)
