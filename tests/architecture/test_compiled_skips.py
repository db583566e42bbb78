"""Only the listed tests are skipped on the compiled request path."""

import pytest

from tests.architecture.tree import PROJECT
from tests.support.compiled_broker import SKIPS, skip_compiled

LISTED = SKIPS.read_text().split()


def test_every_listed_test_exists():
    tests = [name.split("::") for name in LISTED]

    assert [name for path, name in tests if f"def {name}(" not in (PROJECT / path).read_text()] == []


def test_unlisted_test_fails_instead_of_being_skipped():
    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception)) as raised:
        skip_compiled("it patches a function")

    assert raised.type is pytest.fail.Exception


def test_listed_test_is_skipped_with_any_parameters(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("PYTEST_CURRENT_TEST", f"{LISTED[0]}[a case] (call)")
        with pytest.raises(pytest.skip.Exception):
            skip_compiled("it patches a function")
