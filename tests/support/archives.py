"""Finds and unpacks the project's own test archives."""

import re
import tarfile
from pathlib import Path

ARCHIVES = Path(__file__).parents[1] / "compatibility" / "archives"


def released_archives(kind):
    """Return the names of the archives that releases wrote. A name ends in the release's version."""
    pattern = re.compile(rf"{kind}_\d+\.\d+\.\w+\.tar\.[gx]z")
    return sorted(path.name for path in ARCHIVES.glob(f"{kind}_*") if pattern.fullmatch(path.name))


def unpack(archive, folder):
    with tarfile.open(archive) as opened:
        opened.extractall(folder)
