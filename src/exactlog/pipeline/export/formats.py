"""The table of an export's formats. A new format needs a folder with its `ExportTarget`, and one row here."""

from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.spark.spark_requirements import require_arrow, require_iceberg, require_lakehouse

if TYPE_CHECKING:
    from collections.abc import Callable


CODECS: Final = ("snappy", "zstd", "gzip", "lz4", "brotli", "none")
"""The compression codecs of Parquet files."""
INTERVAL_S_DEFAULT: Final = 5.0
"""The pause of a following export. Each pass that finds records makes a commit with at least one new file."""


class TableFormat(Struct, frozen=True):
    """A format and what it supports.

    Attributes:
        target: the `module.Class` in this package. It is imported on first use, because it needs the format's library.
        require_library: raises `SparkMissingError` if that library is not installed.
    """

    target: str
    require_library: "Callable[[], None]"
    can_upsert: bool = False
    has_catalog: bool = False
    interval_s: float = INTERVAL_S_DEFAULT


FORMATS: Final = {
    "delta": TableFormat("delta.target.DeltaTarget", require_lakehouse, can_upsert=True),
    # The pause is longer, because each commit rewrites the list of all snapshots.
    "iceberg": TableFormat(
        "iceberg.target.IcebergTarget", require_iceberg, can_upsert=True, has_catalog=True, interval_s=60.0
    ),
    "parquet": TableFormat("parquet.target.ParquetTarget", require_arrow),
}


def table_format(kind: str, *, upsert: bool = False, catalog: str | None = None) -> TableFormat:
    """Look up a format. Raise `InvalidOptionError` if it is unknown or does not support an argument."""
    found = FORMATS.get(kind)
    if found is None:
        raise InvalidOptionError(f"kind must be one of {', '.join(FORMATS)}, not {kind!r}")
    if upsert and not found.can_upsert:
        able = " or ".join(name for name, each in FORMATS.items() if each.can_upsert)
        raise InvalidOptionError(f"an upsert needs the format {able}, not {kind}")
    if catalog is not None and not found.has_catalog:
        able = " or ".join(name for name, each in FORMATS.items() if each.has_catalog)
        raise InvalidOptionError(f"a catalog needs the format {able}, not {kind}")
    return found
