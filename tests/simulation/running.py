"""Runs a simulation from a test."""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def simulate(workload, *options):
    """Assert that a search passes, and return its output."""
    command = [sys.executable, "-m", "tests.simulation", workload, *map(str, options)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check_fixed_seeds(workload, count):
    """Assert that the first seeds pass, and that the last of them takes the same steps when it runs alone."""
    together = simulate(workload, "--seed", 0, "--seeds", count, "--digests")
    alone = simulate(workload, "--seed", count - 1, "--digests")
    (digest,) = [line for line in alone.splitlines() if line.startswith("digest")]
    assert digest in together.splitlines()
