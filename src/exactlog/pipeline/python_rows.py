"""Converts Arrow rows to Python objects, with a dict for each map.

pyarrow's own `maps_as_pydicts` needs release 20, and 22 for nested maps, but Spark clusters often have an older one.
"""

from typing import Any

import pyarrow as pa


def python_rows(rows: pa.Table | pa.RecordBatch) -> list[dict[str, Any]]:
    row_type = pa.struct(list(rows.schema))
    return [_with_dicts(row, row_type) for row in rows.to_pylist()]


def _with_dicts(value: Any, kind: pa.DataType) -> Any:  # noqa: ANN401  the type depends on `kind`
    if isinstance(value, dict) and pa.types.is_struct(kind):
        return {field.name: _with_dicts(value[field.name], field.type) for field in kind}
    if not isinstance(value, list):
        return value
    if pa.types.is_map(kind):
        return {key: _with_dicts(item, kind.item_type) for key, item in value}
    return [_with_dicts(element, kind.value_type) for element in value]
