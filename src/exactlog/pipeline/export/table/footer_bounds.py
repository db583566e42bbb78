"""Finds the columns that must have no bounds in a Parquet footer.

Parquet's bounds leave NaN out. A file with 1.5 and NaN has 1.5 as both bounds, so readers skip it for `x != 1.5`,
although NaN passes that filter. Bounds are kept for each leaf, which is a scalar column at any depth.
"""

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from exactlog.pipeline.typed.json_objects import leaves


def leaves_with_nan(rows: pa.Table) -> set[str]:
    """Return the paths of the leaves that hold a NaN."""
    found = set()
    for field, column in zip(rows.schema, rows.columns, strict=True):
        numbers = {
            number
            for chunk in column.chunks
            for number, leaf in enumerate(leaves(chunk))
            if pa.types.is_floating(leaf.type) and pc.is_nan(leaf).true_count
        }
        if numbers:
            paths = leaf_paths(pa.schema([field]))
            found |= {paths[number] for number in numbers}
    return found


def leaf_paths(schema: pa.Schema) -> list[str]:
    """Return the path of each leaf in order, as Arrow's writer spells it, such as `readings.list.element`."""
    empty = pa.BufferOutputStream()
    pq.ParquetWriter(empty, schema).close()
    return [column.path for column in pq.read_metadata(pa.BufferReader(empty.getvalue())).schema]
