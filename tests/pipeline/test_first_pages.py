"""The README and the tutorial run from top to bottom, including the steps that need Spark."""

import pytest

from tests.architecture.test_documentation_runs import check_page
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PROJECT, require_tools

pytestmark = [pytest.mark.peer, pytest.mark.timeout(660)]

NEEDS_SPARK = "<!-- not run: without Spark; tests/pipeline/test_first_pages.py runs it -->"


@pytest.mark.parametrize("name", ["README.md", "docs/getting-started.md"])
def test_page_prints_the_documented_output_with_its_spark_steps(name, tmp_path):
    with skip_without_peer():
        require_tools("java")
    text = (PROJECT / name).read_text(encoding="utf-8")
    assert NEEDS_SPARK in text
    page = tmp_path / "page.md"
    page.write_text(text.replace(NEEDS_SPARK, ""), encoding="utf-8")

    check_page(page, tmp_path, timeout_s=600)
