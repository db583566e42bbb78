"""Finds the columns of an export from its settings, its target and the records, and keeps the target in step."""

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.columns.export_columns import ExportColumns, export_columns, parse_value_type
from exactlog.pipeline.export.columns.names import DATE, DECODED_KEY, flat_name
from exactlog.pipeline.export.plan import (
    LogPart,
)
from exactlog.pipeline.export.settings import ExportSettings
from exactlog.pipeline.export.table.target import ExportTarget, SchemaDiffersError
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.typed.value_schema import (
    ValueSchemaError,
    is_derived,
    is_from_registry,
    is_inferred,
    no_schema_error,
)

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import SparkSession
    from pyspark.sql.types import DataType, StructType

    from exactlog.pipeline.export.run.transform import Transformation
    from exactlog.pipeline.read.registry_schemas import UsedSchema
    from exactlog.pipeline.typed.registry.plan import RegistryPlan
    from exactlog.pipeline.typed.shapes import Fields, Shape

_log = logging.getLogger("exactlog.pipeline")


class TableSchema:
    """The schema of one run.

    Attributes:
        is_open: whether the target is open, which needs the types of the value and the key.
        had_exported_columns: whether the target existed before this run, with the columns that an export gives it.
        transformation: the run's transform, if it has one.
        declared_names: the fields of the current pass to which a mirror has given columns.
    """

    def __init__(
        self, spark: "SparkSession", target: ExportTarget, settings: ExportSettings, progress: Callable[[str], None]
    ) -> None:
        self.is_open = False
        self.had_exported_columns = False
        self.declared_names: Collection[str] = ()
        self.transformation: Transformation | None = None
        if settings.transform is not None:
            from exactlog.pipeline.export.run import transform  # noqa: PLC0415  needs Spark

            self.transformation = transform.Transformation(spark, settings.transform)
        value_type = None
        if settings.schema is not None and not is_derived(settings.schema):
            value_type = parse_value_type(spark, settings.schema)
        self._spark = spark
        self._target = target
        self._settings = settings
        self._progress = progress
        self._columns = _columns_of(settings, value_type)
        self._key_type: DataType | None = None
        self._registry_parts = settings.options.registry_parts
        self._registry: RegistryPlan | None = None
        self._used_schemas: set[UsedSchema] = set()
        self._scanned: dict[tuple[str, int], int] = {}  # The values before these offsets have no field to infer.
        self._scanned_fields: Fields = {}  # What those values hold, such as an empty array.
        self._untyped: set[str] = set()

    @property
    def columns(self) -> ExportColumns:
        """The columns that the tasks build from the records, before any transform."""
        return replace(
            self._columns,
            value_registry=self._registry if "value" in self._registry_parts else None,
            key_registry=self._registry if "key" in self._registry_parts else None,
        )

    def extend(self, tasks: Sequence[Sequence[Slice]], only: Collection[str] | None = None) -> None:
        """Add the fields that the records of these tasks have, unless the user gave all types.

        Args:
            only: the fields of the values to look at, if a mirror has taken the others from their declarations.
        """
        if self._registry_parts:
            self._add_registry_fields(tasks, adds_values=only is None)
        if is_inferred(self._settings.schema) and (only is None or only):
            self._add_inferred_fields(tasks, only)

    def change_value_type(
        self, value_type: "StructType", retype_rows: "Callable[[pa.Table, ExportColumns], pa.Table] | None" = None
    ) -> None:
        """Give the target another type of the values, or raise `DigitsLostError` and change nothing."""
        if retype_rows is not None and self.is_open:
            columns = _columns_of(self._settings, value_type, self._key_type)
            self._target.open(replace(columns, retype_rows=retype_rows))
        self._open(value_type)
        self._progress(f"the values now have the type {value_type.simpleString()}")

    def open(self) -> None:
        """Open the target. Unless all types are given, a new target stays closed until they are known."""
        from exactlog.pipeline.export.columns.evolution import in_stored_order  # noqa: PLC0415  needs Spark

        stored, kept = self._stored_types()
        self.had_exported_columns = stored is not None
        if stored is not None and self.transformation is None and not self._settings.table.partition_by:
            date = flat_name(DATE) if self._settings.is_flat else DATE
            if date not in stored.names:  # The table keeps its partitioning, so it needs no column for the default one.
                self._settings = replace(self._settings, is_by_date=False)
        wanted = self._columns.value_type
        if stored is not None and "key" in self._registry_parts:
            if DECODED_KEY not in stored.names:
                raise SchemaDiffersError(
                    "earlier runs exported to this target without decoding the keys",
                    hint="Leave the key schema out, or export into another directory.",
                )
            self._key_type = stored[DECODED_KEY].dataType
        if not is_derived(self._settings.schema):
            self._open(in_stored_order(wanted, kept) if kept and wanted else wanted)
        elif kept is not None and self.transformation is not None:
            self._open(self._with_sampled_fields(kept))
        elif kept is not None:
            self._open(kept)
        elif stored is not None:
            raise SchemaDiffersError(
                "earlier runs exported the values to this target as bytes, so their fields cannot be inferred",
                hint="Leave the schema out, or export into another directory.",
            )

    def _stored_types(self) -> "tuple[StructType | None, StructType | None]":
        """Return the columns that earlier runs built from the records, and the target's type of the values."""
        from exactlog.pipeline.export.columns.evolution import flat_fields, value_type_of  # noqa: PLC0415  these need Spark
        from exactlog.pipeline.export.table.fitting import is_foreign  # noqa: PLC0415

        stored = self._target.stored_type()
        if stored is None or (is_foreign(stored) and self.transformation is not None):
            return None, None
        if is_foreign(stored):
            return None, flat_fields(stored) if self._settings.is_flat else value_type_of(stored)
        if self.transformation is not None:
            stored = self.transformation.earlier_input(stored)
        return stored, value_type_of(stored)

    def _open(self, value_type: "StructType | None", key_type: "DataType | None" = None) -> None:
        key_type = self._key_type if key_type is None else key_type
        columns = _columns_of(self._settings, value_type, key_type)
        if self._lacking_part(value_type, key_type) is None:
            if self.transformation is None:
                self._target.open(columns)
            else:
                self.transformation.open(self._target, columns)
            self.is_open = True
        self._columns, self._key_type = columns, key_type

    def _with_sampled_fields(self, known: "StructType") -> "StructType | None":
        """Add the log's newer fields, because a changed transform may use one before this run has read any record."""
        from exactlog.pipeline.export.columns.evolution import evolved  # noqa: PLC0415  these need Spark
        from exactlog.pipeline.export.columns.registry_types import with_planned_fields  # noqa: PLC0415
        from exactlog.pipeline.read.inference import sample_fields  # noqa: PLC0415
        from exactlog.pipeline.read.row_layout import registry_plan  # noqa: PLC0415

        if is_inferred(self._settings.schema):
            return evolved(known, sample_fields(self._settings.options), can_widen=False)
        return with_planned_fields(known, registry_plan(self._settings.options))

    def _lacking_part(self, value_type: "StructType | None", key_type: "DataType | None") -> str | None:
        """Return `value` or `key` if its type is not known yet."""
        if value_type is None and self._settings.schema is not None:
            return "value"
        return "key" if key_type is None and "key" in self._registry_parts else None

    def _add_registry_fields(self, tasks: Sequence[Sequence[Slice]], *, adds_values: bool) -> None:
        """Find the schemas of all records of the tasks, so that no field is dropped, and add their fields."""
        from exactlog.pipeline.export.columns.registry_types import extend_types  # noqa: PLC0415  only a registry needs these
        from exactlog.pipeline.read.registry_schemas import plan_registry, scan_schemas  # noqa: PLC0415

        used = self._used_schemas | scan_schemas(self._spark, self._settings.options, tasks)
        if self._registry is not None and self.is_open and used == self._used_schemas:
            return
        plan = plan_registry(self._settings.options, used)
        known = self._columns.value_type
        extend_types(
            known,
            self._key_type,
            plan if adds_values and is_from_registry(self._settings.schema) else plan._replace(value=None),
            can_widen=self._target.can_widen,
            fixed=self._partition_fields(),
            apply=self._open,
        )
        self._registry, self._used_schemas = plan, used
        if (wider := self._columns.value_type) is not None and wider != known:
            self._progress(f"the values now have the type {wider.simpleString()}")

    def _add_inferred_fields(self, tasks: Sequence[Sequence[Slice]], only: Collection[str] | None) -> None:
        """Read all values of the tasks, so that no field or digit is dropped, and widen the target to hold them."""
        from exactlog.pipeline.export.columns.evolution import DigitsLostError, evolved  # noqa: PLC0415  only inference needs these
        from exactlog.pipeline.read.inference import advise  # noqa: PLC0415
        from exactlog.pipeline.typed.shapes import merge  # noqa: PLC0415

        known, options = self._columns.value_type, self._settings.options
        fields, self._scanned_fields = self._scanned_fields, {}
        merge(fields, self._scan(tasks, only))
        can_widen = self._target.can_widen
        while (wider := evolved(known, fields, can_widen=can_widen)) != known:
            assert wider is not None, "no field is dropped"
            try:
                self._open(wider)
            except DigitsLostError as error:  # The stored numbers need more digits than the new ones.
                merge(fields, error.fields if self._settings.is_flat else error.fields["value"])
                can_widen = evolved(known, fields, can_widen=True) != wider
                continue
            self._progress(f"the values now have the type {wider.simpleString()}")
            added = {name: shape for name, shape in fields.items() if known is None or name not in known.names}
            for line in advise(added, options, [piece for task in tasks for piece in task]):
                _log.warning("%s", line)
            return
        if known is None:
            self._scanned_fields = fields

    def _scan(self, tasks: Sequence[Sequence[Slice]], only: Collection[str] | None) -> "Fields":
        """Return the shapes of the tasks' fields, as far as the stored columns can follow them."""
        from exactlog.pipeline.read.inference import scan_fields  # noqa: PLC0415  only inference needs these
        from exactlog.pipeline.typed.infer import has_map  # noqa: PLC0415
        from exactlog.pipeline.typed.shapes import shape_ddl  # noqa: PLC0415

        stored = {field.name: field.dataType.simpleString() for field in self._columns.value_type or ()}
        fields = scan_fields(self._spark, self._settings.options, tasks)
        # A map that was exported before it was declared is a struct, which needs a field for each new key.
        structs = [name for name, ddl in stored.items() if "map<" not in ddl and has_map(fields.get(name))]
        if structs:
            fields = scan_fields(self._spark, self._settings.options, tasks, structs)
        # A mirror reads a declared column whose name has changed its case into the stored one.
        fields = {name: shape for name, shape in fields.items() if name in stored or name not in self.declared_names}
        if only is not None:
            fields = {name: _exact(shape, stored.get(name)) for name, shape in fields.items() if name in only}
        for name in stored.keys() & self._partition_fields():
            fields.pop(name, None)  # A partition column keeps its type, so a value that needs a wider one is corrupt.
        untyped = {name for name in fields.keys() - stored.keys() if shape_ddl(fields[name], path=(name,)) is None}
        if unreported := sorted(untyped - self._untyped):
            names = ", ".join(map(repr, unreported))
            self._progress(
                f"these fields have only been NULL or empty, and get columns with their first values: {names}"
            )
        self._untyped |= untyped
        return fields

    def _partition_fields(self) -> Sequence[str]:
        return self._target.layout().partition_by if self.is_open and self._settings.is_flat else ()

    def not_scanned(self, parts: Sequence[LogPart], slices: Mapping[TopicPartition, Sequence[Slice]]) -> list[Slice]:
        """Return the slices without the records that an earlier pass has searched for fields in vain."""
        rest = []
        for part in parts:
            start = self._scanned.get((part.topic_id, part.partition), 0)
            later = [each for each in slices[part.topic_partition] if each.end_offset > start]
            rest += [replace(each, start_offset=max(each.start_offset, start)) for each in later]
        return rest

    def wait_for_fields(self, parts: Sequence[LogPart]) -> None:
        """Leave the parts for a later pass, which plans them again because the target records no progress.

        Raises:
            ValueSchemaError: the run does not follow the log, so it has no later pass.
        """
        problem = "the records hold no JSON object with a field"
        error = ValueSchemaError(
            f"cannot infer the value schema: {problem}",
            hint="Give the schema as DDL, or as registry for Avro or Protobuf, or leave it out to export bytes.",
        )
        if (part := self._lacking_part(self._columns.value_type, self._key_type)) in self._registry_parts:
            error = no_schema_error(part)
            problem = str(error)
        if not self._settings.follow:
            raise error
        if not self._scanned:
            _log.warning("the export waits for a value from which to infer the schema: %s", problem)
        self._scanned |= {(part.topic_id, part.partition): part.end_offset for part in parts}


def _exact(shape: "Shape", stored: str | None) -> "Shape":
    """Keep the column of a declared decimal from becoming a DOUBLE."""
    from exactlog.pipeline.typed.shapes import Numbers  # noqa: PLC0415  only inference needs it

    return replace(shape, is_double=False) if isinstance(shape, Numbers) and stored != "double" else shape


def _columns_of(
    settings: ExportSettings, value_type: "StructType | None", key_type: "DataType | None" = None
) -> ExportColumns:
    columns = export_columns(
        value_type,
        is_by_date=settings.is_by_date,
        value_format=settings.options.value_format,
        is_flat=settings.is_flat,
        is_inferred=is_derived(settings.schema),
        key_type=key_type,
        keeps_events=not settings.table.upsert,
    )
    if not settings.options.registry_parts:
        return columns
    from exactlog.pipeline.read.registry_schemas import open_lookup  # noqa: PLC0415  only a registry needs it

    return replace(columns, open_lookup=partial(open_lookup, settings.options), has_binary_floats=True)
