"""Stops pytest from recompiling exactlog.

pytest rewrites the assertions in every module of a distribution that has a plugin, and ignores their installed
bytecode. That would add seconds to each run, and only the test suite that we ship gains from it.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType

_SHIPPED_TESTS = "exactlog.testing.journal_store_contract"


class PlainImports:
    """An import finder that passes exactlog's modules to every finder except pytest's."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not name.startswith("exactlog.") or name.startswith(_SHIPPED_TESTS):
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            is_usable = hasattr(finder, "find_spec") and not type(finder).__module__.startswith("_pytest.")
            if is_usable and (spec := finder.find_spec(name, path, target)) is not None:
                return spec
        return None
