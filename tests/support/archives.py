"""Finds and unpacks the project's own test archives."""

import re
import tarfile
from pathlib import Path

FIXTURES = Path(__file__).parents[1] / "compatibility"


def released_archives(kind):
    """Return the names of the archives that releases wrote. A name ends in the release's version or its commit."""
    pattern = re.compile(rf"{kind}_([0-9a-f]{{8}}|\d+\.\d+\.\w+)\.tar\.[gx]z")
    return sorted(path.name for path in FIXTURES.glob(f"{kind}_*") if pattern.fullmatch(path.name))


def unpack(archive, folder):
    with tarfile.open(archive) as opened:
        # Python 3.12 warns without a filter, and releases before 3.11.4 have none.
        opened.extraction_filter = getattr(tarfile, "data_filter", None)
        opened.extractall(folder)
