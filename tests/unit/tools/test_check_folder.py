"""`make test-folder` finds the tests of a folder."""

from pathlib import Path

import pytest

from tools.check_folder import main
from tools.folder_tests import ELSEWHERE, GLOBAL, PACKAGE, PROJECT, TESTS, suites_matching, suites_of


@pytest.mark.parametrize(
    ("folder", "suite"),
    [
        ("src/exactlog/core/codec", "tests/unit/core/codec"),
        ("src/exactlog/wal/region.py", "tests/unit/wal"),
        ("src/exactlog/wal", "tests/contract/outages"),
        ("src/exactlog/http/console", "tests/http"),
        ("src/exactlog/eos/processing", "tests/conformance/eos"),
        ("src/exactlog/broker/apis", "tests/conformance/protocol"),
        ("src/exactlog/broker", "tests/security"),
        ("src/exactlog/sql", "tests/conformance/eos/test_processor_database.py"),
        ("src/exactlog/sql", "tests/contract/sql"),
        ("src/exactlog/pipeline/export", "tests/contract/positions"),
        ("src/exactlog/journal", "tests/simulation/test_commands.py"),
        ("src/exactlog/journal/read", "tests/unit/journal/test_races.py"),
        ("src", "tests"),
        ("tools", "tests/unit/tools"),
        ("tests/durability", "tests/durability"),
    ],
)
def test_folder_gets_the_tests_that_cover_it(folder, suite):
    assert Path(suite) in suites_of(Path(folder))


def test_folder_gets_neither_the_tests_of_a_sibling_nor_a_file_twice():
    suites = suites_of(PACKAGE / "broker/coordinator")

    assert Path("tests/registry") not in suites
    assert [each for each in suites if "protocol" in each.parts] == [Path("tests/conformance/protocol")]


def test_table_has_every_package_and_no_entry_that_matches_nothing():
    packages = {path.parent.name for path in (PROJECT / PACKAGE).glob("*/__init__.py")}

    assert {source.partition("/")[0] for source in ELSEWHERE} == packages
    assert [source for source in ELSEWHERE if not (PROJECT / PACKAGE / source).is_dir()] == []
    assert [pattern for pattern in set(" ".join(ELSEWHERE.values()).split()) if not suites_matching(pattern)] == []


def test_every_test_file_is_selected_by_a_package_or_listed_as_global():
    packages = {source.partition("/")[0] for source in ELSEWHERE}
    suites = {suite for package in packages for suite in suites_of(PACKAGE / package)}
    suites |= {TESTS / name for name in GLOBAL.split()}
    files = [path.relative_to(PROJECT) for path in (PROJECT / TESTS).rglob("test_*.py")]

    assert [str(file) for file in files if suites.isdisjoint([file, *file.parents])] == []
    assert [name for name in GLOBAL.split() if not suites_matching(name)] == []


@pytest.mark.parametrize("name", ["", "src/missing", ".."])
def test_unknown_folder_is_rejected_with_an_example(name):
    with pytest.raises(SystemExit, match="DIR="):
        main(name)
