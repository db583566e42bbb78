"""Prints the tests of `make test-sample`: the fixed list, and the test files that changed since the last release."""

import subprocess
from pathlib import Path
from typing import Final

FIXED: Final = Path("tests/python_sample.txt")
VERSION_FILE: Final = "src/exactlog/__init__.py"
_TEST_FILES: Final = ":(glob)tests/**/test_*.py"


def sample(project: Path) -> list[str]:
    fixed = (project / FIXED).read_text(encoding="utf-8").splitlines()
    changed = [name for name in _changed_tests(project) if not any(map(Path(name).is_relative_to, fixed))]
    return fixed + sorted(changed)


def _changed_tests(project: Path) -> list[str]:
    """Return none without a history. A release is the commit that sets the version, because a clone may lack tags."""
    if not (project / ".git").exists():
        return []
    release = _git(project, "log", "-1", "--no-show-signature", "--format=%H", "-G^__version__", "--", VERSION_FILE)
    changed = _git(project, "diff", "--name-only", "--diff-filter=d", *release, "--", _TEST_FILES)
    return changed + _git(project, "ls-files", "--others", "--exclude-standard", "--", _TEST_FILES)


def _git(project: Path, *arguments: str) -> list[str]:
    command = ["git", *arguments]
    return subprocess.check_output(command, cwd=project, text=True).splitlines()


if __name__ == "__main__":
    print(*sample(Path(__file__).resolve().parents[1]), sep="\n")
