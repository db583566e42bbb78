"""A module that imports its names on first use offers the same names to programs and to type checkers."""

import ast
from importlib import import_module

import pytest

from tests.architecture.tree import PROJECT

SOURCE = PROJECT / "src"
LAZY_MODULES = {
    ".".join(path.relative_to(SOURCE).with_suffix("").parts).removesuffix(".__init__"): path
    for path in sorted([*SOURCE.rglob("__init__.py"), SOURCE / "exactlog" / "errors.py"])
    if "= lazy_exports(" in path.read_text()
}


@pytest.mark.parametrize("name", LAZY_MODULES)
def test_table_matches_the_typed_imports_and_all(name):
    module = import_module(name)
    (type_checking,) = (node for node in ast.parse(LAZY_MODULES[name].read_text()).body if isinstance(node, ast.If))
    imported = {(statement.module, alias.name) for statement in type_checking.body for alias in statement.names}

    listed = {(origin, each) for origin, names in module._NAMES_BY_MODULE.items() for each in names}

    assert listed == imported
    assert {each for _, each in listed} == set(module.__all__)
