"""`make test-folder` finds the tests of a folder."""

from pathlib import Path

import pytest

from tools.check_folder import main, suites_of


@pytest.mark.parametrize(
    ("folder", "suite"),
    [
        ("src/exactlog/core/codec", "tests/unit/core/codec"),
        ("src/exactlog/wal/region.py", "tests/unit/wal"),
        ("src/exactlog/http/console", "tests/http"),
        ("src/exactlog/eos/processing", "tests/conformance/eos"),
        ("tools", "tests/unit/tools"),
        ("tests/durability", "tests/durability"),
    ],
)
def test_folder_gets_its_nearest_tests(folder, suite):
    assert Path(suite) in suites_of(Path(folder))


@pytest.mark.parametrize("name", ["", "src/missing", ".."])
def test_unknown_folder_is_rejected_with_an_example(name):
    with pytest.raises(SystemExit, match="DIR="):
        main(name)
