"""Rewrites a module's `msgspec` structs as plain classes, in the copy of the source that mypyc compiles.

A struct is the fastest value in the interpreter, but compiled code reaches it only through the generic C API. A plain
class is slow in the interpreter, but mypyc turns it into a C structure. With this step, one source is fast in both.

Every statement stays on its line, so that tracebacks fit the real source. New code takes the blank lines that the
formatter puts around classes and imports. The result does not enforce `frozen`; the type checker does.
"""

import ast
from collections.abc import Collection, Iterator, Mapping
from itertools import pairwise
from typing import Final, NamedTuple

_ROOTS: Final = frozenset({"Struct", "msgspec.Struct"})
_OPTIONS: Final = frozenset({"frozen", "kw_only", "eq", "gc"})
_COPIED_DEFAULTS: Final = frozenset({"[]", "{}", "set()", "bytearray()"})
"""`msgspec` gives each instance its own copy of these."""
_LIMITS: Final = "exactlog.core.model.limits"
"""mypyc inlines the final numbers of this module by itself, and tests change the others."""
_IMPORTS: Final = (
    "from typing import TYPE_CHECKING, Any, ClassVar, Final; from exactlog._native_value import NativeValue"
)
_TYPE_IMPORTS: Final = "if TYPE_CHECKING: from mypy_extensions import mypyc_attr"


class UnsupportedError(Exception):
    """The rewritten source would not behave as the original does."""


class _Field(NamedTuple):
    name: str
    annotation: str
    default: str | None
    is_keyword_only: bool


class _Struct(NamedTuple):
    fields: list[_Field]
    has_equality: bool


class _Edit(NamedTuple):
    """Replaces the text from `start` to `end`, which are pairs of line number and byte column."""

    start: tuple[int, int]
    end: tuple[int, int]
    text: str


def rewrite(sources: Mapping[str, str]) -> dict[str, str]:
    """Return the rewritten sources by module name.

    Raises:
        UnsupportedError: a module has code that this step does not understand.
    """
    modules: dict[str, _Module] = {}
    for name, source in sources.items():
        modules[name] = _Module(name, source, modules)
    return {name: module.rewritten() for name, module in modules.items()}


