"""The check of the compiled request path finds the uses that would fail only at run time."""

import subprocess
import sys

import pytest

from tests.architecture.tree import PROJECT

USES = """
import copy
import pickle
import weakref

import msgspec

from sample.native import Entry

class Holder(msgspec.Struct):
    entries: list[Entry]

class Extended(Entry): ...  # misuse

def use(entry: Entry, holder: Holder) -> None:
    msgspec.json.encode(holder)  # misuse
    msgspec.json.Encoder().encode([entry])  # misuse
    msgspec.structs.replace(entry)  # misuse
    pickle.dumps(entry)  # misuse
    copy.copy(entry)  # misuse
    vars(entry)  # misuse
    weakref.ref(entry)  # misuse
    keys: weakref.WeakKeyDictionary[Entry, int] = weakref.WeakKeyDictionary()  # misuse
    values: weakref.WeakKeyDictionary[Holder, Entry] = weakref.WeakKeyDictionary()
    copy.copy(holder)
    msgspec.json.encode(len(holder.entries))
"""
# mypy changes the settings of the garbage collector, so it gets its own process.
CHECK = """
import sys
from tools.native_check import find_misuses
for problem in find_misuses(sys.argv[1:], ["sample.native"]):
    print(problem.split(":")[1])
"""


@pytest.mark.slow
def test_each_unsupported_use_of_a_compiled_class_is_reported(tmp_path):
    package = tmp_path / "sample"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "native.py").write_text("class Entry: ...\n")
    (package / "uses.py").write_text(USES)

    lines = subprocess.check_output([sys.executable, "-c", CHECK, package], cwd=PROJECT, text=True).split()

    marked = {number for number, line in enumerate(USES.splitlines(), 1) if line.endswith("# misuse")}
    assert set(map(int, lines)) == marked
