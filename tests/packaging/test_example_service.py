"""The example service's suite passes for right loops and fails for wrong ones, and the guide quotes it exactly."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.architecture.tree import PROJECT

EXAMPLE = PROJECT / "examples" / "billing"
SWEEP = "test_each_order_is_billed_once"
WITHOUT_CRASHES = """
@pytest.fixture(autouse=True)
def check_that_no_worker_crashes(request):
    sweep = request.getfixturevalue("exactlog_sweep") if "exactlog_sweep" in request.fixturenames else None
    yield
    assert sweep is None or "Traceback" not in str(sweep._timeline), str(sweep._timeline)
"""


def run_example(folder, loop, *arguments):
    """Run a copy of the suite, in which a class of `billing_loops` replaces `Processor`. Return pytest's output."""
    shutil.copytree(EXAMPLE, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("__pycache__"))
    if loop == "Processor":
        (folder / "conftest.py").write_text((EXAMPLE / "conftest.py").read_text() + WITHOUT_CRASHES)
    else:
        shutil.copy(PROJECT / "tests" / "support" / "billing_loops.py", folder)
        service = (folder / "billing.py").read_text()
        replacement = f"from billing_loops import {loop} as Processor\nTOPICS ="
        (folder / "billing.py").write_text(service.replace("TOPICS =", replacement))
        for path in folder.glob("*billing.py"):  # these loops have no database
            path.write_text(re.sub(r".*(transaction\.db|billing\.totals).*\n", "", path.read_text()))
    plugins = ("-p", "exactlog.testing.pytest_plugin", "-p", "xdist.plugin")
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-v", *plugins, *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False).stdout


@pytest.mark.slow
def test_example_suite_passes(tmp_path):
    shown = run_example(tmp_path, "Processor")

    assert "= 36 passed, 5 skipped in" in shown, shown


@pytest.mark.slow
def test_suite_of_the_shop_passes(tmp_path):
    shutil.copytree(EXAMPLE.with_name("shop"), tmp_path, dirs_exist_ok=True)

    ran = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert ran.returncode == 0, ran.stdout


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["HandWritten", "SyncBlock", "AiokafkaBlock"])
def test_right_loop_passes_the_sweep_under_xdist(tmp_path, loop):
    shown = run_example(tmp_path, loop, "-n2", "-k", SWEEP)

    assert "= 29 passed, 6 skipped in" in shown, shown


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loop", "tests"),
    [
        ("PlainProducer", [f"{SWEEP}[lost_response-Produce-1]", "test_lost_response_bills_once"]),
        ("OffsetsOutside", [f"{SWEEP}[kill_after-EndTxn-1]", f"{SWEEP}[freeze-OffsetCommit-1]"]),
        ("NoRewind", [f"{SWEEP}[error-TxnOffsetCommit-1]", "test_aborted_transaction_is_retried"]),
    ],
)
def test_planted_bug_fails_only_with_a_fault(tmp_path, loop, tests):
    shown = run_example(tmp_path, loop, *(f"test_billing.py::{test}" for test in [f"{SWEEP}[no_fault]", *tests]))

    assert sorted(re.findall(r"::(\S+) FAILED", shown)) == sorted(tests), shown
    assert "= 2 failed, 1 passed in" in shown, shown


def test_guide_quotes_the_example():
    example = "".join(path.read_text() for path in EXAMPLE.glob("*.py"))
    page = (PROJECT / "docs" / "testing-your-app.md").read_text()
    quoted = re.findall(r"an excerpt of examples/billing.*?```python\n(.*?)```", page, re.DOTALL)

    assert quoted
    assert [text for text in quoted if text not in example] == []
