"""Every type that msgspec decodes into goes through `prepared`. `exactlog.type_preparation` gives the reason."""

import ast
import re

import pytest

from tests.architecture.tree import PACKAGE, shown, syntax_tree

BUILDS_TYPES = re.compile(r"msgspec\.(convert|\w+\.decode|\w+\.Decoder)(\[.*\])?")
WORTH_PARSING = re.compile(r"msgspec.*\b(convert|decode|Decoder|as)\b|msgspec import .*(json|msgpack|toml|yaml|\()")


def imported_names(nodes):
    """Map the names that imports bind to their full names."""
    names = {}
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            names |= {alias.asname or alias.name: prefix + alias.name for alias in node.names}
    return names


def type_arguments(tree):
    nodes = list(ast.walk(tree))
    names = imported_names(nodes)
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        first, dot, rest = ast.unparse(call.func).partition(".")
        if found := BUILDS_TYPES.fullmatch(names.get(first, first) + dot + rest):
            yield from call.args if found[1].endswith("Decoder") else call.args[1:]
            yield from (keyword.value for keyword in call.keywords if keyword.arg == "type")


def unprepared_types(tree):
    return [
        kind
        for kind in type_arguments(tree)
        if not (isinstance(kind, ast.Call) and ast.unparse(kind.func) == "prepared")
    ]


def test_source_prepares_every_type_that_it_passes_to_msgspec():
    found = [
        f"{shown(path)}:{kind.lineno}"
        for path in PACKAGE.rglob("*.py")
        if path != PACKAGE / "type_preparation.py" and WORTH_PARSING.search(path.read_text())
        for kind in unprepared_types(syntax_tree(path))
    ]

    assert found == [], "wrap the type in exactlog.type_preparation.prepared"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("msgspec.json.decode(text, type=Row)", ["Row"]),
        ("msgspec.msgpack.Decoder(list[Row]).decode", ["list[Row]"]),
        ("msgspec.json.Decoder[Row](type=Row)", ["Row"]),
        ("msgspec.convert(value, Row)", ["Row"]),
        ("from msgspec import convert as to\nto(value, type(row))", ["type(row)"]),
        ("import msgspec.json as fast\nfast.decode(text, type=Row)", ["Row"]),
        ("msgspec.convert(value, prepared(Row))", []),
        ("msgspec.json.decode(text)", []),
    ],
)
def test_check_finds_an_unprepared_type_in_each_form_of_call(source, expected):
    assert [ast.unparse(kind) for kind in unprepared_types(ast.parse(source))] == expected
