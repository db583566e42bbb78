"""A demo that a signal interrupts exits with code 130, and one that fails says where."""

import subprocess
import sys

import pytest

from tests.peers import PROJECT

pytestmark = pytest.mark.xdist_group("own_spark")

TOLD = """
import signal, sys
from confluent_kafka import Producer
from demo.preparation import temporary_folder
from demo.story import DemoFailedError, run_to_end
from demo.waiting import wait_until
from exactlog.demo.child_program import ChildProgram

def in_our_own_code(story):
    signal.raise_signal(signal.{name})

def in_a_callback_of_the_client(story):
    # Nothing listens on this port, so delivery fails immediately and the callback runs.
    producer = Producer({{"bootstrap.servers": "127.0.0.1:9", "message.timeout.ms": 1, "log_level": 0}})
    producer.produce("flights", b"", on_delivery=lambda *_: signal.raise_signal(signal.{name}))
    while True:
        producer.poll(0.1)

def in_disguise(error):
    def run(story):
        try:
            signal.raise_signal(signal.{name})
        finally:
            raise error from None  # as a library does that takes it for a failure of its own
    return run

def in_the_second_step(story):
    sys.argv += ["--flights", "1000"]
    story.step("Start")
    story.step("Count")
    with temporary_folder(story) as folder:
        child = ChildProgram("absent", [], log=folder / "child.log")
        wait_until(lambda: False, "the count", needs=[child])

def with_a_bug(story):
    raise TypeError("a bug")

sys.exit(run_to_end({where}))
"""
DISGUISES = [f"in_disguise({error})" for error in ("TypeError", "SystemError", "DemoFailedError")]


@pytest.fixture(autouse=True)
def own_temporary_files(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))


def tell(where: str, name: str = "SIGINT") -> subprocess.CompletedProcess[str]:
    program = TOLD.format(where=where, name=name)
    return subprocess.run(
        [sys.executable, "-c", program], cwd=PROJECT, capture_output=True, text=True, check=False, timeout=60
    )


@pytest.mark.sample(5)
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
@pytest.mark.parametrize("where", ["in_our_own_code", "in_a_callback_of_the_client", *DISGUISES])
def test_interrupted_demo_exits_with_130_from_any_code_path(where: str, name: str) -> None:
    ended = tell(where, name)

    assert (ended.returncode, ended.stderr.split()) == (130, ["DEMO", "INTERRUPTED"]), ended.stderr


def test_failure_names_its_step_its_log_and_the_command_that_repeats_it(tmp_path) -> None:
    ended = tell("in_the_second_step")

    (log,) = tmp_path.iterdir()
    assert ended.returncode == 1
    assert [line.split(maxsplit=1) for line in ended.stderr.splitlines()[-3:]] == [
        ["Step", "2. Count"],
        ["Log", str(log)],
        ["Repeat", "make demo ARGS='--flights 1000'"],
    ]
    assert "exited with 1" in ended.stderr
    assert "No module named absent" in log.read_text()


def test_exception_without_an_interrupt_is_reported_with_exit_code_1() -> None:
    ended = tell("with_a_bug")

    assert (ended.returncode, ended.stderr.splitlines()[-1]) == (1, "TypeError: a bug")
