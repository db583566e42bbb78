"""The columns of an exported table, and how their types may change."""

from typing import TYPE_CHECKING

from exactlog.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from exactlog.pipeline.typed.value_schema import ValueSchemaError

__all__ = ["ValueSchemaError"]

_NAMES_BY_MODULE = {
    "exactlog.pipeline.typed.value_schema": ["ValueSchemaError"],
}
__getattr__, __dir__ = lazy_exports(globals(), _NAMES_BY_MODULE)
