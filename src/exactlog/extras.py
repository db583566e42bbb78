"""Advice for a feature whose optional packages are not installed."""

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_EXTRA_BY_PACKAGE: Final = {
    "confluent_kafka": "kafka",
    "deltalake": "lakehouse",
    "eventsourcing": "eventsourcing",
    "numpy": "arrow",
    "obstore": "backup",
    "py4j": "spark",
    "pyarrow": "arrow",
    "pyiceberg": "iceberg",
    "pyspark": "spark",
}
"""The optional packages that a public name may import without checking for them first."""


def install_hint(*extras: str) -> str:
    """Return a sentence that names the extras, with a command that installs them from any directory.

    The command lists their packages. It avoids `exactlog[extra]`, because that name on PyPI is not this project's.
    """
    names = ",".join(extras)
    packages = _requirements(extras)
    if not packages:
        return f"Install exactlog[{names}]: run `pip install '.[{names}]'` in a clone of exactlog."
    return f"Install the packages of exactlog[{names}]: run `pip install {shlex.join(packages)}`."


@contextmanager
def naming_missing_extra() -> Iterator[None]:
    """Add `install_hint` to the traceback if the block imports an optional package that is missing."""
    try:
        yield
    except ModuleNotFoundError as error:
        package = (error.name or "").partition(".")[0]
        if package in _EXTRA_BY_PACKAGE:
            error.add_note(f"hint: {install_hint(_EXTRA_BY_PACKAGE[package])}")
        raise


def _requirements(extras: tuple[str, ...]) -> list[str]:
    """Return the extras' requirements, or none if exactlog runs from its source without being installed."""
    from importlib import metadata  # noqa: PLC0415  slow to import

    try:
        declared = metadata.requires("exactlog") or []
    except metadata.PackageNotFoundError:
        return []
    matches = [re.fullmatch(r"(?P<package>.+?) *; extra == .(?P<extra>[\w-]+).", line) for line in declared]
    return sorted({match["package"] for match in matches if match and match["extra"] in extras})
