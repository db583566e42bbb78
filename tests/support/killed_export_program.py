"""Runs exports that send themselves SIGKILL at a given step of their second commit.

The argument is the kind of target. Each input line has a step and a target, and each output line has the exit code. The
exports are forked, because the imports take longer than an export.
"""

import importlib
import os
import signal
import sys

from tests.support.export_targets import KINDS
from tests.unit.pipeline.export.test_targets import Targets, commit, upto, write

LAZY_MODULES = (
    "exactlog.pipeline.export.delta.target",
    "exactlog.pipeline.export.iceberg.target",
    "pandas",
    "pyiceberg.catalog.sql",
    "pyiceberg.io.pyarrow",
)
FILE_EVENTS = {"open", "os.rename", "os.link", "os.remove", "os.mkdir", "os.rmdir", "os.listdir", "os.scandir"}
CALLS = {"write_files", "require_visible", "create_write_transaction", "_write_metadata", "commit_table"}
"""The libraries and S3 clients raise no audit events, so their calls are steps too."""


def export(kind, path, steps_left):
    def step(is_step):
        nonlocal steps_left
        steps_left -= is_step
        if is_step and steps_left == 0:
            os.kill(os.getpid(), signal.SIGKILL)

    target = Targets(KINDS[kind]).target(path)
    commit(target, write(target, 0, 2), upto(2))
    if "://" not in path:
        sys.addaudithook(lambda event, _: step(event in FILE_EVENTS))
    sys.setprofile(lambda frame, event, _: step(event in {"call", "return"} and frame.f_code.co_name in CALLS))
    commit(target, write(target, 2, 3), upto(5))
    steps_left = -1
    target.close()


if __name__ == "__main__":
    for name in LAZY_MODULES:
        importlib.import_module(name)
    for line in sys.stdin:
        number, address = line.rstrip("\n").split(" ", 1)
        if (child := os.fork()) == 0:
            export(sys.argv[1], address, int(number))
            os._exit(0)
        sys.stdout.write(f"{os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])}\n")
        sys.stdout.flush()
