"""List and parse the project's files for the architecture tests."""

import ast
import subprocess
from functools import cache
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
PACKAGE = PROJECT / "src" / "exactlog"


@cache
def project_files() -> tuple[Path, ...]:
    """Return every existing file that Git tracks or does not ignore."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=PROJECT, check=True, capture_output=True, text=True).stdout
    return tuple(sorted(path for name in listed.split("\0") if name and (path := PROJECT / name).is_file()))


def python_files(*folders: str) -> list[Path]:
    """Return the Python files in these folders, or in the whole project if none is given."""
    roots = [PROJECT / folder for folder in folders] or [PROJECT]
    return [
        path for path in project_files() if path.suffix == ".py" and any(path.is_relative_to(root) for root in roots)
    ]


def markdown_pages() -> list[Path]:
    return [path for path in project_files() if path.suffix == ".md"]


@cache
def syntax_tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"), filename=str(path))


def shown(path: Path) -> str:
    """Format a path relative to the project, for test ids and messages."""
    return path.relative_to(PROJECT).as_posix()
