"""Commits a migration to the table, before the events that follow it are merged."""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

import pyarrow as pa
from pyspark.sql.types import StructField, StructType

from exactlog.pipeline.export.columns.evolution import DigitsLostError
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.mirror.column_types import Step, declared_types
from exactlog.pipeline.export.mirror.conversions import can_convert, default_cell
from exactlog.pipeline.export.mirror.notices import MirrorNotice, column_filled
from exactlog.pipeline.export.mirror.state import MirrorState, OutdatedColumn
from exactlog.pipeline.export.mirror.stored_rows import fill_files, retype_rows
from exactlog.pipeline.export.table.snapshot_marks import Position
from exactlog.pipeline.export.table.target import UpsertTarget
from exactlog.pipeline.schema import arrow_schema


class MirrorSchema(Protocol):
    """The part of a run's `TableSchema` that a mirror uses."""

    is_open: bool
    declared_names: Collection[str]

    @property
    def columns(self) -> ExportColumns: ...

    def change_value_type(
        self, value_type: StructType, retype_rows: Callable[[pa.Table, ExportColumns], pa.Table] | None = None
    ) -> None: ...


def change_types(steps: Sequence[Step], schema: MirrorSchema, target: UpsertTarget) -> None:
    """Add the declared columns, and give the others their declared types unless a stored cell would be lost."""
    stored = schema.columns.value_type or StructType()
    wanted = declared_types(stored, steps)
    if added := wanted.fields[len(stored) :]:
        schema.change_value_type(StructType([*stored, *added]))
    fixed = target.fixed_columns() if schema.is_open and schema.columns.is_flat else ()
    changed = [wanted[old.name] for old in stored if wanted[old.name] != old and old.name not in fixed]
    if not changed:
        return
    try:
        _retype(changed, schema)
    except DigitsLostError:  # `kept_types` reports the columns that cause this.
        for field in changed if len(changed) > 1 else ():
            with suppress(DigitsLostError):
                _retype([field], schema)


def fill_defaults(
    topic: str, added: Mapping[str, Position], state: MirrorState, schema: MirrorSchema, target: UpsertTarget
) -> list[MirrorNotice]:
    """Give the stored rows the defaults of the added columns, as the database did."""
    defaults = {}
    for field in arrow_schema(schema.columns.value_type or StructType()):
        key = field.name.lower()
        if key not in added:
            continue
        if (cell := default_cell(state.fills[key], field.type)) is None:
            state.outdated[key] = OutdatedColumn(added[key], "its default does not fit its type in the table")
        else:
            defaults[field.name] = cell
    if defaults and schema.is_open:
        target.rewrite_files(partial(fill_files, topic=topic, defaults=defaults))
    return [column_filled(topic, name, state.fills[name.lower()].constant) for name in defaults]


def _retype(changed: Sequence[StructField], schema: MirrorSchema) -> None:
    stored = schema.columns.value_type or StructType()
    new = {field.name: field for field in changed}
    converted = [old for old in stored if old.name in new and can_convert(old.dataType, new[old.name].dataType)]
    convert = partial(retype_rows, old=arrow_schema(StructType(converted))) if converted else None
    schema.change_value_type(StructType([new.get(old.name, old) for old in stored]), convert)
