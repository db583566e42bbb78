"""`exactlog.errors` has every public error, and the libraries' errors share its base classes."""

import re
from importlib import import_module
from pkgutil import resolve_name

import pytest

from exactlog import errors
from tests.architecture.tree import PROJECT

PACKAGES = ("client", "eos", "journal", "log", "pipeline", "testing", "wal")
PACKAGES_BY_PAGE = {
    "event-*.md": ("journal",),
    "spark*.md": ("pipeline",),
    "tables.md": ("log", "client"),
    "testing-your-app.md": ("testing",),
    "transaction*.md": ("eos",),
    "wal.md": ("wal",),
}


def exported_errors(package):
    module = import_module(f"exactlog.{package}")
    found = {name: getattr(module, name) for name in module.__all__}
    return {name: each for name, each in found.items() if isinstance(each, type) and issubclass(each, Exception)}


def errors_named_in(pattern):
    source = "".join(path.read_text() for path in (PROJECT / "src").rglob("*.py"))
    folders = (PROJECT / "docs", PROJECT / "docs" / "reference")
    pages = "".join(path.read_text() for folder in folders for path in folder.glob(pattern))
    return set(re.findall(r"`(\w+Error)`", pages)) & set(re.findall(r"^class (\w+)\(", source, re.MULTILINE))


@pytest.mark.parametrize("package", PACKAGES)
def test_error_of_a_package_is_caught_by_the_same_name_in_errors(package):
    shared = exported_errors("errors")

    assert [name for name, each in exported_errors(package).items() if not issubclass(each, shared.get(name, ()))] == []


def test_every_exported_name_is_an_exactlog_error():
    assert [name for name in errors.__all__ if not issubclass(getattr(errors, name), errors.ExactlogError)] == []


def test_every_error_in_the_manual_is_exported():
    assert errors_named_in("*.md") - set(errors.__all__) == set()


@pytest.mark.parametrize(("pattern", "packages"), PACKAGES_BY_PAGE.items(), ids=PACKAGES_BY_PAGE)
def test_error_that_a_page_names_is_exported_by_its_package(pattern, packages):
    bases = {"ExactlogError", "DataLossError", "LogChangedError"}

    assert errors_named_in(pattern).difference(bases, *map(exported_errors, packages)) == set()


@pytest.mark.parametrize(
    ("base", "subclasses"),
    [
        ("OutcomeUnknownError", "client:OutcomeUnknownError eos:OutcomeUnknownError wal:WriteOutcomeUnknownError"),
        ("FencedError", "client:ProducerFencedError eos:FencedError journal:Fenced wal:RegionFenced"),
        ("DataLossError", "journal:HeadLost pipeline:RecordsLostError wal:RegionDataLostError wal:RegionMetaLostError"),
        ("LogChangedError", "client:LogTruncatedError journal:StoreMismatch pipeline:OtherLogError"),
    ],
)
def test_base_class_catches_the_errors_of_every_library(base, subclasses):
    missed = [
        name for name in subclasses.split() if not issubclass(resolve_name(f"exactlog.{name}"), getattr(errors, base))
    ]

    assert missed == []