class _Module:
    def __init__(self, name: str, source: str, compiled: Mapping[str, _Module]) -> None:
        self._name = name
        self._tree = ast.parse(source)
        self._lines = [b"", *source.encode().split(b"\n"), b""]  # line numbers start at 1
        self._compiled = compiled

    def rewritten(self) -> str:
        edits = list(self._class_edits())
        if edits:
            imports = [node for node in self._tree.body if isinstance(node, ast.Import | ast.ImportFrom)]
            edits.append(self._fill(imports[0].lineno - 1, _IMPORTS))
            edits.append(self._fill(_end(imports[-1])[0] + 1, _TYPE_IMPORTS))
        edits += self._call_edits()
        edits += _bind_constants(self._tree, self._compiled)
        return self._apply(sorted(edits))

    def find_struct(self, name: str) -> _Struct | None:
        """Return the struct that has this name here, if a compiled module declares it."""
        for node in self._tree.body:
            if isinstance(node, ast.ClassDef) and node.name == name:
                return self._read_struct(node)
            if isinstance(node, ast.ImportFrom) and node.module and node.module in self._compiled:
                for alias in node.names:
                    if name == (alias.asname or alias.name):
                        return self._compiled[node.module].find_struct(alias.name)
        return None

    # --- reading declarations ---

    def _read_struct(self, node: ast.ClassDef) -> _Struct | None:
        bases = [ast.unparse(base).partition("[")[0] for base in node.bases]
        struct_bases = [base for base in bases if base in _ROOTS or self.find_struct(base)]
        if not struct_bases:
            return None
        if struct_bases != [ast.unparse(node.bases[0])]:
            raise self._error(node.lineno, "only the first base may be a struct, and it cannot have type arguments")
        if node not in self._tree.body or node.decorator_list:
            raise self._error(node.lineno, "a struct must be at the top level, and cannot have a decorator")
        if any(isinstance(each, ast.FunctionDef) and each.name == "__post_init__" for each in node.body):
            raise self._error(node.lineno, "`__post_init__` is not supported")
        options = self._read_options(node)
        parent = self.find_struct(bases[0]) or _Struct([], options.get("eq", True))
        if options.get("eq", parent.has_equality) != parent.has_equality:
            raise self._error(node.lineno, "a struct cannot change the `eq` option of its base")
        # This module may not import the types of inherited fields.
        fields = [field._replace(annotation="Any") for field in parent.fields]
        for declaration in _declarations(node):
            field = self._read_field(declaration, is_keyword_only=options.get("kw_only", False))
            if any(field.name == earlier.name for earlier in fields):
                raise self._error(declaration.lineno, "a field cannot be declared again")
            fields.append(field)
        fields.sort(key=lambda field: field.is_keyword_only)
        return _Struct(fields, parent.has_equality)

    def _read_options(self, node: ast.ClassDef) -> dict[str, bool]:
        options = {}
        for keyword in node.keywords:
            if keyword.arg not in _OPTIONS or not isinstance(keyword.value, ast.Constant):
                raise self._error(node.lineno, f"the option `{ast.unparse(keyword)}` is not supported")
            options[keyword.arg] = bool(keyword.value.value)
        return options

    def _read_field(self, node: ast.AnnAssign, *, is_keyword_only: bool) -> _Field:
        name = ast.unparse(node.target)
        annotation = ast.unparse(node.annotation)
        if "ClassVar" in annotation:
            raise self._error(node.lineno, "`ClassVar` is not supported")
        if node.value is None:
            return _Field(name, annotation, None, is_keyword_only)
        default = ast.unparse(node.value)
        if default in _COPIED_DEFAULTS and annotation.endswith("| None"):
            raise self._error(node.lineno, "an optional field cannot have a mutable default")
        if isinstance(node.value, ast.Call) and default not in {*_COPIED_DEFAULTS, "frozenset()"}:
            raise self._error(node.lineno, "a default must be a constant, or an empty collection such as []")
        return _Field(name, annotation, default, is_keyword_only)

    # --- editing ---

    def _class_edits(self) -> Iterator[_Edit]:
        for node in ast.walk(self._tree):
            if not isinstance(node, ast.ClassDef):
                continue
            if struct := self._read_struct(node):
                yield from self._struct_edits(node, struct)
            elif any(isinstance(each, ast.Call) and ast.unparse(each) == "copy(self)" for each in ast.walk(node)):
                yield self._fill(node.lineno - 1, "@mypyc_attr(serializable=True)")

    def _struct_edits(self, node: ast.ClassDef, struct: _Struct) -> Iterator[_Edit]:
        bases = [ast.unparse(base) for base in node.bases]
        names = f"; __struct_fields__: ClassVar[tuple[str, ...]] = {tuple(field.name for field in struct.fields)}"
        if bases[0] in _ROOTS:
            bases[:1] = ["NativeValue"] if struct.has_equality else []
            positional = tuple(field.name for field in struct.fields if not field.is_keyword_only)
            names += f"; __match_args__: Final = {positional}"
        last_argument = (node.keywords or node.bases)[-1]
        yield _Edit(_start(node.bases[0]), _end(last_argument), ", ".join(bases))
        if not self._read_options(node).get("gc", True):
            yield self._fill(node.lineno - 1, "@mypyc_attr(acyclic=True)")
        if declarations := _declarations(node):
            first, *others = declarations
            yield _Edit(_end(first.annotation), _end(first), names)
            for other in others:
                yield _Edit(_end(other.annotation), _end(other), "")  # the constructor has the default
            yield self._fill(_end(node)[0] + 1, f"    {_constructor(struct.fields)}")

    def _call_edits(self) -> Iterator[_Edit]:
        """Spell out `replace` and `astuple` of a parameter. `native_check` reports every other use with a struct."""
        for function in ast.walk(self._tree):
            if not isinstance(function, ast.FunctionDef):
                continue
            parameters = [*function.args.args, *function.args.kwonlyargs]
            types = {each.arg: ast.unparse(each.annotation) for each in parameters if each.annotation}
            for call in ast.walk(function):
                match call:
                    case ast.Call(ast.Name("replace" | "astuple"), [ast.Name(value)]) if value in types:
                        yield from self._spell_out(call, value, types[value])
                    case _:
                        pass

    def _spell_out(self, call: ast.Call, value: str, type_name: str) -> Iterator[_Edit]:
        struct = self.find_struct(type_name)
        if struct is None:
            return
        if any(module.extends(type_name) for module in self._compiled.values()):
            raise self._error(call.lineno, f"`{value}` may be a subclass of {type_name}, which has other fields")
        names = [field.name for field in struct.fields]
        if ast.unparse(call.func) == "astuple":
            values = "".join(f"{value}.{name}, " for name in names)
            yield _Edit(_start(call), _end(call), f"({values})")
            return
        changed = {keyword.arg for keyword in call.keywords}
        kept = [f"{name}={value}.{name}" for name in names if name not in changed]
        if None in changed or not kept:
            raise self._error(call.lineno, "`replace` must name the changed fields, and keep at least one")
        yield _Edit(_start(call.func), _end(call.func), type_name)
        yield _Edit(_start(call.args[0]), _end(call.args[0]), ", ".join(kept))

    def extends(self, name: str) -> bool:
        """Return whether a class of this module has a base of this name."""
        return any(isinstance(node, ast.ClassDef) and name in map(ast.unparse, node.bases) for node in self._tree.body)

    def _fill(self, line: int, text: str) -> _Edit:
        if line < 1 or self._lines[line]:
            raise self._error(line, "this line must be blank, because generated code goes there")
        return _Edit((line, 0), (line, 0), text)

    def _apply(self, edits: list[_Edit]) -> str:
        for edit, following in pairwise(edits):
            if following.start < edit.end or following.start == edit.start:
                raise self._error(edit.start[0], "two changes overlap on this line")
        lines = self._lines.copy()
        for (first, start), (last, end), text in reversed(edits):
            joined = lines[first][:start] + text.encode() + lines[last][end:]
            lines[first : last + 1] = [joined, *[b""] * (last - first)]
        return b"\n".join(lines[1:]).decode()

    def _error(self, line: int, reason: str) -> UnsupportedError:
        return UnsupportedError(f"{self._name}:{line}: {reason}. Change it, or move it to an interpreted module.")


