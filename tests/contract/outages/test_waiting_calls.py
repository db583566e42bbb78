"""The WAL and the event journal share one rule for the calls that wait in an outage."""

import json
import subprocess
import sys

from tests.contract.outages.cases import CASES
from tests.simulation.running import ROOT


def test_each_call_fails_after_one_deadline_and_within_about_two():
    command = [sys.executable, "-m", "tests.contract.outages"]
    printed = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout

    assert json.loads(printed) == {name: {} for name in CASES}
