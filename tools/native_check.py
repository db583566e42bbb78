"""Finds changes that break the compiled request path, without a C compiler: `python -m tools.native_check`.

mypyc must accept the rewritten source. The interpreted modules of a served broker must also treat the compiled classes
as plain classes: they cannot extend one, refer to it weakly, copy it, or pass it to `msgspec`. Those mistakes would
otherwise fail only at run time, and only in the compiled form.
"""

import io
import sys
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import chdir, redirect_stdout
from pathlib import Path
from typing import Final

from mypy import build
from mypy.main import process_options
from mypy.nodes import (
    CallExpr,
    ClassDef,
    DictExpr,
    Expression,
    ListExpr,
    MemberExpr,
    MypyFile,
    NameExpr,
    RefExpr,
    TupleExpr,
    TypeInfo,
    Var,
)
from mypy.server.subexpr import get_subexpressions
from mypy.types import CallableType, Instance, TupleType, Type, UnionType, get_proper_type

from exactlog import compiled
from tools.compile import copy_sources
from tools.native_build import translate

SERVED: Final = ("backup", "broker", "cluster", "http", "network", "node", "storage")
"""The packages of a served broker. Their imports are checked too."""
_DEEP_FUNCTIONS: Final = ("msgspec.json.", "msgspec.msgpack.", "msgspec.to_builtins", "_pickle.", "copy.deepcopy")
"""These also visit the values inside their argument."""
_SHALLOW_FUNCTIONS: Final = ("builtins.vars", "copy.copy", "weakref.", "_weakref.")
_WEAK_ARGUMENTS: Final = {"WeakKeyDictionary": 0, "WeakValueDictionary": 1, "WeakSet": 0, "ReferenceType": 0}
"""The position of the weakly held type among a class's type arguments."""


def find_misuses(paths: Sequence[str], compiled_modules: Collection[str]) -> list[str]:
    """Type-check rewritten source, and return its type errors and its unsupported uses of compiled classes."""
    flags = ["--config-file=", "--ignore-missing-imports", "--no-incremental", "--cache-dir=/dev/null"]
    sources, options = process_options([*flags, *paths])
    options.export_types = True
    options.preserve_asts = True
    result = build.build(sources, options)
    checker = _Checker(result.types, compiled_modules)
    packages = {module.partition(".")[0] for module in compiled_modules}
    found = [line for line in result.errors if ": error:" in line]
    for name, file in result.files.items():
        if name.partition(".")[0] in packages:
            found += [f"{file.path}:{line}: {problem}" for line, problem in checker.problems(file)]
    return found


class _Checker:
    def __init__(self, types: Mapping[Expression, Type], compiled_modules: Collection[str]) -> None:
        self._types = types
        self._modules = compiled_modules

    def problems(self, file: MypyFile) -> Iterator[tuple[int, str]]:
        for node in file.defs:
            if not isinstance(node, ClassDef):
                continue
            if file.fullname not in self._modules and any(map(self._is_compiled, node.info.mro)):
                yield node.line, f"{node.name} is interpreted, so it cannot extend a compiled class"
            if file.fullname in self._modules and node.info.has_base("msgspec.Struct"):
                yield node.line, f"{node.name} is compiled, so it cannot extend an interpreted struct"
        for call in get_subexpressions(file):
            if isinstance(call, CallExpr):
                for found in filter(self._is_compiled, self._inspected_classes(call)):
                    yield call.line, f"this call does not support the compiled class {found.name}"

    def _is_compiled(self, info: TypeInfo) -> bool:
        is_ordinary = info.is_protocol or info.is_enum or info.is_named_tuple
        return info.module_name in self._modules and not is_ordinary

    def _inspected_classes(self, call: CallExpr) -> Iterator[TypeInfo]:
        """Yield the classes whose instances a call encodes, copies or refers to weakly."""
        result = get_proper_type(self._types.get(call))
        if isinstance(result, Instance) and result.type.name in _WEAK_ARGUMENTS:
            yield from _classes(result.args[_WEAK_ARGUMENTS[result.type.name]])
            return
        if not call.args:
            return
        function = self._name_of(call.callee)
        argument = call.args[0]
        if function == "copy.copy" and isinstance(argument, NameExpr) and argument.name == "self":
            return  # `native_structs` makes such a class copyable
        if function.startswith(_DEEP_FUNCTIONS):
            for value in _elements(argument):
                yield from _reachable_classes(self._types.get(value))
        elif function.startswith(_SHALLOW_FUNCTIONS):
            yield from _classes(self._types.get(argument))

    def _name_of(self, callee: Expression) -> str:
        """Return the full name of a function or method, also if a variable holds it."""
        kind = get_proper_type(self._types.get(callee))
        if isinstance(kind, CallableType) and kind.definition is not None:
            return kind.definition.fullname
        if isinstance(callee, MemberExpr) and not callee.fullname:
            for owner in _classes(self._types.get(callee.expr)):
                return f"{owner.fullname}.{callee.name}"
        return callee.fullname if isinstance(callee, RefExpr) else ""


def _elements(expression: Expression) -> Iterator[Expression]:
    """Yield the values in a literal collection, whose own type may be `list[Any]`, or else the expression."""
    if isinstance(expression, ListExpr | TupleExpr):
        for item in expression.items:
            yield from _elements(item)
    elif isinstance(expression, DictExpr):
        for _, value in expression.items:
            yield from _elements(value)
    else:
        yield expression


def _classes(declared: Type | None) -> Iterator[TypeInfo]:
    kind = get_proper_type(declared)
    if isinstance(kind, Instance):
        yield kind.type
    elif isinstance(kind, UnionType):
        for item in kind.items:
            yield from _classes(item)


def _reachable_classes(declared: Type | None) -> Iterator[TypeInfo]:
    """Yield the classes of a value, of its elements, and of the fields of its structs."""
    pending = [declared]
    seen = set()
    while pending:
        kind = get_proper_type(pending.pop())
        if kind in seen:
            continue
        seen.add(kind)
        if isinstance(kind, UnionType | TupleType):
            pending += kind.items
        elif isinstance(kind, Instance):
            yield kind.type
            pending += kind.args
            if kind.type.has_base("msgspec.Struct"):
                members = [symbol.node for base in kind.type.mro for symbol in base.names.values()]
                pending += [member.type for member in members if isinstance(member, Var)]


def _translation_errors(paths: list[str]) -> list[str]:
    output = io.StringIO()
    try:
        with redirect_stdout(output):
            translate(compiled.LIBRARY, paths)
    except SystemExit:
        return ["mypyc rejects the request path:", output.getvalue()]
    return []


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, chdir(directory):
        paths = copy_sources(compiled.BROKER, Path(directory))
        problems = find_misuses([f"exactlog/{name}" for name in SERVED], compiled.REQUEST_PATH)
        problems = problems or _translation_errors(paths)
    if problems:
        sys.exit("\n".join([*problems, "See docs/decisions/0033-compiled-request-path.md for the rules."]))


if __name__ == "__main__":
    main()
