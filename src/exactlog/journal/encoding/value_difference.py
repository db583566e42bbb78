"""Compares a value with its decoded copy, attribute by attribute.

A class's own `__eq__` is not enough. It may be missing or compare only an id, and it does not say where two values
differ.
"""

import dataclasses
import reprlib
from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from typing import Any, Final, NamedTuple, cast, get_args, get_type_hints

import msgspec

_SCALARS: Final = frozenset({str, int, float, bool, bytes, type(None)})
_NOT_DATA: Final = frozenset({"__dict__", "__weakref__", "__orig_class__", "__pydantic_fields_set__"})
_MISSING: Final = object()


class Difference(NamedTuple):
    """The first part of a value that its copy does not reproduce. `path` is a suffix such as `.lines[0].price`."""

    path: str
    written: object
    read: object

    def __str__(self) -> str:
        return f"{_shown(self.written)} would be read as {_shown(self.read)}"

    def under(self, step: str) -> Difference:
        """Return this difference as seen from the enclosing value."""
        return self._replace(path=step + self.path)


def first_difference(written: Any, read: Any, *, is_exact: bool) -> Difference | None:  # noqa: ANN401  any user value
    """Return where `read` differs from `written`, or None if it does not.

    Args:
        written: the original value.
        read: its decoded copy.
        is_exact: also require the same types and time zones. Otherwise a `dict` may replace an equal `defaultdict`, or
            a `str` an equal `StrEnum`. An integer may always become an equal float or decimal.
    """
    kind: type = type(written)
    if written is read:
        return None
    if kind in _SCALARS and kind is type(read):
        return None if written == read else Difference("", written, read)
    names = _attribute_names(kind)
    is_widened = kind is int and type(read) in {float, Decimal}
    if kind is not type(read) and (names is not None or (is_exact and not is_widened)):
        return Difference("", written, read)
    if names is not None:
        return _in_attributes(written, read, names, is_exact=is_exact)
    if is_exact and isinstance(written, deque | defaultdict):  # `==` ignores the setting that decides their next change
        setting = "maxlen" if isinstance(written, deque) else "default_factory"
        if getattr(written, setting) != getattr(read, setting):
            return Difference(f".{setting}", getattr(written, setting), getattr(read, setting))
    if isinstance(written, Mapping) and isinstance(read, Mapping):
        return _in_mapping(written, read, is_exact=is_exact)
    if any(isinstance(written, base) and isinstance(read, base) for base in (list, tuple, deque)):
        return _in_sequence(written, read, is_exact=is_exact)
    return None if _is_equal(written, read, is_exact=is_exact) else Difference("", written, read)


def shared_part(value: object) -> tuple[str, str] | None:
    """Return two paths at which a value holds the same list, dict, set or object, or None if there are none."""
    paths: dict[int, str] = {}
    pending = [("", value)]
    while pending:
        path, part = pending.pop()
        kind: type = type(part)
        if kind in _SCALARS:
            continue
        if isinstance(part, list | dict | set | deque | bytearray) or _is_changeable_object(kind):
            if id(part) in paths:
                return path, paths[id(part)]
            paths[id(part)] = path
        pending += ((path + step, member) for step, member in _members(part))
    return None


def _is_changeable_object(kind: Any) -> bool:  # noqa: ANN401  any user class
    options = getattr(kind, "__struct_config__", None) or getattr(kind, "__dataclass_params__", None)
    is_frozen = getattr(options, "frozen", False) or getattr(kind, "model_config", {}).get("frozen", False)
    return _attribute_names(kind) is not None and not is_frozen


def _members(value: object) -> Iterator[tuple[str, object]]:
    kind: type = type(value)
    if (names := _attribute_names(kind)) is not None:
        return ((f".{name}", getattr(value, name, None)) for name in (*names, *_instance_names(value)))
    if isinstance(value, Mapping):
        return ((f"[{reprlib.repr(key)}]", member) for key, member in value.items())
    items = value if isinstance(value, list | tuple | deque) else ()
    return ((f"[{index}]", item) for index, item in enumerate(items))


