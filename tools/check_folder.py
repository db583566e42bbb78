"""Lints, type-checks and tests one folder, using the tools' caches: `python tools/check_folder.py FOLDER [ARG...]`."""

import shlex
import subprocess
import sys
from pathlib import Path
from typing import Final

PROJECT: Final = Path(__file__).resolve().parents[1]
PACKAGE: Final = Path("src/exactlog")
TESTS: Final = Path("tests")


def suites_of(folder: Path) -> list[Path]:
    """Return the folders of tests that are named after a folder of the project, or else after its nearest parent."""
    if folder.is_relative_to(TESTS):
        return [folder]
    name = folder.relative_to(PACKAGE) if folder.is_relative_to(PACKAGE) else folder
    suites = []
    for root in (TESTS / "unit", TESTS / "conformance", TESTS):
        candidates = [root / each for each in (name, *name.parents) if each.name]
        suites += [each for each in candidates if any((PROJECT / each).rglob("test_*.py"))][:1]
    return suites or [TESTS / "unit"]


def main(name: str, *pytest_arguments: str) -> None:
    path = (PROJECT / name).resolve()
    if not path.exists() or PROJECT not in path.parents:
        sys.exit(f"{name!r} is not a folder of the project. Try: make test-folder DIR=src/exactlog/wal")
    folder = path.relative_to(PROJECT)
    suites = [str(each) for each in suites_of(folder)]
    for command in (
        ["ruff", "format", "--check", "--quiet", str(folder), *suites],
        ["ruff", "check", "--quiet", str(folder), *suites],
        ["mypy", "--no-error-summary"],  # with its cache, it checks only the changed files and those that use them
        ["pytest", "-q", *suites, *pytest_arguments],
    ):
        print(shlex.join(command), flush=True)
        if status := subprocess.call([sys.executable, "-m", *command], cwd=PROJECT):
            sys.exit(status)


if __name__ == "__main__":
    main(*sys.argv[1:])
