"""Schema evolution of an export. A struct inside `value` may gain fields, and nothing else may change."""

from pyspark.sql.types import ArrayType, DataType, MapType, StructField, StructType

from exactlog.pipeline.typed.value_schema import ValueSchemaError


def value_type_of(table: StructType) -> StructType | None:
    """Return the type of a table's values, or None if they are bytes."""
    found = table["value"].dataType if "value" in table.names else None
    return found if isinstance(found, StructType) else None


def differing_columns(stored: StructType, wanted: StructType) -> list[str]:
    """List the columns whose change is more than new fields."""
    return sorted(
        name
        for name in {*stored.names, *wanted.names}
        if name not in stored.names
        or name not in wanted.names
        or not covers(wanted[name].dataType, stored[name].dataType)
    )


def covers(wide: DataType, narrow: DataType) -> bool:
    """Return whether `wide` has every field of `narrow`, with the same type."""
    if isinstance(wide, StructType) and isinstance(narrow, StructType):
        return all(field.name in wide.names and covers(wide[field.name].dataType, field.dataType) for field in narrow)
    if isinstance(wide, ArrayType) and isinstance(narrow, ArrayType):
        return covers(wide.elementType, narrow.elementType)
    if isinstance(wide, MapType) and isinstance(narrow, MapType):
        return wide.keyType == narrow.keyType and covers(wide.valueType, narrow.valueType)
    return wide == narrow


def with_new_fields(stored: StructType, other: StructType) -> StructType:
    """Append the fields that only `other` has, at any depth. The stored fields keep their order and types."""
    spellings = {name.lower(): name for name in stored.names}
    added = [field for field in other if field.name not in stored.names]
    if clash := next((field.name for field in added if field.name.lower() in spellings), None):
        raise ValueSchemaError(
            f"the new field {clash} differs from the field {spellings[clash.lower()]} only in case",
            hint="Give the schema as DDL, without the new field.",
        )
    kept = [
        StructField(field.name, _widened(field.dataType, other[field.name].dataType), metadata=field.metadata)
        if field.name in other.names
        else field
        for field in stored
    ]
    return StructType([*kept, *added])


def _widened(stored: DataType, other: DataType) -> DataType:
    if isinstance(stored, StructType) and isinstance(other, StructType):
        return with_new_fields(stored, other)
    if isinstance(stored, ArrayType) and isinstance(other, ArrayType):
        return ArrayType(_widened(stored.elementType, other.elementType))
    if isinstance(stored, MapType) and isinstance(other, MapType):
        return MapType(stored.keyType, _widened(stored.valueType, other.valueType))
    return stored
