"""Gives an export's columns the fields and the wider numbers of a registry's schemas."""

import logging
from collections.abc import Callable, Collection

import pyarrow as pa
from pyspark.sql.pandas.types import from_arrow_type
from pyspark.sql.types import DataType, StructField, StructType

from exactlog.pipeline.export.columns.evolution import DigitsLostError, extended
from exactlog.pipeline.typed.registry.columns import arrow_type, key_type
from exactlog.pipeline.typed.registry.plan import RegistryPlan

_log = logging.getLogger("exactlog.pipeline")


def extend_types(
    value: StructType | None,
    key: DataType | None,
    plan: RegistryPlan,
    *,
    can_widen: bool,
    fixed: Collection[str],
    apply: Callable[[StructType | None, DataType | None], None],
) -> None:
    """Call `apply` with the extended types of the value and the key, if they differ from the current ones.

    Args:
        fixed: the fields of the value that must keep their types.
        apply: changes the target, or raises `DigitsLostError` and changes nothing.
    """
    wanted_value = None if plan.value is None else _spark_type(arrow_type(plan.value))
    wanted_key = None if plan.key is None else _spark_type(key_type(plan.key))

    def attempt(widened: Collection[str | None]) -> None:
        """Widen only these fields. None stands for the key."""
        nonlocal value, key
        new_key = key if wanted_key is None else extended(key, wanted_key, can_widen=None in widened)
        new_value = value
        if wanted_value is not None:
            narrow, wide = (_fields(extended(value, wanted_value, can_widen=each)) for each in (False, True))
            new_value = StructType([new if old.name in widened else old for old, new in zip(narrow, wide, strict=True)])
        if (new_value, new_key) != (value, key):
            apply(new_value, new_key)
            value, key = new_value, new_key

    names = [None, *(field.name for field in value or () if field.name not in fixed)] if can_widen else []
    try:
        attempt(names)
    except DigitsLostError:
        attempt(())
        for name in names:
            try:
                attempt([name])
            except DigitsLostError:
                _log.warning(
                    "%s keeps its type, because the wider one would change a stored number; values that need it are "
                    "corrupt, so export into a new table with a DECIMAL or STRING for it in the schema",
                    "the key" if name is None else f"field {name}",
                )


def with_planned_fields(value: StructType, plan: RegistryPlan | None) -> StructType:
    """Add the fields that only the plan has."""
    if plan is None or plan.value is None:
        return value
    return StructType(_fields(extended(value, _spark_type(arrow_type(plan.value)), can_widen=False)))


def _spark_type(data_type: pa.DataType) -> DataType:
    return from_arrow_type(data_type, prefer_timestamp_ntz=True)


def _fields(data_type: DataType) -> list[StructField]:
    assert isinstance(data_type, StructType), "values are decoded into a struct"
    return data_type.fields
