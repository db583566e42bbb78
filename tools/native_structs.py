"""Rewrites a module's `msgspec` structs as plain classes, in the copy of the source that mypyc compiles.

A struct is the fastest value in the interpreter, but compiled code reaches it only through the generic C API. A plain
class is slow in the interpreter, but mypyc turns it into a C structure. With this step, one source is fast in both.

Only declarations change, and every statement stays on its line, so that tracebacks fit the real source. `frozen` is not
enforced in the result; the type checker and the interpreted form enforce it.
"""

import ast
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

_STRUCT: Final = frozenset({"Struct", "msgspec.Struct"})
_OPTIONS: Final = frozenset({"frozen", "kw_only", "eq", "gc"})
_IMPORTS: Final = (
    "from typing import TYPE_CHECKING, Any, ClassVar, Final; from exactlog._native_value import NativeValue"
)
_TYPE_IMPORTS: Final = "if TYPE_CHECKING: from mypy_extensions import mypyc_attr"


class UnsupportedError(Exception):
    """A struct uses a feature of `msgspec` that a plain class would silently lose."""


class _Field(NamedTuple):
    name: str
    annotation: str
    default: str | None
    is_keyword_only: bool


class _Edit(NamedTuple):
    """Replaces the text from `start` to `end`, which are pairs of line number and byte column."""

    start: tuple[int, int]
    end: tuple[int, int]
    text: str


_Structs = Mapping[str, list[_Field]]


def lower(sources: Mapping[str, str]) -> dict[str, str]:
    """Return the rewritten sources by module name."""
    trees = {module: ast.parse(source) for module, source in sources.items()}
    defined = {module: dict(_direct_structs(tree)) for module, tree in trees.items()}
    lowered = {}
    for module, tree in trees.items():
        structs = dict(_imported_structs(tree, defined))
        edits: list[_Edit] = []
        for node in tree.body:
            if isinstance(node, ast.ClassDef) and node.bases and ast.unparse(node.bases[0]) in {*_STRUCT, *structs}:
                inherited = structs.get(ast.unparse(node.bases[0]), ())  # their types may not be imported here
                structs[node.name] = [*(field._replace(annotation="Any") for field in inherited), *_fields(node)]
                edits += _lower_class(node, structs[node.name])
            elif isinstance(node, ast.ClassDef) and "copy(self)" in ast.unparse(node):
                edits.append(_fill(node.lineno - 1, "@mypyc_attr(serializable=True)"))
        if edits:
            imports = [node for node in tree.body if isinstance(node, ast.Import | ast.ImportFrom)]
            edits += _fill(imports[0].lineno - 1, _IMPORTS), _fill(_end(imports[-1])[0] + 1, _TYPE_IMPORTS)
        lowered[module] = _apply(
            sources[module], [*edits, *_lower_calls(tree, structs), *_bind_constants(tree, sources)]
        )
    return lowered


def _direct_structs(tree: ast.Module) -> Iterator[tuple[str, list[_Field]]]:
    for node in tree.body:
        if isinstance(node, ast.ClassDef) and node.bases and ast.unparse(node.bases[0]) in _STRUCT:
            yield node.name, list(_fields(node))


def _imported_structs(tree: ast.Module, defined: Mapping[str, _Structs]) -> Iterator[tuple[str, list[_Field]]]:
    for node in tree.body:
        if isinstance(node, ast.ImportFrom) and (structs := defined.get(node.module or "")):
            yield from ((each.asname or each.name, structs[each.name]) for each in node.names if each.name in structs)


def _options(node: ast.ClassDef) -> dict[str | None, bool]:
    options = {keyword.arg: ast.literal_eval(keyword.value) for keyword in node.keywords}
    has_hook = any(isinstance(each, ast.FunctionDef) and each.name == "__post_init__" for each in node.body)
    if has_hook or not _OPTIONS.issuperset(options):
        raise UnsupportedError(f"{node.name} cannot become a plain class; define it in a module that is not compiled")
    return options


def _fields(node: ast.ClassDef) -> Iterator[_Field]:
    is_keyword_only = _options(node).get("kw_only", False)
    for each in node.body:
        if isinstance(each, ast.AnnAssign):
            default = None if each.value is None else ast.unparse(each.value)
            if default is not None and "field(" in default:
                raise UnsupportedError(f"{node.name} uses `field`; write [] or {{}}, which `msgspec` copies")
            yield _Field(ast.unparse(each.target), ast.unparse(each.annotation), default, is_keyword_only)


