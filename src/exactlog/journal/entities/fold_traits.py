"""Distinguishes folds that have the same names, such as two lambdas, or one `evolve` with two initial states.

A *trait* is the hash of one input of a fold: its initial state, a lambda's code, or a value that `evolve` has captured.
A snapshot records the traits that stayed the same during its load, which leaves out counters and random values. A fold
may use the snapshot if it has all of them. A trait that differs without need only makes the load read more events.
"""

import dataclasses
import inspect
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from enum import Enum
from functools import partial
from hashlib import sha256
from numbers import Number
from operator import attrgetter, itemgetter
from re import Pattern
from types import CodeType
from typing import Any, Final
from uuid import UUID

from exactlog.journal.parts import Fold

_DEPTH_MAX: Final = 6
_SCALARS: Final = (
    type(None),
    str,
    bytes,
    Number,
    Enum,
    date,
    time,
    timedelta,
    tzinfo,
    UUID,
    range,
    Pattern,
    attrgetter,
    itemgetter,
)


def traits_of(fold: Fold) -> frozenset[str]:
    """Return the traits that a fold has now."""
    inputs = [*_parts_of(fold.initial(), "initial"), *_inputs_of(fold.evolve, "evolve", _DEPTH_MAX)]
    inputs.append(("names", sorted(name for name, _ in inputs)))
    texts = (f"{name}={_text_of(value, _DEPTH_MAX)}" for name, value in inputs)
    return frozenset(sha256(text.encode(errors="backslashreplace")).hexdigest()[:8] for text in texts)


def _inputs_of(function: Any, path: str, depth: int) -> Iterator[tuple[str, object]]:  # noqa: ANN401  any callable
    """Yield the values, other than global variables, on which a function's results can depend."""
    captured: dict[str, object] = {}
    if isinstance(function, partial):
        captured = {
            str(name): value
            for name, value in (*enumerate((function.func, *function.args)), *function.keywords.items())
        }
    elif inspect.ismethod(function):
        yield from _parts_of(function.__self__, f"{path}.self")
        captured = {"func": function.__func__}
    elif inspect.isfunction(function):
        yield path, function
        captured = {"defaults": (function.__defaults__, function.__kwdefaults__)}
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # the variable has no value yet
                captured[name] = cell.cell_contents
    else:
        yield from _parts_of(function, path)
    for name, value in captured.items():
        if depth and value is not function:
            yield from _inputs_of(value, f"{path}.{name}", depth - 1)


def _parts_of(value: object, path: str) -> Iterator[tuple[str, object]]:
    """Yield an object's attributes one by one, so that one which changes does not hide the others."""
    is_opaque = isinstance(value, (*_SCALARS, type, Mapping, list, tuple, set, frozenset)) or inspect.ismodule(value)
    fields = {} if is_opaque else _fields_of(value) or dict(getattr(value, "__dict__", {}))
    yield path, type(value) if fields else value
    for name, member in fields.items():
        yield f"{path}.{name}", member


def _fields_of(value: object) -> dict[str, object]:
    """Return the fields of a dataclass, a msgspec struct or a pydantic model."""
    kind = type(value)
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
    else:
        names = getattr(kind, "__struct_fields__", None) or getattr(kind, "model_fields", [])
    return {name: getattr(value, name, None) for name in names}


def _text_of(value: object, depth: int) -> str:
    """Describe a value without addresses, so that every process gets the same text."""
    if isinstance(value, _SCALARS):
        return repr(value)
    if inspect.isfunction(value) and value.__name__ == "<lambda>":
        value = value.__code__
    if isinstance(value, CodeType):
        value = (value.co_code, value.co_names, value.co_consts)
    if isinstance(value, type) or inspect.isroutine(value):
        return getattr(value, "__qualname__", "")
    if not depth:
        return ""
    # Each collection is copied first, because another thread may change it.
    if isinstance(value, list | tuple):
        members = [_text_of(member, depth - 1) for member in list(value)]
    elif isinstance(value, set | frozenset):
        members = sorted(_text_of(member, depth - 1) for member in list(value))
    else:
        items = list((value if isinstance(value, dict) else _fields_of(value)).items())
        members = sorted(f"{_text_of(name, depth - 1)}:{_text_of(member, depth - 1)}" for name, member in items)
    return f"{type(value).__name__}({','.join(members)})"
