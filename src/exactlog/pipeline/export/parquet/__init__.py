"""Exports to directories of Parquet files."""

from typing import TYPE_CHECKING

from exactlog.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from exactlog.pipeline.export.parquet.export import export_parquet

__all__ = ["export_parquet"]

_NAMES_BY_MODULE = {
    "exactlog.pipeline.export.parquet.export": ["export_parquet"],
}
__getattr__, __dir__ = lazy_exports(globals(), _NAMES_BY_MODULE)
