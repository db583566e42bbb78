"""A demo that a signal interrupts exits with code 130."""

import subprocess
import sys

import pytest

from tests.peers import PROJECT

pytestmark = pytest.mark.xdist_group("own_spark")

TOLD = """
import signal, sys
from confluent_kafka import Producer
from demo.story import DemoFailedError, run_to_end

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

def with_a_bug(story):
    raise TypeError("a bug")

sys.exit(run_to_end({where}))
"""
DISGUISES = [f"in_disguise({error})" for error in ("TypeError", "SystemError", "DemoFailedError")]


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


def test_exception_without_an_interrupt_is_reported_with_exit_code_1() -> None:
    ended = tell("with_a_bug")

    assert (ended.returncode, ended.stderr.splitlines()[-1]) == (1, "TypeError: a bug")
