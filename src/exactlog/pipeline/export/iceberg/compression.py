"""Converts between the option `compression` and the table property that all writers of an Iceberg table follow."""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from exactlog.pipeline.export.formats import CODECS
from exactlog.pipeline.export.options import TableOptions

_PROPERTY: Final = "write.parquet.compression-codec"
_OTHER_NAMES: Final = {"uncompressed": "none", "lz4_raw": "lz4"}


def codec_property(options: TableOptions) -> dict[str, str]:
    """Return the property for a new table, if the user chose a codec."""
    if options.compression is None:
        return {}
    return {_PROPERTY: "uncompressed" if options.compression == "none" else options.compression}


def with_table_codec(options: TableOptions, properties: Mapping[str, str]) -> TableOptions:
    """Take the table's codec, unless the user chose one or Arrow cannot write it. A table may mix codecs."""
    name = properties.get(_PROPERTY, "").lower()
    codec = _OTHER_NAMES.get(name, name)
    if options.compression is not None or codec not in CODECS:
        return options
    return replace(options, compression=codec)
