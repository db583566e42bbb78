"""List and parse the project's files for the architecture tests."""

import ast
import os
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from pathspec import GitIgnoreSpec

PROJECT = Path(__file__).resolve().parents[2]
PACKAGE = PROJECT / "src" / "exactlog"
_HIDDEN_PROJECT_FILES = (".ci", ".dockerignore", ".github", ".gitignore", ".python-version")


@cache
def project_files() -> tuple[Path, ...]:
    return tuple(sorted(files_below(PROJECT)))


def files_below(root: Path) -> Iterator[Path]:
    """Yield a copy's own files without calling Git, because a ZIP download has no repository."""
    patterns = [".*", *(f"!/{name}" for name in _HIDDEN_PROJECT_FILES), *(root / ".gitignore").read_text().splitlines()]
    ignored = GitIgnoreSpec.from_lines(patterns)
    for parent, folders, files in os.walk(root):
        if "pyvenv.cfg" in files or "conda-meta" in folders:
            folders.clear()
            continue
        relative = Path(parent).relative_to(root)
        folders[:] = [name for name in folders if not ignored.match_file(f"{relative / name}/")]
        yield from (Path(parent, name) for name in files if not ignored.match_file(relative / name))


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


if __name__ == "__main__":
    print(*map(shown, project_files()), sep="\n")
