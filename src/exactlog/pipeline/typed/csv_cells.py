"""Finds the types of CSV columns, and turns their cells into JSON numbers, booleans and ISO 8601 times.

A column gets a type only if all its cells fit it. Otherwise it stays text, so no cell is ever lost. It also stays text
if the rest of the file suggests another reading, as `12,50` in one column does for `1.234` in another.

Arrow handles the usual spellings. Python sees one cell of each form, and each distinct cell with a rare spelling.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from functools import lru_cache, reduce
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.codec.types_header_format import declare
from exactlog.pipeline.typed.advice import advise_columns, comma_flags, filled_cells, shortened
from exactlog.pipeline.typed.cells import MISFITS, CellRules
from exactlog.pipeline.typed.infer import number_in_text, time_shape
from exactlog.pipeline.typed.notations import (
    Notation,
    form_of,
    has_ambiguous_points,
    last_of_each_form,
    shown_by,
    with_proven,
)
from exactlog.pipeline.typed.record_times import earlier_reading
from exactlog.pipeline.typed.shapes import Shape, merge
from exactlog.pipeline.typed.text_columns import nullified, text_set, translated
from exactlog.pipeline.typed.time_columns import may_be_time, plain_times
from exactlog.pipeline.typed.value_conventions import ValueFormat

_JSON_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]{1,2})?")  # so 007 is text
_NOT_IN_NUMBERS: Final = re.compile(r"[A-DF-Za-df-z:/]")
_SWAPPED_MARKS: Final = bytes.maketrans(b",.", b".,")
_PLAIN_NUMBER: Final = r"^-?(0|[1-9][0-9]*)(\.[0-9]+)?$"
_BOOLEAN: Final = "boolean"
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
        self._nulls = text_set(value_format.nulls)
        self._nulls_and_empty = text_set([*value_format.nulls, ""])
        self._not_json_numbers: set[str] = set()  # The columns with a filled cell that is not already a JSON number.
        self._kinds: dict[str, str] = {}
        self._misfits: dict[str, tuple[int, str]] = {}  # The line and cell that turned a column into text.
        self._samples: dict[str, set[str]] = {}
        self._forms: dict[str, dict[object, str]] = {}  # One cell of each form, from the whole file.
        self._shown: set[Notation] = set()
        self._ambiguous: dict[str, list[str]] = {}
        self._repeated_time: str | None = None  # A converted cell that a clock change repeats.

    @property
    def is_typed(self) -> bool:
        """Return whether a column may get a type, which needs a first pass over the file."""
        return self._has_numbers or self._has_times

    def observe(self, lines: Sequence[int], columns: Mapping[str, pa.StringArray]) -> None:
        """Narrow the types by the cells of some rows, which start at these lines."""
        backwards = pa.array(np.arange(len(lines))[::-1])
        for name, cells in columns.items():
            sample = self._samples.setdefault(name, set())
            forms = self._forms.setdefault(name, {})
            if self._kinds.get(name) == _TEXT and len(forms) >= _FORMS_MAX:
                continue
            distinct = cells.take(backwards).unique()  # The order decides which cells the advice quotes.
            if len(sample) < _SAMPLED_CELLS:
                sample.update(distinct[len(sample) - _SAMPLED_CELLS :].to_numpy(zero_copy_only=False))
            if self._format.nulls:
                distinct = distinct.filter(pc.invert(pc.is_in(distinct, options=self._nulls)))
            examples = last_of_each_form(distinct)
            forms.update({form_of(cell.strip()): cell for cell in examples})
            if not all(map(_JSON_NUMBER.fullmatch, filter(None, examples))):
                self._not_json_numbers.add(name)
            if self._kinds.get(name) == _TEXT:
                continue
            kind = self._merged_kind(self._kinds.get(name), distinct, examples)
            if kind == _TEXT:
                self._note_misfit(name, lines, cells)
            if kind is not None:
                self._kinds[name] = str(kind)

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

    def convert(self, name: str, cells: pa.StringArray) -> pa.StringArray:
        """Return the value of each cell as JSON spells it, or NULL. Strings get neither quotes nor escapes."""
        kind = self._column_kind(name)
        cells = nullified(cells, pc.is_in(cells, options=self._nulls if kind == _TEXT else self._nulls_and_empty))
        is_json = kind == _NUMBER and not self._format.decimal_comma and name not in self._not_json_numbers
        if kind == _TEXT or is_json:
            return cells
        encoded = cells.dictionary_encode()
        values = self._plain_values(encoded.dictionary, kind)
        if values.null_count:
            rest = [self._value(cell, kind) for cell in encoded.dictionary.filter(values.is_null()).to_pylist()]
            values = pc.replace_with_mask(values, values.is_null(), pa.array(rest, pa.string()))
        return values.take(encoded.indices)

    def is_literal(self, name: str) -> bool:
        """Return whether a column's values are written without quotes."""
        return self._column_kind(name) in {_NUMBER, _BOOLEAN}

    def declaration(self) -> bytes | None:
        """Return the value of the header `exactlog.types` for the file's rows."""
        return declare({name: kind for name, kind in self._kinds.items() if kind in _TIME_TYPES})

    def advice(self) -> Iterator[str]:
        """Yield a line for each column that stayed text although it looks like numbers or dates.

        One more line reports the times that got the earlier of two readings.
        """
        if self._repeated_time is not None:
            yield (
                f"cells such as {self._repeated_time!r} occur twice in {self._format.time_zone}, "
                "so their values have the earlier time"
            )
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

    def _merged_kind(self, known: Shape, distinct: pa.StringArray, examples: list[str]) -> Shape:
        """Return the kind that covers more cells. Only for a time does it depend on more than the cell's form."""
        kind = reduce(self._widened, examples, known)
        if kind == _TEXT or not self._has_times or not any(may_be_time(cell, self._rules) for cell in examples):
            return kind
        times = plain_times(distinct, self._rules, has_zone=self._format.time_zone is not None)
        if not times.null_count:
            return kind
        rest = [*distinct.filter(times.is_null()).to_pylist(), *last_of_each_form(distinct.filter(times.is_valid()))]
        return reduce(self._widened, rest, kind)

    def _widened(self, known: Shape, cell: str) -> Shape:
        if known == _TEXT or not cell.strip() or cell in self._format.nulls:
            return known
        return merge(known, self._kind_of(cell))

    def _note_misfit(self, name: str, lines: Sequence[int], cells: pa.StringArray) -> None:
        kind: Shape = self._kinds.get(name)
        for line, cell in zip(lines, cells.to_numpy(zero_copy_only=False), strict=True):
            kind = self._widened(kind, cell)
            if kind == _TEXT:
                self._misfits[name] = (line, cell)
                self._samples[name].add(cell)
                return

    def _kind_of(self, cell: str) -> str:
        if self._has_times and may_be_time(cell, self._rules) and (kind := time_shape(cell, self._rules)):
            try:
                self._iso_text(cell, kind)
            except MISFITS:  # such as a time that a clock change skips
                return _TEXT
            return kind
        if self._has_numbers and self._number(cell) is not None:
            return _NUMBER
        return _BOOLEAN if self._has_booleans and cell.strip().lower() in {"true", "false"} else _TEXT

    def _column_kind(self, name: str) -> str:
        return self._kinds.get(name, _NUMBER if self._has_numbers else _TEXT)  # Without a kind, all cells are empty.

    def _plain_values(self, cells: pa.StringArray, kind: str) -> pa.StringArray:
        """Return what `_value` does for the cells that Arrow can convert, and NULL for the others."""
        if kind == _BOOLEAN:
            return pa.nulls(len(cells), pa.string())
        if kind == _NUMBER:
            texts = translated(cells, _SWAPPED_MARKS) if self._format.decimal_comma else cells
            return nullified(texts, pc.invert(pc.match_substring_regex(texts, _PLAIN_NUMBER)))
        times = plain_times(cells, self._rules, has_zone=kind == "timestamp")
        if kind == "date":
            return times.cast(pa.date32()).cast(pa.string())
        texts = pc.replace_substring(translated(times.cast(pa.string()), bytes.maketrans(b" ", b"T")), ".000000", "")
        return pc.binary_join_element_wise(texts, "Z", "") if kind == "timestamp" else texts

    def _value(self, cell: str, kind: str) -> str | None:
        if not cell.strip():
            return None
        if kind == _NUMBER:
            return self._number(cell)
        if kind == _BOOLEAN:
            return cell.strip().lower()
        text, is_repeated = self._iso_text(cell, kind)
        if is_repeated:
            self._repeated_time = min(cell, self._repeated_time or cell)
        return text

    def _number(self, cell: str) -> str | None:
        if not self._format.decimal_comma and _JSON_NUMBER.fullmatch(cell):
            return cell
        text = None if _NOT_IN_NUMBERS.search(cell) else number_in_text(cell, self._rules)
        return None if text is None else text if _JSON_NUMBER.fullmatch(text) else str(Decimal(text))

    def _as_iso(self, cell: str, kind: str) -> tuple[str, bool]:
        """Return a time in ISO 8601, and whether a clock change repeats it. Raises one of `MISFITS`."""
        try:
            time, is_repeated = self._times[kind](cell), False
        except MISFITS:
            time, is_repeated = earlier_reading(cell, self._format), True
            if time is None:
                raise
        return str(time).replace(" ", "T").replace("+00:00", "Z"), is_repeated