def _declarations(node: ast.ClassDef) -> list[ast.AnnAssign]:
    return [each for each in node.body if isinstance(each, ast.AnnAssign)]


def _constructor(fields: list[_Field]) -> str:
    parameters = ["self"]
    statements = []
    for name, annotation, default, is_keyword_only in fields:
        if is_keyword_only and "*" not in parameters:
            parameters.append("*")
        value = name
        if default is None:
            parameters.append(f"{name}: {annotation}")
        elif default in _COPIED_DEFAULTS:
            parameters.append(f"{name}: {annotation} | None = None")
            value = f"{default} if {name} is None else {name}"
        else:
            parameters.append(f"{name}: {annotation} = {default}")
        statements.append(f"self.{name} = {value}")
    return f"def __init__({', '.join(parameters)}) -> None: {'; '.join(statements)}"


def _bind_constants(tree: ast.Module, compiled: Collection[str]) -> Iterator[_Edit]:
    """Declare the constants from interpreted modules as final. Otherwise each use is a lookup in a dictionary."""
    for node in tree.body:
        if not isinstance(node, ast.ImportFrom) or node.module in {*compiled, _LIMITS}:
            continue
        constants = [each for each in node.names if each.name.isupper() and each.asname is None]
        if not constants or not str(node.module).startswith("exactlog"):
            continue
        suffixes = {_end(each): f" as _imported_{each.name}" for each in constants}
        bindings = "".join(f"; {each.name}: Final = _imported_{each.name}" for each in constants)
        suffixes[_end(node)] = f"{suffixes.get(_end(node), '')}; from typing import Final{bindings}"
        for position, suffix in suffixes.items():
            yield _Edit(position, position, suffix)


def _start(node: ast.expr) -> tuple[int, int]:
    return node.lineno, node.col_offset


def _end(node: ast.expr | ast.stmt | ast.keyword | ast.alias) -> tuple[int, int]:
    return node.end_lineno or 0, node.end_col_offset or 0
