"""The definition of a projection: its name, events, handlers and rules for failures."""

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.projection_format import VERSION, Header
from exactlog.journal.projections.target import Handler
from exactlog.journal.scans.event_feed import EventFeed, SubscribedEvent

_log = logging.getLogger(__name__)


class MissingForget:
    """The default `forget` handler. It warns only once, because an application may purge journals all day.

    A saga or an outbox gets no warning, because it has no view that could keep a journal's data.
    """

    def __init__(self, name: str, *, has_view: bool) -> None:
        self._name = name
        self._must_warn = has_view

    def __call__(self, event: SubscribedEvent, _target: object) -> None:
        """See `Handler`."""
        if self._must_warn:
            self._must_warn = False
            _log.warning(
                "projection %s has no `forget` handler, so it keeps what it has derived from the removed events of "
                "journal %r and of later ones; if that is intended, pass a handler that does nothing",
                self._name,
                event.key_id,
            )


class Definition(Struct, frozen=True, kw_only=True):
    """The validated arguments of `Journals.projection`.

    Attributes:
        selection: filters and decodes the events, exactly as `subscribe` does.
        handler_block: surrounds the calls of handlers, so that their writes outside the transaction are noticed.
    """

    name: str
    topic: str
    selection: EventFeed
    handle: Handler
    forget: Handler
    handler_block: Callable[[], AbstractContextManager[None]]
    attempts: int
    wait_on: tuple[type[BaseException], ...]
    sets_aside: bool
    starts_at_end: bool

    def new_header(self) -> Header:
        """Return the header of a projection that starts at offset 0."""
        return Header(VERSION, self.topic, classes=tuple(sorted(self.selection.handled)))

    def updated_header(self, stored: Header, *, accepts_loss: bool) -> Header:
        """Add the handled classes to a stored header. Unknown ones stay, because a newer worker may handle them."""
        classes = set(self.selection.handled)
        if not accepts_loss:
            classes |= set(stored.classes) - self.selection.listed
        return replace(stored, version=VERSION, classes=tuple(sorted(classes)))
