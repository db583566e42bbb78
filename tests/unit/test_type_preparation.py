"""The first decode of a class, while another thread is in the middle of preparing it."""

import subprocess
import sys
from dataclasses import dataclass

import pytest

from exactlog.core.model.errors import DecodeError
from exactlog.journal.encoding.typed_events import TypedEvents

# The annotation of `Price.cents` pauses the first thread while the table of `Item` is attached but empty.
# A main thread that correctly waits for the build cannot end the pause, so the pause also has a time limit.
PAUSED_BUILD = """
import os, signal, threading
from dataclasses import dataclass
from exactlog.journal.encoding.typed_events import TypedEvents

paused, finished = threading.Event(), threading.Event()

def int_after_a_pause():
    if threading.current_thread().name == "first" and not paused.is_set():
        paused.set()
        finished.wait(0.2)
    return int

@dataclass
class Price:
    cents: "int_after_a_pause()"

@dataclass
class Item:
    price: Price

@dataclass
class Sold:
    item: Item

@dataclass
class Returned:
    item: Item

codec = TypedEvents([Sold, Returned])

def round_trip(kind):
    event = kind(Item(Price(250)))
    return codec.decode(codec.encode(event)) == event

threading.Thread(target=round_trip, args=[Sold], name="first").start()
paused.wait()
"""
FORK = """
if os.fork() == 0:
    signal.alarm(60)
    print(round_trip(Sold), flush=True)
    os._exit(0)
os.wait()
"""


@pytest.mark.parametrize(
    "second_use",
    ["print(round_trip(Sold))", "print(round_trip(Returned))", FORK],
    ids=["same class", "shared nested class", "forked child"],
)
def test_event_decodes_while_another_thread_prepares_its_class(second_use):
    program = f"{PAUSED_BUILD}\n{second_use}\nfinished.set()"

    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)

    assert (result.returncode, result.stdout) == (0, "True\n"), result.stderr


def test_class_with_a_forward_reference_registers_and_decodes_once_the_name_exists(monkeypatch):
    @dataclass
    class Weighed:
        weight: "Grams"  # noqa: F821  defined below

    codec = TypedEvents([Weighed])
    payload = codec.encode(Weighed(40))
    with pytest.raises(DecodeError, match="Grams"):
        codec.decode(payload)

    monkeypatch.setitem(globals(), "Grams", int)

    assert codec.decode(payload) == Weighed(40)