def _in_attributes(written: object, read: object, names: Sequence[str], *, is_exact: bool) -> Difference | None:
    for name in (*names, *_instance_names(written)):
        one, other = getattr(written, name, _MISSING), getattr(read, name, _MISSING)
        # A member of a `str` or `int` enum equals its value. That will do only if the field declares the value's type.
        is_untyped_enum = isinstance(one, Enum) and name in _untyped_names(cast("Any", type(written)))
        found = first_difference(one, other, is_exact=is_exact or is_untyped_enum)
        if found is not None:
            return found.under("" if name.startswith("__pydantic_") else f".{name}")
    return None


def _in_mapping(written: Mapping[Any, Any], read: Mapping[Any, Any], *, is_exact: bool) -> Difference | None:
    if len(written) != len(read):
        return Difference("", written, read)
    read_keys = {key: key for key in read}
    for key, in_its_place in zip(written, read, strict=True):
        read_key = read_keys.get(key, in_its_place)
        if first_difference(key, read_key, is_exact=is_exact) is not None:
            return Difference(" (a key)", key, read_key)
        if (found := first_difference(written[key], read[read_key], is_exact=is_exact)) is not None:
            return found.under(f"[{reprlib.repr(key)}]")
    return None


def _in_sequence(written: Sequence[object], read: Sequence[object], *, is_exact: bool) -> Difference | None:
    if len(written) != len(read):
        return Difference("", written, read)
    kinds = list(map(type, written))
    if _SCALARS.issuperset(kinds) and kinds == list(map(type, read)) and written == read:
        return None  # many times faster than the loop
    for index, (one, other) in enumerate(zip(written, read, strict=True)):
        if (found := first_difference(one, other, is_exact=is_exact)) is not None:
            return found.under(f"[{index}]")
    return None


def _is_equal(written: Any, read: Any, *, is_exact: bool) -> bool:  # noqa: ANN401  any user value
    if isinstance(written, datetime | time) and written.tzinfo is None and written.fold != getattr(read, "fold", 0):
        return False  # `==` ignores it, but it decides which instant a local time in the repeated hour means
    if isinstance(written, datetime) and isinstance(read, datetime):
        # In the hour that repeats when daylight saving time ends, `==` is False for any two different zones.
        is_same_time = written.isoformat() == read.isoformat() or written == read
        return is_same_time and (not is_exact or written.tzinfo == read.tzinfo)
    if is_exact and isinstance(written, set | frozenset) and set(map(type, written)) != set(map(type, read)):
        return False
    result = written == read
    return bool(result.all() if hasattr(result, "all") else result)  # arrays compare element by element


@lru_cache(maxsize=1_024)
def _attribute_names(kind: type) -> tuple[str, ...] | None:
    """Return the slots of a class whose instances are compared by attribute, or None if `==` compares them."""
    if issubclass(kind, msgspec.Struct):
        return kind.__struct_fields__
    has_no_equality = kind.__eq__ is object.__eq__ and not issubclass(kind, Enum | type)
    if not (dataclasses.is_dataclass(kind) or hasattr(kind, "model_validate") or has_no_equality):
        return None
    declared = (vars(base).get("__slots__", ()) for base in kind.__mro__)
    slots = (name for names in declared for name in ((names,) if isinstance(names, str) else names))
    return tuple(name for name in slots if name not in _NOT_DATA)


@lru_cache(maxsize=1_024)
def _untyped_names(kind: type) -> frozenset[str]:
    """Return the fields that a class declares as `Any` or `object`, or as a union with one of them."""
    try:
        hints = get_type_hints(kind)
    except NameError, TypeError:  # an annotation names a class that its module does not have
        return frozenset()
    return frozenset(
        name for name, hint in hints.items() if any(one in (Any, object) for one in (hint, *get_args(hint)))
    )


def _instance_names(value: object) -> list[str]:
    """Return the names in an object's `__dict__`, except cached properties, which its copy computes again."""
    return [
        name
        for name in getattr(value, "__dict__", ())
        if name not in _NOT_DATA and not isinstance(getattr(type(value), name, None), cached_property)
    ]


def _shown(value: object) -> str:
    return "nothing" if value is _MISSING else f"the {type(value).__name__} {reprlib.repr(value)}"
