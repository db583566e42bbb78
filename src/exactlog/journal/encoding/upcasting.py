"""Converts the stored fields of an old event to those of its class's current revision.

A class declares `__revision__`, and in `__upcasters__` one function for each earlier revision, which returns the fields
of the next. Stored events are never changed, so the log, the stores and exports keep the revision that was written.
"""

from collections.abc import Mapping
from typing import Any, Final

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.model.errors import DecodeError

REVISION_FIELD: Final = "exactlog.revision"
"""The JSON field that holds the revision. It is absent at revision 1."""
UPCASTER_HINT: Final = "raise the event class's __revision__, and convert the stored fields in its __upcasters__"


def revision_of(kind: type) -> int:
    """Return a class's revision."""
    return getattr(kind, "__revision__", 1)


def check_upcasters(kind: type) -> None:
    """Raise `JournalInputError` unless a class has exactly one upcaster for each of its earlier revisions."""
    revision: object = revision_of(kind)
    upcasters: object = getattr(kind, "__upcasters__", {})
    hint = "write `__revision__ = 2` and `__upcasters__ = {1: function}` in the class, without type annotations"
    if type(revision) is not int or revision < 1:
        raise JournalInputError(f"{kind.__name__}.__revision__ must be an int from 1, not {revision!r:.40}", hint=hint)
    if not isinstance(upcasters, Mapping) or not all(map(callable, upcasters.values())):
        raise JournalInputError(f"{kind.__name__}.__upcasters__ must be a dict from revision to function", hint=hint)
    if len(upcasters) != revision - 1 or not all(earlier in upcasters for earlier in range(1, revision)):
        needed = {1: "no upcaster", 2: "an upcaster for revision 1"}.get(
            revision, f"an upcaster for each revision from 1 to {revision - 1}"
        )
        raise JournalInputError(
            f"{kind.__name__} has __revision__ {revision}, so it needs {needed}, but its __upcasters__ has the keys "
            f"{list(upcasters)}",
            hint="the key of an upcaster is the revision that it reads, and __revision__ is the highest key plus one",
        )


def upcast(kind: Any, fields: dict[str, object], revision: object) -> dict[str, object]:  # noqa: ANN401  a user's class
    """Return the fields of a stored event in its class's current revision. Raises `DecodeError`."""
    current = revision_of(kind)
    if type(revision) is not int or not 1 <= revision <= current:
        raise DecodeError(
            f"a stored {kind.__name__} has revision {revision!r:.40}, but this program knows only up to {current}",
            hint="upgrade this program; deploy a new revision to all readers before any writer uses it",
        )
    for earlier in range(revision, current):
        name = f"the upcaster of {kind.__name__} for revision {earlier}"
        hint = "correct the upcaster; `exactlog journal read` shows the stored event"
        try:
            result = kind.__upcasters__[earlier](fields)
        except Exception as error:  # the application's function may raise anything
            raise DecodeError(f"{name} raised {type(error).__name__}: {error}", hint=hint) from error
        if not isinstance(result, Mapping):
            raise DecodeError(f"{name} must return a dict of fields, not {type(result).__name__}", hint=hint)
        fields = dict(result)
    return fields
