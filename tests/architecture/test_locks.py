"""What `make` installs is what the locks name, whatever has been released since."""

import subprocess
import sys

import pytest

from tests.architecture.tree import PROJECT


@pytest.mark.parametrize("verb", ["setup", "demo", "demo-spark", "test"])
def test_no_installation_resolves_dependencies(verb: str) -> None:
    command = ["make", "--dry-run", "--always-make", verb]
    planned = subprocess.run(command, cwd=PROJECT, check=True, capture_output=True, text=True).stdout
    installations = [line for line in planned.splitlines() if {"pip", "install"} <= set(line.split())]

    assert installations
    assert [line for line in installations if "--no-deps" not in line.split()] == []


def test_what_is_installed_lacks_no_dependency() -> None:
    checked = subprocess.run([sys.executable, "-m", "pip", "check"], check=False, capture_output=True, text=True)

    assert checked.returncode == 0, checked.stdout + checked.stderr
