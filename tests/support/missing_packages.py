"""Skips the tests of the packages that the lock files leave out on Python 3.15, and only on that version."""

import sys
from importlib import metadata
from importlib.util import find_spec

import pytest
from packaging.requirements import Requirement

_REASONS = {
    "cassandra": "cassandra-driver has no wheel for Python 3.15",
    "ptars": "ptars does not install on Python 3.15",
}


def is_left_out(package):
    return sys.version_info >= (3, 15) and find_spec(package) is None


def skip_without(package):
    if is_left_out(package):
        pytest.skip(_REASONS[package])


class CassandraModule(pytest.Module):
    """A test file that imports the driver, and so cannot be collected without it."""

    def collect(self):
        skip_without("cassandra")
        return super().collect()


def declared(package):
    """Return the installed exactlog's requirement for a package, such as `uvloop>=0.23`."""
    (bounds,) = {each.specifier for each in map(Requirement, metadata.requires("exactlog")) if each.name == package}
    return f"{package}{bounds}"
