"""The bytes by which an upsert compares and sorts keys.

Normally they are the key itself. The key of a change event also holds its schema or a schema id, which a migration
changes, so its identity is built from its values. The table keeps the key as it was written. Parquet's statistics then
do not describe the identities, so a file states their bounds in its footer. See docs/formats/export_state.md.
"""

from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import cached_property
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from exactlog.core.model.errors import DecodeError
from exactlog.type_preparation import prepared

if TYPE_CHECKING:
    import pyarrow as pa

    from exactlog.schemas.values.lookup import SchemaLookup
    from exactlog.schemas.values.resolver import Resolver

Bounds: TypeAlias = tuple[bytes, bytes] | None
"""The least and the greatest identity in a row group, or None if they are not known."""

_OBJECT: Final = b"{"
_SCHEMA_ID: Final = b"\0"
_DIGITS_MAX: Final = 1000
_decode: Final = msgspec.json.Decoder(float_hook=Decimal).decode


class KeyIdentity(msgspec.Struct, frozen=True, dict=True):
    """Computes identities. The identity of an identity is itself.

    Attributes:
        is_by_value: whether the keys belong to change events.
        open_lookup: returns the registry, if the export uses one.
    """

    is_by_value: bool = False
    open_lookup: "Callable[[], SchemaLookup] | None" = None

    def of(self, keys: "pa.ChunkedArray") -> "pa.Array | pa.ChunkedArray":
        import pyarrow as pa  # noqa: PLC0415  optional dependency

        from exactlog.pipeline.typed.debezium import read_key  # noqa: PLC0415  needs Arrow

        if not self.is_by_value:
            return keys.cast(pa.binary())
        readers = {_OBJECT: read_key, _SCHEMA_ID: self._read_framed}
        identities = []
        for key in keys.to_pylist():
            read = readers.get(key and key[:1])
            value = None if read is None else read(key)
            identities.append(key if value is None else _identity(value))
        return pa.array(identities, pa.binary())

    def column_names(self, key: bytes) -> tuple[str, ...]:
        """Return the sorted column names of a key that can be decoded. A plain value has none."""
        from exactlog.pipeline.typed.debezium import read_key  # noqa: PLC0415  needs Arrow

        if key.startswith(_SCHEMA_ID):
            written = self._resolver.locate(key, None).writer.type
            return tuple(sorted(field.name for field in getattr(written, "fields", ())))
        value = read_key(key)
        return tuple(sorted(value)) if isinstance(value, dict) else ()

    def sort(self, rows: "pa.Table", column: str) -> "pa.Table":
        import pyarrow.compute as pc  # noqa: PLC0415  optional dependency

        return rows.take(pc.sort_indices(self.of(rows[column])))

    def bounds_between(self, least: bytes, greatest: bytes) -> Bounds:
        """Return the bounds of the identities of the keys in a range."""
        if self.is_by_value and any(least[:1] <= first <= greatest[:1] for first in (_OBJECT, _SCHEMA_ID)):
            return None
        return least, greatest

    def footer(self, path: str, bounds: Sequence[Bounds]) -> dict[bytes, bytes]:
        """Return the metadata that states the bounds of a file's row groups."""
        return {self._footer_key(path): msgspec.json.encode(bounds)}

    def stated_bounds(self, path: str, footer: dict[bytes, bytes]) -> list[Bounds] | None:
        text = footer.get(self._footer_key(path)) if self.is_by_value else None
        return None if text is None else msgspec.json.decode(text, type=prepared(list[Bounds]))

    def _footer_key(self, path: str) -> bytes:
        """Include the file's name, because another program may copy the metadata to a file with other rows."""
        form = "json" if self.open_lookup is None else "registry"
        return f"exactlog.key-bounds.v1:{form}:{path.rpartition('/')[2]}".encode()

    def _read_framed(self, key: bytes) -> object:
        if self.open_lookup is None:
            return None
        from exactlog.schemas.values.writers import decode_to_json  # noqa: PLC0415  only a registry needs it

        try:
            framed, payload = self._resolver.open(key, None)
            return _decode(decode_to_json(framed.writer, payload))
        except DecodeError:
            return None

    @cached_property
    def _resolver(self) -> "Resolver":
        from exactlog.schemas.values.resolver import Resolver  # noqa: PLC0415  only a registry needs it

        assert self.open_lookup is not None, "the export uses a registry"
        return Resolver(self.open_lookup().find)


def _identity(value: object) -> bytes:
    """Encode a key without its types. A single column also loses its name, so that it may be renamed."""
    if isinstance(value, dict) and len(value) == 1:
        (value,) = value.values()
    return msgspec.json.encode([_untyped(value)], order="sorted")


def _untyped(value: object) -> object:
    if isinstance(value, dict):
        return {name: _untyped(member) for name, member in value.items()}
    if isinstance(value, Decimal) and abs(value.adjusted()) < _DIGITS_MAX:
        whole, _, fraction = f"{value:f}".partition(".")
        return f"{whole}.{fraction.rstrip('0')}".removesuffix(".")
    return str(value) if type(value) is int else value
