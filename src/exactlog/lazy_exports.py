"""Lets a public module export names without importing their modules until the names are used.

The module imports its names under `if TYPE_CHECKING:` and lists them in `__all__`, as type checkers need. It ends with
`__getattr__, __dir__ = lazy_exports()`, which finds the origin of each name in those import statements.
"""

import dis
import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from types import CodeType

from exactlog.extras import naming_missing_extra


def lazy_exports() -> tuple[Callable[[str], object], Callable[[], list[str]]]:
    """Return the `__getattr__` and the `__dir__` of the calling module."""
    caller = sys._getframe(1)  # noqa: SLF001  its documented name
    namespace = caller.f_globals
    code = caller.f_code

    def find(name: str) -> object:
        if name not in namespace["__all__"]:
            raise AttributeError(f"module {namespace['__name__']!r} has no attribute {name!r}")
        with naming_missing_extra():
            return getattr(import_module(_origins(code)[name]), name)

    def is_installed(name: str) -> bool:
        try:
            find(name)
        except ModuleNotFoundError:
            return False
        return True

    def list_names() -> list[str]:
        # freezegun reads every listed name of every module, so it would import the broker and Spark in any test.
        if sys._getframe(1).f_globals.get("__name__") == "freezegun.api":  # noqa: SLF001
            return list(namespace)
        # pydoc fails on a listed name that it cannot read, so the names of missing extras are left out.
        return list({*namespace, *filter(is_installed, namespace["__all__"])})

    return find, list_names


@cache
def _origins(code: CodeType) -> dict[str, str]:
    """Return the module of each name in a `from ... import`. Bytecode is read, because bundles ship no source."""
    origins = {}
    module = ""
    for instruction in dis.get_instructions(code):
        if instruction.opname == "IMPORT_NAME":
            module = instruction.argval
        elif instruction.opname == "IMPORT_FROM":
            origins[instruction.argval] = module
    return origins
