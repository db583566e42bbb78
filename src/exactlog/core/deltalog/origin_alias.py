"""Lets a writer use the node's id as its `origin_id`.

The node numbers all appends without an origin under its own id. The writer's sequences are therefore stored under an
*alias*, which is that id plus an arbitrary base.
"""

from collections.abc import Container
from typing import Final

from msgspec.structs import replace

from exactlog.core.deltalog.table_state import TableSnapshot

_BASE: Final = 8_765_432_100_000_000
"""All aliases are below 2**53, so that every JSON parser reads them exactly."""
_NODE_IDS: Final = 2**31


def stored_origin(origin_id: int, *, node_id: int, known: Container[int]) -> int:
    """Return the id under which a writer's sequences are stored. An alias stays in use if the node's id changes."""
    alias = _BASE + origin_id
    return alias if origin_id == node_id or (origin_id < _NODE_IDS and alias in known) else origin_id


def shown_origin(stored: int) -> int:
    """Reverse `stored_origin`."""
    return stored - _BASE if _BASE <= stored < _BASE + _NODE_IDS else stored


def with_shown_origins(table: TableSnapshot) -> TableSnapshot:
    """Return a snapshot in which a writer finds its last sequence under its own id, instead of the node's."""
    shown = {entry.origin_id: entry for entry in table.origins}
    for entry in table.origins:
        if (origin_id := shown_origin(entry.origin_id)) != entry.origin_id:
            shown[origin_id] = replace(shown.pop(entry.origin_id), origin_id=origin_id)
    return replace(table, origins=tuple(shown.values()))
