"""Takes the timestamps of a load's records from a field of their rows."""

from collections.abc import Sequence

import pyarrow as pa
from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.text.decoding import InputError
from exactlog.inputs.reader import Item
from exactlog.inputs.records import key_in_field
from exactlog.pipeline.typed.advice import advise_cell
from exactlog.pipeline.typed.record_times import record_times
from exactlog.pipeline.typed.value_conventions import ValueFormat


class TimeField(Struct, frozen=True):
    """The name of the field, and how its times are written. The methods raise `InputError`."""

    name: str
    value_format: ValueFormat

    def with_proven(self, proven: ValueFormat) -> TimeField:
        """Add the notation of dates and times that a file has proved, unless the user has stated one."""
        stated = self.value_format
        dates, times = stated.date_format or proven.date_format, stated.timestamp_format or proven.timestamp_format
        return TimeField(self.name, replace(stated, date_format=dates, timestamp_format=times))

    def of_items(self, items: Sequence[Item]) -> pa.Array:
        """Return the times of JSON objects."""
        cells = [key_in_field(item, self.name, number=line, role="timestamp") for line, item in items]
        return self.of_cells(pa.array(cells, pa.string()), [line for line, _ in items])

    def of_cells(self, cells: pa.StringArray, lines: Sequence[int]) -> pa.Array:
        """Return the times of a column of text, whose rows start at these lines."""
        return self._times(cells, "line", lines)

    def of_rows(self, rows: pa.RecordBatch, *, first_number: int) -> pa.Array:
        """Return the times of a Parquet file's rows."""
        column = rows[self.name]
        if pa.types.is_nested(column.type):
            raise InputError(f"column {self.name!r} has the type {column.type}, which cannot be a timestamp")
        return self._times(column, "row", range(first_number, first_number + len(rows)))

    def _times(self, column: pa.Array, unit: str, numbers: Sequence[int]) -> pa.Array:
        def error(index: int, problem: str) -> InputError:
            advice = advise_cell(str(column[index]), self.value_format, is_time=True) or ""
            if "-format" not in advice:  # Advice about NULL would not help, because each row needs a time.
                advice = "correct the row, or state the notation with --timestamp-format, --date-format or --time-zone"
            return InputError(
                f"{unit} {numbers[index]} has {problem} in the timestamp field {self.name!r}",
                hint=f"Nothing of the file was committed; {advice}.",
            )

        return record_times(column, self.value_format, error)
