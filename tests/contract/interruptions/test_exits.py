"""A program with an open handle can end in the usual ways: it keeps its data, has its exit status, and never hangs."""

import subprocess
import sys

import pytest

from tests.contract.interruptions.blocking_handles import HANDLES
from tests.contract.interruptions.ending_program import STATUS

pytestmark = pytest.mark.slow

WITH_CALLBACKS = [
    name for name in HANDLES if name.startswith(("pro", "block")) or name.endswith(("apply", "update", "transaction"))
]


def handles(names, *, quick=()):
    cases = [pytest.param(name, marks=[pytest.mark.quick] if name in quick else []) for name in names]
    return pytest.mark.parametrize("handle", cases)


@pytest.fixture
def run(pytestconfig, broker, tmp_path, handle):
    """Return a function that runs the program, and returns its exit status, its output and the stored numbers."""
    row = HANDLES[handle](broker.bootstrap_servers, tmp_path)

    def run_program(ending):
        program = [sys.executable, "-m", "tests.contract.interruptions.ending_program"]
        command = [*program, ending, handle, row.address, tmp_path, row.name]
        done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
        assert "most recent call" not in done.stderr, done.stderr
        return done.returncode, done.stdout.strip(), row.stored()

    return run_program


@handles(WITH_CALLBACKS, quick=["journal-update"])
def test_exit_in_a_callback_ends_the_program_with_its_status(run, handle):
    is_stored_first = handle.startswith("wal")
    assert run("exit_in_callback") == (STATUS, "", [1, 2] if is_stored_first else [1])


@handles(WITH_CALLBACKS, quick=["projection"])
def test_close_in_a_callback_returns_and_ends_the_call(run):
    status, output, stored = run("close_in_callback")
    assert (status, set(output.split())) == (0, {"closed"})
    assert stored in ([1], [1, 2])


@handles(HANDLES)
def test_signal_handler_may_close_and_exit(run):
    assert run("close_and_exit_in_signal_handler") in [(STATUS, "", [1]), (STATUS, "", [1, 2])]


@handles([name for name in HANDLES if name != "eventsourcing-embedded"], quick=["projection", "eventsourcing"])
def test_thread_keeps_working_after_the_main_thread_returns(run, handle):
    assert run("thread_after_main") == (0, "", [1, 2])


@handles(["eventsourcing-embedded"])
def test_embedded_recorder_closes_with_the_main_thread_and_says_to_join(run):
    status, output, stored = run("thread_after_main")
    assert (status, stored) == (0, [1])
    assert "join the threads" in output


@handles(HANDLES)
def test_atexit_function_may_close(run):
    assert run("close_at_exit") == (0, "", [1, 2])
