"""Finds the columns that are NULL because a JSON value spells their name in another letter case.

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
from exactlog.pipeline.typed.spellings import FieldPath, OtherSpellings

_PATTERN_LENGTH_MAX: Final = 50_000
"""Keeps an expression well within the memory that Arrow's engine allows for one."""


class _Field(NamedTuple):
    """The cells of one field in a batch, and the row of each. Inside an array, a row can have several."""

    path: FieldPath
    cells: pa.Array
    rows: np.ndarray


class SpellingSearch:
    """The search of one decoder. It adds its findings to `found`, and does not look at those columns again."""

    def __init__(self, found: OtherSpellings) -> None:
        self._found = found
        # A feed with both `t` and `T` matches in every batch. Searching such a column alone saves the halving.
        self._matched: set[FieldPath] = set()

    def check(self, values: pa.Array, names: Sequence[str], columns: Sequence[pa.Array]) -> None:
        """Search a batch of values, given the columns that were decoded from them."""
        rows = np.arange(len(values))
        fields = [
            field
            for name, column in zip(names, columns, strict=True)
            for field in _fields_with_nulls((name,), column, rows)
            if field.path not in self._found and _other_cases(field.path[-1])
        ]
        alone = [[field] for field in fields if field.path in self._matched]
        together = [field for field in fields if field.path not in self._matched]
        for group in filter(None, [*alone, together]):
            self._search(values, group)

    def _search(self, values: pa.Array, fields: Sequence[_Field]) -> None:
        suspects = values
        # If most rows have a NULL, copying those costs more than searching all.
        if len(fields) == 1 or sum(field.cells.null_count for field in fields) < len(values):
            has_null = np.zeros(len(values), np.bool_)
            for field in fields:
                has_null[field.rows[np.asarray(field.cells.is_null())]] = True
            suspects = values.filter(has_null)
        names = "|".join(_other_cases(field.path[-1]) for field in fields)
        if len(names) <= _PATTERN_LENGTH_MAX:
            suspects = suspects.filter(pc.match_substring_regex(suspects, rf'"(?:{names})"\s*:\s*[^n\s]'))
        if not len(suspects):
            return
        if len(fields) == 1:
            self._confirm(suspects, fields[0].path)
            return
        middle = len(fields) // 2
        self._search(values, fields[:middle])
        self._search(values, fields[middle:])

    def _confirm(self, suspects: pa.Array, path: FieldPath) -> None:
        self._matched.add(path)
        for value in suspects.drop_null():
            if other := next(_spellings_in(load_object(value.as_py()), path), None):
                self._found[path] = other
                return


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


def _spellings_in(value: Json, path: FieldPath) -> Iterator[str]:
    """Yield the other names under which a value has data, in the objects that lack the field at `path`."""
    name, rest = path[0], path[1:]
    if name is None:
        for item in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
            yield from _spellings_in(item, rest)
    elif isinstance(value, dict) and rest:
        yield from _spellings_in(value.get(name), rest)
    elif isinstance(value, dict) and name not in value:
        yield from (other for other, member in value.items() if other.lower() == name.lower() and has_data(member))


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
