"""Finds the types of CSV columns, and turns their cells into JSON numbers, booleans and ISO 8601 times.

A column gets a type only if all its cells fit it. Otherwise it stays text, so no cell is ever lost. It also stays text
if the rest of the file suggests another reading, as `12,50` in one column does for `1.234` in another.
"""

import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Final

import msgspec
import pyarrow as pa

from exactlog.pipeline.typed.advice import advise_columns, comma_flags, filled_cells, shortened
from exactlog.pipeline.typed.cells import MISFITS, CellRules
from exactlog.pipeline.typed.infer import number_in_text, time_shape
from exactlog.pipeline.typed.notations import Notation, form_of, has_ambiguous_points, shown_by, with_proven
from exactlog.pipeline.typed.shapes import merge
from exactlog.pipeline.typed.types_header_format import declare
from exactlog.pipeline.typed.value_conventions import ValueFormat

_JSON_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]{1,2})?")  # so 007 is text
_NUMBER: Final = "double"
_TEXT: Final = "string"
_TIME_TYPES: Final = {"date": pa.date32(), "timestamp": pa.timestamp("us", "UTC"), "timestamp_ntz": pa.timestamp("us")}
_SAMPLED_CELLS: Final = 1_000
_FORMS_MAX: Final = 500
"""A column with more forms than this is free text."""


class CsvTypes:
    """The types of one file's columns. Pass all rows to `observe`, then call `finish`, and only then `convert`."""

    def __init__(self, value_format: ValueFormat, *, infers_numbers: bool, infers_types: bool) -> None:
        self._format = value_format
        self._rules = CellRules(value_format)
        self._has_numbers = infers_numbers or infers_types or value_format.has_comma
        self._has_booleans = infers_types
        self._has_times = infers_types or bool(
            value_format.date_format or value_format.timestamp_format or value_format.time_zone
        )
        self._times = {kind: self._rules.converter(data_type, kind) for kind, data_type in _TIME_TYPES.items()}
        self._iso_text = lru_cache(maxsize=4_096)(self._as_iso)
        self._kinds: dict[str, str] = {}
        self._misfits: dict[str, tuple[int, str]] = {}  # The line and cell that turned a column into text.
        self._samples: dict[str, set[str]] = {}
        self._forms: dict[str, dict[object, str]] = {}  # One cell of each form, from the whole file.
        self._shown: set[Notation] = set()
        self._ambiguous: dict[str, list[str]] = {}

    @property
    def is_typed(self) -> bool:
        """Return whether a column may get a type, which needs a first pass over the file."""
        return self._has_numbers or self._has_times

    def observe(self, rows: Sequence[tuple[int, dict[str, str]]]) -> None:
        """Narrow the types by rows, which come with their line numbers."""
        for name in rows[0][1]:
            sample = self._samples.setdefault(name, set())
            forms = self._forms.setdefault(name, {})
            if self._kinds.get(name) == _TEXT and len(forms) >= _FORMS_MAX:
                continue
            lines = {row[name]: line for line, row in reversed(rows)}
            forms.update({form_of(cell.strip()): cell for cell in lines if cell not in self._format.nulls})
            sample.update(list(lines)[len(sample) - _SAMPLED_CELLS :] if len(sample) < _SAMPLED_CELLS else ())
            for cell, line in sorted(lines.items(), key=lambda item: item[1]):
                known = self._kinds.get(name)
                if known == _TEXT:
                    break
                if cell.strip() and cell not in self._format.nulls:
                    self._kinds[name] = kind = str(merge(known, self._kind_of(cell)))
                    if kind == _TEXT:
                        self._misfits[name] = (line, cell)
                        sample.add(cell)

    def proven_format(self, separator: str | None) -> ValueFormat:
        """Return the stated format, completed by what the observed rows prove."""
        return with_proven(self._format, self._columns().values(), separator=separator)

    def finish(self, separator: str | None) -> None:
        """Leave the columns as text whose points may separate thousands, unless the user has stated the notation."""
        columns = self._columns()
        self._shown = shown_by(columns.values())
        # Spreadsheets separate fields with semicolons where the comma marks fractions.
        may_have_commas = separator == ";" and Notation.DECIMAL_POINT not in self._shown
        if self._format.has_comma or not (may_have_commas or Notation.DECIMAL_COMMA in self._shown):
            return
        for name, texts in columns.items():
            if self._kinds.get(name) == _NUMBER and has_ambiguous_points(texts):
                self._kinds[name] = _TEXT
                self._ambiguous[name] = texts

    def convert(self, row: dict[str, str]) -> bytes:
        """Return a row as a JSON object."""
        return msgspec.json.encode({name: self._cell(name, cell) for name, cell in row.items()})

    def declaration(self) -> bytes | None:
        """Return the value of the header `exactlog.types` for the file's rows."""
        return declare({name: kind for name, kind in self._kinds.items() if kind in _TIME_TYPES})

    def advice(self) -> Iterator[str]:
        """Yield a line for each column that stayed text although it looks like numbers or dates."""
        for name, texts in self._ambiguous.items():
            example = next(text for text in texts if "." in text)
            yield (
                f"column {name} stays text, because the point in {example!r} may separate thousands; "
                f"to state the notation, pass {comma_flags(texts, self._shown)}"
            )
        for name, cells in self._samples.items():
            if self._kinds.get(name) != _TEXT:
                continue
            lines = list(advise_columns({name: {*cells, *self._forms[name].values()}}, self._format, self._shown))
            if not lines and name in self._misfits and self._is_mostly_typed(cells):
                line, cell = self._misfits[name]
                lines = [f"column {name} stays text, because line {line} has {shortened(repr(cell))}"]
            yield from lines

    def _columns(self) -> dict[str, list[str]]:
        return {name: filled_cells(forms.values(), self._format) for name, forms in self._forms.items()}

    def _is_mostly_typed(self, cells: set[str]) -> bool:
        kinds = [self._kind_of(cell) for cell in cells if cell.strip() and cell not in self._format.nulls]
        return 2 * kinds.count(_TEXT) <= len(kinds)

    def _kind_of(self, cell: str) -> str:
        if self._has_times and (kind := time_shape(cell, self._rules)):
            try:
                self._iso_text(cell, kind)
            except MISFITS:  # such as a time that a clock change repeats
                return _TEXT
            return kind
        if self._has_numbers and self._number(cell) is not None:
            return _NUMBER
        return "boolean" if self._has_booleans and cell.strip().lower() in {"true", "false"} else _TEXT

    def _cell(self, name: str, cell: str) -> object:
        kind = self._kinds.get(name, _NUMBER if self._has_numbers else _TEXT)  # Without a kind, all cells are empty.
        if cell in self._format.nulls or (kind != _TEXT and not cell.strip()):
            return None
        if kind == _TEXT:
            return cell
        if kind == _NUMBER:
            return msgspec.Raw(self._number(cell) or "")
        return cell.strip().lower() == "true" if kind == "boolean" else self._iso_text(cell, kind)

    def _number(self, cell: str) -> str | None:
        if not self._format.decimal_comma and _JSON_NUMBER.fullmatch(cell):
            return cell
        text = number_in_text(cell, self._rules)
        return None if text is None else text if _JSON_NUMBER.fullmatch(text) else str(Decimal(text))

    def _as_iso(self, cell: str, kind: str) -> str:
        return str(self._times[kind](cell)).replace(" ", "T").replace("+00:00", "Z")
