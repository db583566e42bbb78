"""Support for the part `compiled`, in which the brokers inside the test process run compiled too."""

import os
import pkgutil
import re
from pathlib import Path
from types import ModuleType

import pytest

from exactlog.compiled import REQUEST_PATH
from exactlog.core.model import limits
from tools.compile import source_of

SKIPS = Path(__file__).with_name("compiled_skips.txt")
"""The tests that may be skipped on the compiled form, one on each line and without their parameters."""


def skip_compiled(reason):
    """Skip the running test if it is listed, and otherwise fail it, so that the list cannot grow unseen."""
    name = re.split(r"[\[ @]", os.environ["PYTEST_CURRENT_TEST"])[0]
    if name not in SKIPS.read_text().split():
        pytest.fail(f"{name} cannot run compiled: {reason}. Change the test, or add it to {SKIPS.name}.")
    pytest.skip(reason)


def skip_tests_that_patch_compiled_code():
    """Make `monkeypatch.setattr` skip its test if compiled callers would ignore the patch."""
    usual = pytest.MonkeyPatch.setattr

    def patch_or_skip(patch, target, *arguments, **options):
        if isinstance(target, str):
            path, _, name = target.rpartition(".")
            owner = pkgutil.resolve_name(path)
        else:
            name = arguments[0]
            owner = target
        if _is_bound_at_build_time(owner, name):
            skip_compiled(f"it patches {name}, which is compiled")
        usual(patch, target, *arguments, **options)

    pytest.MonkeyPatch.setattr = patch_or_skip


def _is_bound_at_build_time(owner, name):
    """Compiled code binds compiled functions and final constants. It looks up the other names of its module."""
    if not isinstance(owner, ModuleType):
        is_class = isinstance(owner, type)
        return _is_compiled(owner) and (is_class or callable(getattr(type(owner), name, None)))
    if owner.__name__ not in REQUEST_PATH:
        return False
    if name.isupper():
        return not any(f"\n{name} = " in source_of(module.__name__).read_text() for module in (owner, limits))
    return _is_compiled(getattr(owner, name)) or f"\n{name}: Final" in source_of(owner.__name__).read_text()


def _is_compiled(value):
    return getattr(value, "__module__", None) in REQUEST_PATH
