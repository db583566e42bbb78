"""The partition columns of an export: which columns qualify, and which values a partition cannot hold."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from exactlog.core.config.definition import nearest_name
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.columns.names import DATE
from exactlog.pipeline.export.options import TableOptions
from exactlog.pipeline.export.table.files import FOLDER_BYTES_MAX, NULL_FOLDER, FileLayout, LogNames, Style, hive_folder
from exactlog.pipeline.export.table.key_identity import KeyIdentity
from exactlog.pipeline.export.table.periods import parse_period
from exactlog.pipeline.locations import Location
from exactlog.pipeline.typed.value_schema import CORRUPT

if TYPE_CHECKING:
    import pyarrow as pa

_TYPES: Final = ("string", "tinyint", "smallint", "int", "bigint", "boolean", "date")
_TYPE_HINT: Final = "Choose a string, integer, boolean or date column with few values, or day(COLUMN) or month(COLUMN)."
_TIME_TYPES: Final = ("timestamp", "timestamp_ntz", "date")


def log_names(columns: ExportColumns) -> LogNames:
    key, topic, partition, offset, timestamp = map(
        columns.name_of, ("key", "topic", "partition", "offset", "timestamp")
    )
    date = columns.name_of(DATE) if columns.has(DATE, "timestamp") else None
    return LogNames(key, topic, partition, offset, timestamp, date, columns.has("topic", "partition", "offset"))


def column_list(partition_by: Sequence[str]) -> tuple[str, ...]:
    """Validate the argument `partition_by` as far as possible without the columns. Raises `InvalidOptionError`."""
    if isinstance(partition_by, str):
        raise InvalidOptionError(
            f"partition_by must be a list of columns, not {partition_by!r}", hint=f"Pass [{partition_by!r}]."
        )
    if len(set(partition_by)) < len(partition_by):
        raise InvalidOptionError(f"a partition column is named twice in {', '.join(partition_by)}")
    return tuple(partition_by)


def initial_partitioning(columns: ExportColumns, options: TableOptions) -> Sequence[str]:
    """Return the partition columns of a new table.

    An upsert table has none by default. The files of each day would span all keys, so a merge would search every day.
    """
    return options.partition_by or (() if options.upsert else columns.partition_by)


def table_layout(
    root: Location, style: Style, columns: ExportColumns, wanted: Sequence[str], *, options: TableOptions
) -> FileLayout:
    """Return the layout of a table that is partitioned by the wanted columns and periods.

    Raises:
        InvalidOptionError: a column does not exist, or has a type that cannot partition a table.
    """
    names = []
    periods = []
    for text in wanted:
        period = None if text in columns.written_type.names else parse_period(text)
        if period is None:
            _require_type(text, _TYPES, columns, hint=_TYPE_HINT)
            names.append(text)
            continue
        _require_type(period.source, _TIME_TYPES, columns, hint="Give it the type TIMESTAMP or DATE in the schema.")
        if period.name.lower() in map(str.lower, columns.written_type.names):
            raise InvalidOptionError(
                f"cannot partition by {period}, because the column {period.name} exists", hint="Partition by that."
            )
        names.append(period.name)
        periods.append(period)
    if set(names) >= set(columns.written_type.names):
        raise InvalidOptionError("cannot partition a table by all its columns", hint="Select another column too.")
    keys = KeyIdentity()
    if options.upsert and columns.value_format.unwrap is not None:
        keys = KeyIdentity(is_by_value=True, open_lookup=columns.open_lookup)
    return FileLayout(root, style, tuple(names), log_names(columns), periods=tuple(periods), keys=keys, options=options)


def _require_type(name: str, types: Sequence[str], columns: ExportColumns, *, hint: str) -> None:
    if name not in columns.written_type.names:
        raise InvalidOptionError(
            f"cannot partition by {name}: the table's columns are {', '.join(columns.written_type.names)}",
            hint=_hint_for_unknown(name, columns),
        )
    found = columns.written_type[name].dataType.simpleString()
    if found not in types:
        raise InvalidOptionError(f"cannot partition by {name}, which has the type {found}", hint=hint)


def mark_unfit_values(
    rows: "pa.RecordBatch", raw_values: "pa.Array", columns: ExportColumns, layout: FileLayout
) -> "pa.RecordBatch":
    """Mark a row as corrupt if readers would not get its partition value back. The cell becomes NULL.

    Delta and Hive read an empty partition value as NULL, and a Hive value must also be a directory name.
    """
    import pyarrow as pa  # noqa: PLC0415  optional dependency
    import pyarrow.compute as pc  # noqa: PLC0415

    if layout.style == "iceberg" or CORRUPT not in rows.schema.names:
        return rows
    for name in layout.partition_by:
        if name not in rows.schema.names or not pa.types.is_string(rows.schema.field(name).type):
            continue
        cells = rows.column(name)
        unfit = [text for text in pc.unique(cells).drop_null().to_pylist() if not _fits(name, text, layout)]
        if unfit:
            is_unfit = pc.is_in(cells, pa.array(unfit, cells.type))
            is_marked = pc.and_not(is_unfit, columns.is_deleted(rows))  # A delete needs no partition.
            rows = _with_column(rows, name, pc.if_else(is_unfit, pa.nulls(len(cells), cells.type), cells))
            rows = _with_column(rows, CORRUPT, pc.if_else(is_marked, raw_values, rows.column(CORRUPT)))
    return rows


def require_fit_values(rows: "pa.RecordBatch", layout: FileLayout) -> None:
    """Raise `InvalidOptionError` if readers would not get a partition value of a transform's result back."""
    for name in () if layout.style == "iceberg" else set(layout.partition_by) & set(rows.schema.names):
        for value in rows[name].unique().to_pylist():
            if isinstance(value, str) and not _fits(name, value, layout):
                raise InvalidOptionError(
                    f"the transform gives the partition column {name} the empty or too long value {value[:100]!r}",
                    hint=f"Change it in the transform, for example with nullif({name}, '').",
                )


def _fits(column: str, text: str, layout: FileLayout) -> bool:
    if text in {"", NULL_FOLDER}:
        return False
    return layout.style != "hive" or len(hive_folder(column, text).encode()) <= FOLDER_BYTES_MAX


def _with_column(rows: "pa.RecordBatch", name: str, cells: "pa.Array") -> "pa.RecordBatch":
    field = rows.schema.field(name)
    return rows.set_column(rows.schema.get_field_index(name), field, cells.cast(field.type))


def _hint_for_unknown(name: str, columns: ExportColumns) -> str:
    if columns.is_transformed:
        return "Name a column of the transform's result."
    if columns.value_type is None or name.removeprefix("value.") in columns.value_type.names:
        return "To partition by a field of the values, give a schema and pass --flatten or flatten=True."
    nearest = nearest_name(name, columns.written_type.names)
    return f"Did you mean {nearest}?" if nearest else "Name a top-level column."
