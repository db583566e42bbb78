"""Every task starts through `concurrency/held_tasks.py`, which holds it and keeps it from starting eagerly."""

import ast

import pytest

from tests.architecture.tree import PACKAGE, python_files, shown, syntax_tree

STARTERS = {"create_task", "ensure_future", "run_coroutine_threadsafe"}


def _name(node):
    return getattr(node, "attr", None) or getattr(node, "id", None)


def unheld_starts(tree):
    """Return the lines that start a task with asyncio's own functions. A `TaskGroup` holds its tasks."""
    nodes = list(ast.walk(tree))
    groups = {
        _name(each.optional_vars)
        for each in nodes
        if isinstance(each, ast.withitem) and _name(getattr(each.context_expr, "func", None)) == "TaskGroup"
    } - {None}
    lines = []
    for node in nodes:
        match node:
            case ast.Attribute(value=owner, attr=name) if name in STARTERS and _name(owner) not in groups:
                lines.append(node.lineno)
            case ast.alias(name=name) if name in STARTERS:
                lines.append(node.lineno)
            case ast.Call(func=ast.Attribute(value=ast.Name("asyncio"), attr="Task")):
                lines.append(node.lineno)
            case ast.Call(func=called, args=[ast.Call(func=inner)]) if _name(called) == "shield":
                lines += [] if _name(inner) == "start_task" else [node.lineno]
    return lines


def test_package_starts_tasks_only_through_held_tasks():
    allowed = {
        PACKAGE / "concurrency/held_tasks.py",
        PACKAGE / "eos/processing/calls/handler_tasks.py",
    }  # a task factory
    found = [
        f"{shown(path)}:{line}"
        for path in python_files("src")
        if path not in allowed
        for line in unheld_starts(syntax_tree(path))
    ]

    assert found == [], "use start_task, as_future or submit_task of exactlog.concurrency.held_tasks"


@pytest.mark.parametrize(
    "source",
    [
        "asyncio.get_running_loop().create_task(work())",
        "asyncio.ensure_future(work())",
        "partial(asyncio.run_coroutine_threadsafe, loop=loop)",
        "from asyncio import create_task",
        "asyncio.Task(work())",
        "asyncio.shield(work())",
    ],
)
def test_check_finds_each_way_to_start_a_task(source):
    assert unheld_starts(ast.parse(source)) == [1]
