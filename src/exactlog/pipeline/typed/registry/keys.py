"""Decodes keys that name their schemas into one column."""

from collections.abc import Collection

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from exactlog.pipeline.typed.registry.decoder import FramedDecoder
from exactlog.pipeline.typed.registry.plan import RegistryPlan
from exactlog.pipeline.typed.text_columns import kept
from exactlog.pipeline.typed.value_conventions import ValueFormat
from exactlog.pipeline.typed.value_schema import CORRUPT_KEY


class KeyDecoder:
    """Decodes keys into a struct of their fields, or into a scalar if they are not records."""

    def __init__(
        self, data_type: pa.DataType, value_format: ValueFormat, plan: RegistryPlan, *, marks_unknown: bool = False
    ) -> None:
        self._type = data_type
        schema = pa.schema(data_type if pa.types.is_struct(data_type) else [("value", data_type)])
        self._decoder = FramedDecoder(
            schema, replace(value_format, unwrap=None), plan, is_key=True, is_derived=True, marks_unknown=marks_unknown
        )
        self._corrupt_count, self._example = 0, ""

    @property
    def dropped(self) -> Collection[str]:
        """Return the fields that the keys' schemas had and the planned column lacks."""
        return self._decoder.dropped

    def decode(self, keys: pa.Array, headers: pa.Array) -> tuple[pa.Array, pa.Array]:
        """Return the decoded keys, and the column `_corrupt_key`."""
        columns, is_corrupt, *_ = self._decoder.rows(keys, headers)
        if pa.types.is_struct(self._type):
            decoded = pa.StructArray.from_arrays(columns, fields=list(self._type), mask=keys.is_null())
        else:
            decoded, is_corrupt = columns[0], pc.and_(keys.is_valid(), columns[0].is_null())
        if is_corrupt.true_count and not self._example:
            index = pc.index(is_corrupt, True).as_py()
            self._example = self._decoder.explain(keys[index].as_py(), headers.slice(index, 1))
        self._corrupt_count += is_corrupt.true_count
        return decoded, kept(keys, is_corrupt)

    def warning(self) -> str | None:
        """Describe the corrupt keys so far, or return None if there were none."""
        outcome = f"do not fit the schema and are kept in the column {CORRUPT_KEY}"
        return f"{self._corrupt_count} key(s) {outcome}, for example {self._example}" if self._corrupt_count else None
