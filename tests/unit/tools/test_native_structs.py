"""The step that rewrites structs for the compiler keeps their behaviour, or rejects them."""

import ast
import sys
from types import ModuleType

import pytest
from mypy_extensions import mypyc_attr

from exactlog import compiled
from tools.compile import TOOLS, source_of
from tools.native_structs import UnsupportedError, rewrite

HEAD = '"""A sample."""\n\nfrom msgspec import Struct, field\nfrom msgspec.structs import astuple, replace\n\n\n'
SAMPLE = f"""{HEAD}class Point(Struct, frozen=True, gc=False):
    x: int
    name: str = "é"


class Base(Struct, kw_only=True):
    tags: list[str] = []


class Child(Base):
    size: int


class Handle(Struct, eq=False):
    number: int


def moved(point: Point) -> Point:
    return replace(point, x=point.x + 1)


def fields(point: Point) -> tuple[int, str]:
    return astuple(point)


def matched(value: object) -> object:
    match value:
        case Point(x, name):
            return x, name
"""


def load(source):
    module = ModuleType("sample")
    module.mypyc_attr = mypyc_attr
    exec(source, vars(module))
    return module


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("repr(moved(Point(1, 'a')))", "Point(x=2, name='a')"),
        ("fields(Point(1))", (1, "é")),
        ("matched(Point(1))", (1, "é")),
        ("[Point(1) == Point(1), Point(1) == Point(2), Point(1) == (1, 'é')]", [True, False, False]),
        ("len({Point(1), Point(1), Point(2)})", 2),
        ("repr(Child(3, tags=['a']))", "Child(size=3, tags=['a'])"),
        ("Child(1).tags is Child(1).tags", False),
        ("Handle(1) == Handle(1)", False),
    ],
)
def test_rewritten_classes_behave_as_structs_do(expression, expected, monkeypatch):
    monkeypatch.setitem(sys.modules, compiled.NATIVE_VALUE, load((TOOLS / "native_value.py").read_text()))
    rewritten = load(rewrite({"sample": SAMPLE})["sample"])

    assert not issubclass(rewritten.Point, rewritten.Struct)
    for module in (load(SAMPLE), rewritten):
        assert eval(expression, vars(module)) == expected


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("class A(Struct, order=True):\n    x: int", "7: the option `order=True`"),
        ("class A(Struct):\n    x: list = field(default_factory=list)", "8: a default must be a constant"),
        ("class A(Struct):\n    x: list | None = []", "8: an optional field"),
        ("class A(Struct):\n    x: ClassVar[int] = 1", "8: `ClassVar`"),
        ("class A(Struct):\n    def __post_init__(self): ...", "7: `__post_init__`"),
        ("class A(Other, Struct):\n    x: int", "7: only the first base"),
        ("def f():\n    class A(Struct):\n        x: int", "8: a struct must be at the top level"),
        ("class A(Struct):\n    x: int\ny = 1", "9: this line must be blank"),
        ("class A(Struct):\n    x: int\n\nclass B(A):\n    x: str", "11: a field cannot be declared again"),
        ("class A(Struct):\n    x: int\n\ndef f(a: A):\n    replace(a, **b)", "11: `replace` must name"),
    ],
)
def test_unsupported_code_is_rejected_with_its_line(code, reason):
    with pytest.raises(UnsupportedError, match=f"sample:{reason}"):
        rewrite({"sample": f"{HEAD}{code}\n"})


@pytest.mark.slow
def test_request_path_can_be_rewritten_and_keeps_its_line_numbers():
    def functions(source):
        return {(node.name, node.lineno) for node in ast.walk(ast.parse(source)) if isinstance(node, ast.FunctionDef)}

    sources = {module: source_of(module).read_text() for module in compiled.REQUEST_PATH}

    for module, rewritten in rewrite(sources).items():
        assert functions(sources[module]) <= functions(rewritten), module
