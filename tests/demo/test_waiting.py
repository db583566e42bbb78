"""A demo waits for as long as its processes work, and gives up when they only sleep."""

import subprocess
import sys

import pytest

from tests.peers import PROJECT

# As with Spark, the work is done by a thread of a grandchild, whose main thread sleeps.
WORKER = """
import hashlib, os, sys, threading
if sys.argv[1] == "works":
    threading.Thread(target=hashlib.pbkdf2_hmac, args=("sha256", b"", b"", 2**31 - 1), daemon=True).start()
print(flush=True)
sys.stdin.read()
os._exit(0)
"""
# This runs in its own process, because the children of pytest may be at work.
DEMO = """
import itertools, subprocess, sys
from demo import waiting
waiting.SAMPLE_SECONDS = waiting.POLL_SECONDS = 0.01
command = ["sh", "-c", '"$@"; true', "sh", sys.executable, "-c", *sys.argv[1:]]
with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
    child.stdout.readline()
    polls = itertools.count()
    waiting.wait_until(lambda: next(polls) > 20 and sys.argv[2] == "works", "the end", idle_seconds_max=0.05)
"""


@pytest.mark.parametrize(("behavior", "gives_up"), [("works", False), ("sleeps", True)])
def test_wait_outlasts_its_limit_only_while_a_descendant_works(behavior, gives_up):
    command = [sys.executable, "-c", DEMO, WORKER, behavior]

    ended = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)

    assert (ended.returncode, "were idle" in ended.stderr) == (gives_up, gives_up), ended.stderr
