"""Support for the part `compiled`, in which the brokers inside the test process run compiled too."""

import pkgutil
from types import ModuleType

import pytest

from exactlog.compiled import REQUEST_PATH
from exactlog.core.model import limits
from tools.compile import source_of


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
            pytest.skip(f"it patches {name}, which is compiled")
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
