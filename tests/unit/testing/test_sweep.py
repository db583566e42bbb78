"""The sweep's cases, reports and processes. `test_example_service.py` runs it on right and wrong services."""

import os
import re
import select
import signal
import subprocess
import sys
from contextlib import closing

import pytest

from exactlog.testing.sweep.cases import case_id, select_cases
from exactlog.testing.sweep.timeline import Timeline
from exactlog.testing.sweep.worker import Command, Worker
from tests.architecture.tree import PROJECT
from tests.support.waiting import TIMEOUT_S

BILLING = PROJECT / "examples" / "billing" / "billing.py"
AT_LEAST_ONCE = """
import os, sys
from tests.support.billing_loops import PlainProducer

def bill(order, transaction):
    print("billing", order.value().decode())
    transaction.send("invoices", os.environ["WORKER_NAME"])

PlainProducer({"bootstrap.servers": sys.argv[1]}, group="billing", handle={"orders": bill}, name=None).run()
"""
without_faults = pytest.mark.exactlog_sweep(faults=[])


@pytest.fixture(autouse=True)
def billing_database(tmp_path, monkeypatch):
    monkeypatch.setenv("BILLING_DB", str(tmp_path / "billing.db"))


def run(sweep, *command, **options):
    for key in "ab":
        sweep.broker.produce("orders", {"quantity": 1, "unit_cents": 5}, key=key)
    sweep.run([*command, sweep.broker.bootstrap_servers], group="billing", topics=["orders"], cwd=PROJECT, **options)
    return sweep.broker.records("invoices")


@pytest.mark.exactlog_sweep(faults=["kill_after", "freeze"], requests=["TxnOffsetCommit"])
def test_processor_bills_once(exactlog_sweep):
    assert sorted(invoice.key for invoice in run(exactlog_sweep, sys.executable, BILLING)) == [b"a", b"b"]
    assert "Traceback" not in str(exactlog_sweep._timeline)


@pytest.mark.exactlog_sweep(faults=["kill_before", "kill_after", "freeze"], requests="Produce", occurrences=[2])
def test_fault_strikes_the_chosen_request_of_the_named_worker(exactlog_sweep, request):
    writers = {
        "no_fault": "11",
        "kill_before-Produce-2": "11",
        "kill_after-Produce-2": "111",
        "freeze-Produce-2": "121",
    }

    invoices = run(exactlog_sweep, sys.executable, "-c", AT_LEAST_ONCE)

    assert [each.value.decode() for each in invoices] == [f"worker-{n}" for n in writers[request.node.callspec.id]]


@pytest.fixture
def fifo(tmp_path):
    """A named pipe, and a function that reads it. It returns no bytes once every process that opened it has ended."""
    os.mkfifo(tmp_path / "fifo")
    reader = os.open(tmp_path / "fifo", os.O_RDONLY | os.O_NONBLOCK)

    def read():
        poller = select.poll()  # `select` rejects a descriptor above 1,023
        poller.register(reader, select.POLLIN)
        poller.poll(TIMEOUT_S * 1000)
        return os.read(reader, 100)

    yield tmp_path / "fifo", read
    os.close(reader)


HANGING_WITH_A_CHILD = 'trap "" TERM; exec > "$FIFO"; sleep 300 & echo started; wait'


@without_faults
def test_hanging_worker_fails_and_leaves_no_process(exactlog_sweep, fifo):
    path, read = fifo

    with pytest.raises(AssertionError, match="hangs"):
        run(exactlog_sweep, "sh", "-c", HANGING_WITH_A_CHILD, env={"FIFO": str(path)}, timeout_s=1)

    assert [read(), read()] == [b"started\n", b""]


def test_worker_does_not_outlive_a_killed_test_process(fifo):
    path, read = fifo
    program = f"""
import os, sys
from exactlog.testing.sweep.worker import Command, Timeline, Worker
command = Command(["sh", "-c", {HANGING_WITH_A_CHILD!r}], os.environ | {{"FIFO": "{path}"}}, None)
worker = Worker("w", command, Timeline())
print(flush=True)
sys.stdin.read()
"""
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        owner.stdout.readline()
        assert read() == b"started\n"
        owner.kill()

    assert read() == b""


