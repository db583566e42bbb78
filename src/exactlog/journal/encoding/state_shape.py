"""Computes the *shape* of a state class: a hash of the revision and of the fields' names and types, at any depth.

A snapshot records the shape of its state. After a field is added, an old snapshot may still decode, but that field
would miss all earlier events. Stored snapshots depend on the hash, so it must not vary with the Python version, the
module of a class, the order of fields, or the spelling of a type (`Optional[int]`, `int | None`).
"""

import dataclasses
import hashlib
import types
import typing
from annotationlib import Format, ForwardRef, get_annotations
from collections.abc import Mapping
from functools import lru_cache
from typing import Annotated, Any, Final, Literal, Union

import msgspec

from exactlog.journal.encoding.upcasting import revision_of

_HASH_CHARACTERS: Final = 16


def shape_of(kind: type) -> str | None:
    """Return the shape of a struct, dataclass or pydantic model, and None for a class without declared fields."""
    return _cached_shape_of(kind)


@lru_cache(maxsize=1_024)
def _cached_shape_of(kind: type) -> str | None:
    if _field_types(kind) is None:
        return None
    return hashlib.sha256(_described(kind, ()).encode()).hexdigest()[:_HASH_CHARACTERS]


def _described(declared: Any, enclosing: tuple[type, ...]) -> str:  # noqa: ANN401  any annotation
    """Describe a type. `enclosing` holds the classes that are being described, which a field may refer to again."""
    origin, arguments = typing.get_origin(declared), typing.get_args(declared)
    if isinstance(declared, ForwardRef) and declared.__forward_is_class__:  # an unquoted name for type checkers
        return declared.__forward_arg__
    if origin is Annotated:
        return _described(arguments[0], enclosing)
    if origin is Literal:  # a new member, like one of an enum, does not change what old states mean
        return "Literal"
    if origin is not None:
        parts = [_described(argument, enclosing) for argument in arguments]
        if origin in {Union, types.UnionType}:
            return "|".join(sorted(set(parts)))
        return _described(origin, enclosing) + (f"[{','.join(parts)}]" if parts else "")
    if declared in enclosing:
        return f"^{enclosing.index(declared)}"
    if isinstance(declared, type) and (fields := _field_types(declared)) is not None:
        inner = (*enclosing, declared)
        revision = "" if revision_of(declared) == 1 else f"@{revision_of(declared)}"
        return "{" + ",".join(f"{name}:{_described(fields[name], inner)}" for name in sorted(fields)) + "}" + revision
    for wrapped in ("__supertype__", "__value__"):  # a NewType, and the alias of a `type` statement
        if hasattr(declared, wrapped):
            return _described(getattr(declared, wrapped), (*enclosing, declared))
    return "NoneType" if declared is None else str(getattr(declared, "__name__", declared))


@lru_cache(maxsize=1_024)
def revised_class_within(kind: type) -> type | None:
    """Return a class with a revision that the fields of a class declare, at any depth, or None."""
    pending: list[Any] = list((_field_types(kind) or {}).values())
    seen: dict[int, object] = {}  # by id, because the metadata of an Annotated need not be hashable
    while pending:
        declared = pending.pop()
        pending += typing.get_args(declared)
        declared = typing.get_origin(declared) or declared
        if id(declared) in seen:
            continue
        seen[id(declared)] = declared
        if isinstance(declared, type) and (fields := _field_types(declared)) is not None:
            if revision_of(declared) != 1:
                return declared
            pending += fields.values()
        pending += [getattr(declared, name) for name in ("__supertype__", "__value__") if hasattr(declared, name)]
    return None


def _field_types(kind: type) -> Mapping[str, object] | None:
    if isinstance(model_fields := getattr(kind, "model_fields", None), Mapping):
        return {name: field.annotation for name, field in model_fields.items()}
    stored_names: Mapping[str, str] = {}
    if issubclass(kind, msgspec.Struct):
        # A struct can store a field under another name, or by position. If that changes, it is another field.
        names, is_array = kind.__struct_fields__, kind.__struct_config__.array_like
        stored = [f"{at}.{name}" for at, name in enumerate(names)] if is_array else kind.__struct_encode_fields__
        stored_names = dict(zip(names, stored, strict=True))
    elif dataclasses.is_dataclass(kind):
        names = tuple(field.name for field in dataclasses.fields(kind))
    elif typing.is_typeddict(kind):
        names = tuple(get_annotations(kind, format=Format.FORWARDREF))
    elif issubclass(kind, tuple) and hasattr(kind, "_fields"):
        names = kind._fields
        stored_names = {name: f"{at}.{name}" for at, name in enumerate(names)}
    else:
        return None
    try:
        hints = typing.get_type_hints(kind)
    except NameError:  # a name is imported only for type checkers; a custom codec can still store the class
        declared = (get_annotations(base, format=Format.FORWARDREF) for base in reversed(kind.__mro__))
        hints = {name: hint for each in declared for name, hint in each.items()}
    return {stored_names.get(name, name): hints.get(name, Any) for name in names}
