"""Exports to Delta Lake tables."""

from typing import TYPE_CHECKING

from exactlog.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from exactlog.pipeline.export.delta.export import export_delta
    from exactlog.pipeline.export.delta.log import DeltaError

__all__ = ["DeltaError", "export_delta"]

_NAMES_BY_MODULE = {
    "exactlog.pipeline.export.delta.export": ["export_delta"],
    "exactlog.pipeline.export.delta.log": ["DeltaError"],
}
__getattr__, __dir__ = lazy_exports(globals(), _NAMES_BY_MODULE)
