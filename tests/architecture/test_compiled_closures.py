"""Compiled modules have no closure that mypyc could turn into a reference cycle.

mypyc keeps the captured variables of a call in one object, which each closure refers to. That object also holds the
nested functions, and all variables of a coroutine or generator, so it would keep a request until the next collection.
"""

import ast

import pytest

from exactlog.compiled import MODULES, REQUEST_PATH
from tools.compile import source_of

FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef


def closure_lines(source):
    lines = set()
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, FUNCTION):
            inner = [node for statement in function.body for node in ast.walk(statement)]
            is_generator = any(isinstance(node, ast.Yield | ast.YieldFrom) for node in inner)
            is_resumable = is_generator or isinstance(function, ast.AsyncFunctionDef)
            forbidden = FUNCTION | ast.Lambda if is_resumable else FUNCTION
            lines |= {node.lineno for node in inner if isinstance(node, forbidden)}
    return sorted(lines)


def test_compiled_modules_have_no_nested_function_and_no_lambda_in_a_coroutine():
    found = [
        f"{module}:{line}"
        for module in (*MODULES, *REQUEST_PATH)
        for line in closure_lines(source_of(module).read_text())
    ]

    assert found == [], "use a method or functools.partial"


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("def f():\n def g(): ...", [2]),
        ("async def f():\n g(lambda: 1)", [2]),
        ("def f():\n yield lambda: 1", [2]),
        ("def f():\n g(lambda: 1)", []),
    ],
)
def test_closure_check_reports_the_line(source, lines):
    assert closure_lines(source) == lines
