"""Before PyArrow 24, `if_else` corrupts a slice of text or bytes if its other argument is a scalar NULL."""

import ast

from tests.peers import PROJECT


def test_if_else_gets_no_scalar_null():
    sources = {file: file.read_text() for file in (PROJECT / "src/exactlog/pipeline").rglob("*.py")}
    calls = [
        f"{file.name}:{node.lineno}"
        for file, source in sources.items()
        if "if_else" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "pc.if_else"
        if any(ast.unparse(each).startswith(("None", "pa.scalar(None")) for each in node.args)
    ]

    assert calls == [], "use kept or nullified from pipeline/typed/text_columns.py"
