"""Lets a public module export names without importing their modules until the names are used."""

from collections.abc import Callable, Iterable, Mapping
from importlib import import_module


def lazy_exports(exporter: str, names_by_module: Mapping[str, Iterable[str]]) -> Callable[[str], object]:
    """Return a `__getattr__` for the module `exporter` that imports each name from the module that defines it."""
    module_by_name = {name: module for module, names in names_by_module.items() for name in names}

    def find(name: str) -> object:
        if name not in module_by_name:
            raise AttributeError(f"module {exporter!r} has no attribute {name!r}")
        return getattr(import_module(module_by_name[name]), name)

    return find
