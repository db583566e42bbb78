"""Finds the JSON values that leave a column NULL because they spell its name in another letter case.

Arrow's reader drops an unknown field without naming it, and parsing every value again in Python would make a read
several times slower. So the search narrows the values down in three steps, from the cheapest to the exact one:

1. It takes only the rows in which a column is NULL.
2. One regular expression looks for the other spellings of all those columns. It never matches a column's own
   spelling, so ordinary values end here. After a match, the columns are halved until one is left.
3. Python parses the remaining values, because the name may belong to another object inside the value.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from json import dumps
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.typed.json_objects import Json, has_data, load_object
from exactlog.pipeline.typed.spellings import FieldPath

_PATTERN_LENGTH_MAX: Final = 50_000
"""Keeps an expression well within the memory that Arrow's engine allows for one."""


class _Field(NamedTuple):
    """The cells of one field in a batch, and the row of each. Inside an array, a row can have several."""

    path: FieldPath
    cells: pa.Array
    rows: np.ndarray


class SpellingSearch:
    """The search of one decoder."""

    def __init__(self) -> None:
        # A feed with both `t` and `T` matches in every batch. Searching such a column alone saves the halving.
        self._matched: set[FieldPath] = set()

    def marks(self, values: pa.Array, names: Sequence[str], columns: Sequence[pa.Array]) -> np.ndarray:
        """Return a mask of the values that spell a column's name in another case, given their decoded columns."""
        rows = np.arange(len(values))
        fields = [
            field
            for name, column in zip(names, columns, strict=True)
            for field in _fields_with_nulls((name,), column, rows)
            if _other_cases(field.path[-1])
        ]
        alone = [[field] for field in fields if field.path in self._matched]
        together = [field for field in fields if field.path not in self._matched]
        is_marked = np.zeros(len(values), np.bool_)
        for group in filter(None, [*alone, together]):
            self._search(values, group, is_marked)
        return is_marked

    def _search(self, values: pa.Array, fields: Sequence[_Field], is_marked: np.ndarray) -> None:
        is_suspect = ~is_marked
        # If most rows have a NULL, copying those costs more than searching all.
        if len(fields) == 1 or sum(field.cells.null_count for field in fields) < len(values):
            has_null = np.zeros(len(values), np.bool_)
            for field in fields:
                has_null[field.rows[np.asarray(field.cells.is_null())]] = True
            is_suspect &= has_null
        rows = np.flatnonzero(is_suspect)
        names = "|".join(_other_cases(field.path[-1]) for field in fields)
        if len(names) <= _PATTERN_LENGTH_MAX:
            suspects = values if len(rows) == len(values) else values.take(rows)
            matches = pc.match_substring_regex(suspects, rf'"(?:{names})"\s*:\s*[^n\s]')
            rows = rows[np.asarray(matches.fill_null(fill_value=False))]
        if not len(rows):
            return
        if len(fields) == 1:
            path = fields[0].path
            self._matched.add(path)
            objects = (load_object(value or b"") for value in values.take(rows).to_pylist())
            is_marked[rows] = [_other_spelling_at(found, path) is not None for found in objects]
            return
        middle = len(fields) // 2
        self._search(values, fields[:middle], is_marked)
        self._search(values, fields[middle:], is_marked)


def first_other_spelling(value: Json, schema: pa.Schema) -> tuple[FieldPath, str] | None:
    """Return the first column that one value spells in another case, and the value's name for it."""
    paths = (path for field in schema for path in _paths((field.name,), field.type))
    return next(((path, other) for path in paths if (other := _other_spelling_at(value, path))), None)


def values_at(value: Json, path: FieldPath) -> Iterator[Json]:
    """Yield the parts of a value to which a path leads."""
    if not path:
        yield value
    elif path[0] is None:
        for item in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
            yield from values_at(item, path[1:])
    elif isinstance(value, dict):
        yield from values_at(value.get(path[0]), path[1:])


def _paths(path: FieldPath, data_type: pa.DataType) -> Iterator[FieldPath]:
    """Yield the path of each field at or below `path`."""
    if path[-1] is not None:
        yield path
    if pa.types.is_struct(data_type):
        for field in data_type:
            yield from _paths((*path, field.name), field.type)
    elif pa.types.is_nested(data_type):
        yield from _paths((*path, None), data_type.item_type if pa.types.is_map(data_type) else data_type.value_type)


def _fields_with_nulls(path: FieldPath, cells: pa.Array, rows: np.ndarray) -> Iterator[_Field]:
    """Yield each field at or below `path` that has a NULL."""
    if cells.null_count and path[-1] is not None:
        yield _Field(path, cells, rows)
    if pa.types.is_struct(cells.type):
        for field, member in zip(cells.type, cells.flatten(), strict=True):
            yield from _fields_with_nulls((*path, field.name), member, rows)
    elif pa.types.is_nested(cells.type):
        offsets = np.asarray(cells.offsets)
        items = cells.items if pa.types.is_map(cells.type) else cells.values
        yield from _fields_with_nulls((*path, None), items[offsets[0] : offsets[-1]], np.repeat(rows, np.diff(offsets)))


def _other_spelling_at(value: Json, path: FieldPath) -> str | None:
    """Return another name under which a value has data, in an object that lacks the field at `path`."""
    name = str(path[-1])
    for members in values_at(value, path[:-1]):
        if isinstance(members, dict) and name not in members:
            for other, member in members.items():
                if other.lower() == name.lower() and has_data(member):
                    return other
    return None


@lru_cache(maxsize=65_536)
def _other_cases(name: str) -> str:
    """Return a pattern for a name with at least one letter in another case. It is empty if there are no letters.

    Arrow's expressions cannot say "but not this text". So the pattern says that the first half differs, or that it is
    equal and the second half differs.
    """
    if len(name) <= 1:
        return _one_of(_cases(name) - {name})
    head, tail = name[: len(name) // 2], name[len(name) // 2 :]
    choices = []
    if in_head := _other_cases(head):
        choices.append(in_head + "".join(_one_of(_cases(each)) for each in tail))
    if in_tail := _other_cases(tail):
        choices.append("".join(_one_of({each}) for each in head) + in_tail)
    return f"(?:{'|'.join(choices)})" if choices else ""


def _cases(character: str) -> set[str]:
    return {each for each in (character, character.lower(), character.upper()) if each.lower() == character.lower()}


def _one_of(characters: set[str]) -> str:
    """Return a pattern for the bytes of any of some characters in JSON, where all but the plainest may be escaped."""
    text = "".join(sorted(characters))
    if all(each.isascii() and (each.isalnum() or each in "_ ") for each in text):
        return f"[{text}]" if len(text) > 1 else text
    forms = []
    for each in sorted(characters):
        short_escape = r"\/" if each == "/" else dumps(each, ensure_ascii=False)[1:-1]
        forms += ["".join(rf"\x{byte:02x}" for byte in form.encode()) for form in sorted({each, short_escape})]
        forms.append("".join(rf"\\u(?i:{unit})" for unit in each.encode("utf-16-be").hex(" ", 2).split()))
    return f"(?:{'|'.join(forms)})"
