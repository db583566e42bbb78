"""Runs each test that is marked `own_process` in a new process, where it is the only test.

A test process keeps threads of earlier tests, such as those of Spark or of the file's shared broker. Even an idle
broker starts threads and allocates memory. A test that measures the whole process would count that as its own.
"""

import os
import re
import subprocess
import sys
import tempfile
import tracemalloc

import pytest

_IS_OWN = "EXACTLOG_TEST_HAS_OWN_PROCESS"


class OwnProcess:
    """A pytest plugin. `options` are given to each new process."""

    def __init__(self, *options):
        self._options = options
        self._is_own = os.environ.pop(_IS_OWN, None) is not None

    @pytest.hookimpl(tryfirst=True)
    def pytest_pyfunc_call(self, pyfuncitem):
        if self._is_own or not pyfuncitem.get_closest_marker("own_process"):
            return None
        command = [sys.executable, "-m", "pytest", pyfuncitem.nodeid, "-p", "no:cacheprovider", *self._options]
        with tempfile.TemporaryDirectory() as folder:
            done = subprocess.run(
                [*command, "-rs", "--color=no", f"--basetemp={folder}"],
                cwd=pyfuncitem.config.rootpath,
                env=os.environ | {_IS_OWN: "1"},
                capture_output=True,
                text=True,
                check=False,
            )
        if done.returncode != 0:
            pytest.fail(done.stdout + done.stderr, pytrace=False)
        if skipped := re.search(r"^SKIPPED \[1\] \S+ (.*)", done.stdout, re.MULTILINE):
            pytest.skip(skipped[1])
        assert re.search(r"= 1 passed\b", done.stdout), done.stdout
        return True

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self):
        with pytest.MonkeyPatch.context() as patches:
            if not self._is_own:
                patches.setattr(tracemalloc, "start", _reject_tracing)
            return (yield)


def _reject_tracing(*_):
    pytest.fail("tracemalloc also counts the threads of other tests. Mark this test `own_process`.")
