"""Exports to Apache Iceberg tables."""

from typing import TYPE_CHECKING

from exactlog.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from exactlog.pipeline.export.iceberg.export import export_iceberg

__all__ = ["export_iceberg"]

_NAMES_BY_MODULE = {
    "exactlog.pipeline.export.iceberg.export": ["export_iceberg"],
}
__getattr__, __dir__ = lazy_exports(globals(), _NAMES_BY_MODULE)
