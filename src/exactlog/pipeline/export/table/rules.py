"""The rules that the owner of a table can set for all its writers, as far as the formats share them."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from exactlog.core.model.errors import ExactlogError

if TYPE_CHECKING:
    import pyarrow as pa


class TableRuleError(ExactlogError):
    """A row breaks a constraint of the table. Nothing was committed."""

    code = "constraint-violated"


def broken_rule(rule: str) -> TableRuleError:
    return TableRuleError(
        f"a new row breaks the table's {rule}; nothing of this step was added",
        hint="Drop the constraint, or filter such rows out with a transform. In an upsert, which takes no transform, "
        "write a corrected record for the key. Tombstones and corrupt values have NULLs.",
    )


def require_not_null(rows: "pa.Table", fields: "Iterable[pa.Field]") -> None:
    """Raise `TableRuleError` if a required field at any depth has a NULL. A missing column has only NULLs."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    for field in filter(has_required_part, fields):
        cells = (
            rows[field.name].combine_chunks() if field.name in rows.column_names else pa.nulls(len(rows), field.type)
        )
        for path in _null_paths(cells, field, field.name):
            raise broken_rule(f"NOT NULL constraint on {path}")


def has_required_part(field: "pa.Field") -> bool:
    return not field.nullable or any(map(has_required_part, _parts(field.type)))


def _parts(kind: "pa.DataType") -> "list[pa.Field]":
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    return [kind.item_field] if pa.types.is_map(kind) else [kind.field(number) for number in range(kind.num_fields)]


def _null_paths(cells: "pa.Array", field: "pa.Field", path: str) -> Iterator[str]:
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    if cells.null_count and not field.nullable:
        yield path
    present = pa.concat_arrays([cells.drop_null()])
    for part in _parts(field.type):
        if pa.types.is_struct(field.type):
            members = present.field(part.name)
        elif pa.types.is_map(field.type):
            members = present.items
        else:
            members = present.flatten()
        yield from _null_paths(members, part, f"{path}.{part.name}")
