"""`tools/find-python` chooses a suitable interpreter, or reports why it found none."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.peers import PROJECT

# A fake interpreter. It reports its version, whether it is too old, and whether a module is missing.
STAND_IN = """\
#!/bin/sh
case "$2" in
  *version_info\\[:3\\]*) echo {version} ;;
  *"(3, 14)"*) exit {too_old} ;;
  *ensurepip*) [ -z "{missing}" ] || {{ echo "ModuleNotFoundError: No module named '{missing}'"; exit 1; }} ;;
esac
"""


@pytest.fixture
def find_python(tmp_path: Path):
    """Return a function that runs the script with only the fake interpreters on the PATH."""
    tools = tmp_path / "tools"
    tools.mkdir()
    for name in ("dirname", "sh", "tail"):
        (tools / name).symlink_to(f"/bin/{name}" if Path(f"/bin/{name}").exists() else f"/usr/bin/{name}")

    def run(*arguments: str) -> subprocess.CompletedProcess[str]:
        path = os.pathsep.join([str(tmp_path), str(tools)])
        script = PROJECT / "tools" / "find-python"
        return subprocess.run([script, *arguments], env={"PATH": path}, capture_output=True, text=True, check=False)

    return run


def stand_in(folder: Path, name: str, *, version: str = "3.14.2", too_old: int = 0, missing: str = "") -> Path:
    program = folder / name
    program.write_text(STAND_IN.format(version=version, too_old=too_old, missing=missing))
    program.chmod(0o755)
    return program


def test_first_suitable_python_is_chosen(tmp_path: Path, find_python) -> None:
    stand_in(tmp_path, "python3", version="3.13.2", too_old=1)
    suitable = stand_in(tmp_path, "python", version="3.14.1")

    result = find_python()

    assert (result.returncode, result.stdout) == (0, f"{suitable}\n")


def test_python_of_the_version_file_is_preferred_to_a_newer_default(tmp_path: Path, find_python) -> None:
    default = stand_in(tmp_path, "python3", version="3.15.1")
    assert find_python().stdout == f"{default}\n"

    preferred = stand_in(tmp_path, f"python{(PROJECT / '.python-version').read_text().strip()}")

    assert find_python().stdout == f"{preferred}\n"


def test_python_that_is_too_old_is_named_in_the_error(tmp_path: Path, find_python) -> None:
    stand_in(tmp_path, "python3", version="3.13.2", too_old=1)

    result = find_python()

    assert result.returncode == 1
    assert "needs Python 3.14" in result.stderr
    assert "python3 (3.13.2)" in result.stderr


def test_python_that_is_too_new_is_skipped_or_named_in_the_error(tmp_path: Path, find_python) -> None:
    newest = tmp_path / "python3"
    newest.write_text(f'#!/bin/sh\nexec "{sys.executable}" -c "import sys; sys.version_info = (3, 16, 0); $2"')
    newest.chmod(0o755)
    assert "python3 (3.16.0)" in find_python().stderr

    suitable = stand_in(tmp_path, "python3.15", version="3.15.1")

    assert find_python().stdout == f"{suitable}\n"


def test_missing_venv_module_is_named_with_the_install_command(tmp_path: Path, find_python) -> None:
    stand_in(tmp_path, "python3", missing="ensurepip")

    result = find_python()

    assert result.returncode == 1
    assert "No module named 'ensurepip'" in result.stderr
    assert "apt-get install python3-venv" in result.stderr


def test_explicitly_named_python_is_chosen(find_python) -> None:
    result = find_python(sys.executable)

    assert (result.returncode, result.stdout) == (0, f"{sys.executable}\n")
