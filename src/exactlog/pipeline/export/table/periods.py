"""Partitions by the day or the month of a time column, such as `day(created_at)`."""

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    import pyarrow as pa

_NOTATION: Final = re.compile(r"(day|month)s?\(\s*(.+?)\s*\)", re.IGNORECASE)


class Period(NamedTuple):
    """A partition whose value is the first day of the period. That of a time with a zone is in UTC."""

    unit: str
    source: str

    def __str__(self) -> str:
        return f"{self.unit}({self.source})"

    @property
    def name(self) -> str:
        """The name of the partition column in Delta and Parquet, and of the partition field in Iceberg."""
        return f"{self.source}_{self.unit}"


def parse_period(text: str) -> Period | None:
    match = _NOTATION.fullmatch(text)
    return None if match is None else Period(match[1].lower(), match[2])


def with_periods(rows: "pa.Table", periods: Iterable[Period]) -> "pa.Table":
    """Add the partition columns, or compute them again."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency
    import pyarrow.compute as pc  # noqa: PLC0415

    for period in periods:
        days = pc.floor_temporal(rows[period.source].cast(pa.date32()), unit=period.unit)
        if period.name in rows.column_names:
            rows = rows.drop_columns(period.name)
        rows = rows.append_column(period.name, days)
    return rows
