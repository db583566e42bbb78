"""Requests leave no reference cycles. `exactlog serve` collects them so rarely that they would keep their records."""

import json
import os
import subprocess
import sys

import pytest

from exactlog.compiled import CHOOSE_BUILD
from tests.peers import PROJECT


@pytest.mark.slow
@pytest.mark.quick
def test_no_request_leaves_cyclic_garbage(tmp_path):
    """The broker is compiled if that build is current, as it always is in the full tier."""
    command = [sys.executable, "-m", "tests.support.garbage_program", tmp_path]

    garbage = json.loads(subprocess.check_output(command, cwd=PROJECT, env=os.environ | {CHOOSE_BUILD: "broker"}))

    assert "fetch_from_disk" in garbage
    assert {kind: types for kind, types in garbage.items() if types} == {}