@without_faults
def test_worker_that_keeps_dying_fails(exactlog_sweep):
    with pytest.raises(AssertionError, match="ended 4 times"):
        run(exactlog_sweep, "false")


@without_faults
def test_run_without_input_fails(exactlog_sweep):
    exactlog_sweep.broker.create_topic("orders")

    with pytest.raises(AssertionError, match="nothing to consume"):
        exactlog_sweep.run(["true"], group="billing", topics="orders")


@pytest.mark.slow
def test_failure_shows_events_in_order_and_an_unused_fault_is_skipped(tmp_path):
    (tmp_path / "test_worker.py").write_text("""
import sys, pytest
from tests.unit.testing.test_sweep import AT_LEAST_ONCE, run

@pytest.mark.exactlog_sweep(faults=["kill_after"], requests=["Produce", "EndTxn"])
def test_once(exactlog_sweep):
    assert len(run(exactlog_sweep, sys.executable, "-c", AT_LEAST_ONCE)) == 2
""")
    command = [sys.executable, "-m", "pytest", "-o", f"pythonpath={PROJECT}"]

    shown = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout

    assert "1 failed, 1 passed, 1 skipped" in shown, shown
    assert re.search(r"starts.*Produce 1: invoices-0.*FAULT.*clock.*starts.*worker-1  billing", shown, re.DOTALL), shown


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "summary"),
    [
        pytest.param([], "1 failed, 1 passed, 1 skipped", marks=pytest.mark.quick),
        (["-p", "xdist.plugin", "-n2"], "1 failed, 1 passed, 1 skipped"),
        (["-k", "freeze"], "1 skipped, 2 deselected"),
    ],
)
def test_whole_sweep_in_which_no_fault_struck_fails(tmp_path, options, summary):
    (tmp_path / "test_worker.py").write_text("""
import sys, pytest
from tests.unit.testing.test_sweep import AT_LEAST_ONCE, run

@pytest.mark.exactlog_sweep(faults=["error", "freeze"], requests="EndTxn")
def test_once(exactlog_sweep):
    run(exactlog_sweep, sys.executable, "-c", AT_LEAST_ONCE)
""")
    command = [sys.executable, "-m", "pytest", "-o", f"pythonpath={PROJECT}", "-p", "exactlog.testing.pytest_plugin"]
    env = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    ran = subprocess.run([*command, *options], cwd=tmp_path, env=env, capture_output=True, text=True, check=False)

    assert f"= {summary}" in ran.stdout, ran.stdout
    assert ran.returncode == ("failed" in summary)


def test_default_cases_have_distinct_ids():
    assert len({case_id(case) for case in select_cases()}) == 35


@pytest.mark.parametrize(
    ("marker", "is_included"),
    [
        ({"occurrences": [1, 2]}, True),
        ({"occurrences": 2}, False),
        ({"requests": "EndTxn"}, False),
        ({"requests": "EndTxn", "faults": ["freeze", "stall"]}, True),
    ],
)
def test_marker_that_narrows_the_requests_has_only_the_scenarios_that_it_names(marker, is_included):
    assert ("stall" in map(case_id, select_cases(**marker))) is is_included


@pytest.mark.parametrize("marker", [{"faults": ["kill"]}, {"requests": ["Fetch"]}, {"occurrences": [0]}])
def test_mistyped_marker_is_rejected(marker):
    with pytest.raises(ValueError):
        select_cases(**marker)


def test_timeline_of_a_noisy_worker_keeps_the_fault():
    timeline = Timeline()
    timeline.add_step("FAULT")
    for number in range(1_000):
        timeline.add_detail("worker-1", f"\x1b[2J{number}")

    first, second, *_, last = str(timeline).splitlines()

    assert first.endswith("FAULT")
    assert second == "(700 lines omitted)"
    assert last.endswith(" [2J999")


def test_worker_has_stopped_when_the_freeze_returns():
    with closing(Worker("w", Command(["sleep", "600"], os.environ, None), Timeline())) as worker:
        for _ in range(20):
            worker.send_signal(signal.SIGSTOP)
            assert os.waitid(os.P_PID, worker._process.pid, os.WSTOPPED | os.WNOHANG) is not None
            worker.send_signal(signal.SIGCONT)
