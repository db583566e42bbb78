"""What the driver tells the tasks about the schemas of a read or an export."""

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from exactlog.schemas.values.lookup import SchemaLookup
    from exactlog.schemas.values.value_types import Record


class RegistryPlan(NamedTuple):
    """Spark pickles it for the workers.

    Attributes:
        open_lookup: returns the registry.
        value: the columns of the values, or None if no schema is known.
        key: the same for the keys.
    """

    open_lookup: Callable[[], "SchemaLookup"]
    value: "Record | None" = None
    key: "Record | None" = None
