"""`make` installs exactly the versions in the lock files, and compiles only what a target needs."""

import re
import subprocess
import sys

import pytest

from tests.architecture.tree import PROJECT


def planned_commands(target: str) -> str:
    command = ["make", "--dry-run", "--always-make", target]
    return subprocess.run(command, cwd=PROJECT, check=True, capture_output=True, text=True).stdout


@pytest.mark.parametrize(("target", "compiles"), [("demo", False), ("setup", True), ("bench", True)])
def test_only_the_demo_does_not_wait_for_the_compiled_broker(target: str, compiles: bool) -> None:
    assert ("compile.py --broker" in planned_commands(target)) is compiles


@pytest.mark.parametrize("target", ["setup", "demo", "demo-spark", "dist", "test"])
def test_no_installation_resolves_dependencies(target: str) -> None:
    installations = [line for line in planned_commands(target).splitlines() if {"pip", "install"} <= set(line.split())]

    assert installations
    assert [line for line in installations if "--no-deps" not in line.split()] == []


@pytest.mark.parametrize("lock", ["run", "spark", "image"])
def test_shipped_installation_has_uvloop_and_only_the_tested_versions(lock: str) -> None:
    def pins(name):
        return set(re.findall(r"^(\S+)==(\S+)", (PROJECT / "requirements" / f"{name}.txt").read_text(), re.MULTILINE))

    assert "uvloop" in dict(pins(lock))
    assert pins(lock) <= pins("dev")


@pytest.mark.slow
def test_installed_packages_have_all_their_dependencies() -> None:
    checked = subprocess.run([sys.executable, "-m", "pip", "check"], check=False, capture_output=True, text=True)

    assert checked.returncode == 0, checked.stdout + checked.stderr
