"""The example service's suite passes, and the guide quotes it exactly."""

import subprocess
import sys

import pytest

from tests.architecture.snippets import blocks
from tests.architecture.tree import PROJECT

EXAMPLE = PROJECT / "examples" / "billing"


@pytest.mark.slow
def test_example_suite_passes():
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", EXAMPLE]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr


def test_guide_quotes_the_example_suite():
    suite = "".join(path.read_text() for path in EXAMPLE.glob("*.py"))
    quoted = [block.text for block in blocks((PROJECT / "docs" / "testing-your-app.md").read_text())]

    assert quoted
    assert [text for text in quoted if text not in suite] == []
