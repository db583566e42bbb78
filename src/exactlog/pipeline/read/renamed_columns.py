"""Warns when a field of the events takes the name of a journal's column, because a query would use it in silence."""

from collections.abc import Collection
from typing import Final

from exactlog.pipeline.schema import EVENT_COLUMN_NAMES
from exactlog.pipeline.typed.value_schema import log_column_name

_POSITION_NAMES: Final = frozenset({"journal_id", "seq_nr"})
"""A user's schema may well mean the events' own `tags` or `event_id`, but it usually lists these by mistake."""


def rename_warnings(where: str, field_names: Collection[str], *, is_inferred: bool) -> list[str]:
    unexpected = EVENT_COLUMN_NAMES if is_inferred else _POSITION_NAMES
    return [
        f"in {where}, {name} means a field of the events, and is NULL for an event without it. "
        f"The journal's own column is {log_column_name(name.lower(), field_names)}."
        for name in field_names
        if name.lower() in unexpected
    ]