def _lower_class(node: ast.ClassDef, fields: list[_Field]) -> Iterator[_Edit]:
    """Rewrite a struct's declaration. New code takes the blank lines that the formatter puts around a class."""
    options, base = _options(node), ast.unparse(node.bases[0])
    if base in _STRUCT:
        base = "NativeValue" if options.get("eq", True) else ""
    bases = ", ".join(filter(None, [base, *map(ast.unparse, node.bases[1:])]))
    yield _Edit(_start(node.bases[0]), _end(node.keywords[-1] if node.keywords else node.bases[-1]), bases)
    if not options.get("gc", True):
        yield _fill(node.lineno - 1, "@mypyc_attr(acyclic=True)")
    names = f"__struct_fields__: ClassVar[tuple[str, ...]] = {tuple(field.name for field in fields)}"
    if ast.unparse(node.bases[0]) in _STRUCT:
        names += f"; __match_args__: Final = {tuple(field.name for field in fields if not field.is_keyword_only)}"
    declarations = [each for each in node.body if isinstance(each, ast.AnnAssign)]
    for each in declarations:
        yield _Edit(_end(each.annotation), _end(each), f"; {names}" if each is declarations[0] else "")
    if declarations:
        yield _fill(_end(node)[0] + 1, f"    {_constructor(fields)}")


def _constructor(fields: list[_Field]) -> str:
    parameters, statements = ["self"], []
    for name, annotation, default, is_keyword_only in sorted(fields, key=lambda field: field.is_keyword_only):
        if is_keyword_only and "*" not in parameters:
            parameters.append("*")
        if default in {"[]", "{}", "set()"}:  # `msgspec` gives each instance its own
            parameters.append(f"{name}: {annotation} | None = None")
            statements.append(f"self.{name} = {default} if {name} is None else {name}")
        else:
            parameters.append(f"{name}: {annotation}" + ("" if default is None else f" = {default}"))
            statements.append(f"self.{name} = {name}")
    return f"def __init__({', '.join(parameters)}) -> None: {'; '.join(statements)}"


def _lower_calls(tree: ast.Module, structs: _Structs) -> Iterator[_Edit]:
    """Spell out `replace` and `astuple` of a parameter that is annotated as one of the structs."""
    for function in ast.walk(tree):
        if not isinstance(function, ast.FunctionDef):
            continue
        types = {each.arg: ast.unparse(each.annotation) for each in function.args.args if each.annotation}
        for call in ast.walk(function):
            match call:
                case ast.Call(ast.Name("replace"), [ast.Name(value)]) if types.get(value) in structs:
                    changed = {keyword.arg for keyword in call.keywords}
                    kept = [f"{name}={value}.{name}" for name, *_ in structs[types[value]] if name not in changed]
                    yield _Edit(_start(call.func), _end(call.func), types[value])
                    yield _Edit(_start(call.args[0]), _end(call.args[0]), ", ".join(kept))
                case ast.Call(ast.Name("astuple"), [ast.Name(value)]) if types.get(value) in structs:
                    values = "".join(f"{value}.{name}, " for name, *_ in structs[types[value]])
                    yield _Edit(_start(call), _end(call), f"({values})")
                case _:
                    pass


def _bind_constants(tree: ast.Module, compiled: Collection[str]) -> Iterator[_Edit]:
    """Declare the constants from interpreted modules as final. Otherwise each use is a lookup in a dictionary."""
    for node in tree.body:
        if (
            isinstance(node, ast.ImportFrom)
            and (node.module or "").startswith("exactlog")
            and node.module not in compiled
        ):
            constants = [each for each in node.names if each.name.isupper() and each.asname is None]
            for each in constants:
                yield _Edit(_end(each), _end(each), f" as _imported_{each.name}")
            if constants:
                bindings = "".join(f"; {each.name}: Final = _imported_{each.name}" for each in constants)
                yield _Edit(_end(node), _end(node), f"; from typing import Final{bindings}")


def _fill(blank_line: int, text: str) -> _Edit:
    return _Edit((blank_line, 0), (blank_line, 0), text)


def _start(node: ast.expr) -> tuple[int, int]:
    return node.lineno, node.col_offset


def _end(node: ast.expr | ast.stmt | ast.keyword | ast.alias) -> tuple[int, int]:
    return node.end_lineno or 0, node.end_col_offset or 0


def _apply(source: str, edits: list[_Edit]) -> str:
    lines = [b"", *source.encode().split(b"\n"), b""]  # line numbers start at 1
    for (first, start), (last, end), text in sorted(edits, reverse=True):
        lines[first : last + 1] = [lines[first][:start] + text.encode() + lines[last][end:], *[b""] * (last - first)]
    return b"\n".join(lines[1:]).decode()
