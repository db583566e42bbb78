"""Warns about two different handlers that share one projection's positions in this process."""

import inspect
import logging
import threading
from collections.abc import Hashable
from functools import partial
from typing import Any, Final

from exactlog.journal.projections.target import Handler

_log = logging.getLogger(__name__)

_lock: Final = threading.Lock()
_handlers: Final[dict[str, dict[Hashable, list[str]]]] = {}
"""The handlers that have run, by the projection's name and the identity of its positions."""


def note_handler(name: str, positions: Hashable, handle: Handler) -> None:
    """Record that a handler runs, and log a warning once if another one has used these positions."""
    label = _label_of(handle)
    with _lock:
        known = _handlers.setdefault(name, {}).setdefault(positions, [label])
        if label in known:
            return
        known.append(label)
    _log.warning(
        "projection %s runs with the handlers %s and %s, which share its positions, so each misses the events that the "
        "other applies; give each handler its own projection name",
        name,
        known[0],
        label,
    )


def forget_handlers(name: str) -> None:
    """Allow another handler, after a step at which users replace theirs: a failure, a retry, a rebuild or a delete."""
    with _lock:
        _handlers.pop(name, None)


def _label_of(handle: Any) -> str:  # noqa: ANN401  any callable
    """Name a handler's code. Several workers may each have their own closure or instance of it."""
    if isinstance(handle, partial):
        return _label_of(handle.func)
    if inspect.ismethod(handle):
        owner = handle.__self__ if isinstance(handle.__self__, type) else type(handle.__self__)
        return f"{owner.__module__}.{owner.__qualname__}.{handle.__name__}"
    named = handle if hasattr(handle, "__qualname__") else type(handle)
    label = f"{named.__module__}.{named.__qualname__}"
    if inspect.isfunction(named) and named.__name__ == "<lambda>":
        return f"{label} (line {named.__code__.co_firstlineno})"
    return label
