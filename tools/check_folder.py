"""Lints, type-checks and tests one folder, using the tools' caches: `python -m tools.check_folder FOLDER [ARG...]`."""

import shlex
import subprocess
import sys

from tools.folder_tests import PROJECT, suites_of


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
