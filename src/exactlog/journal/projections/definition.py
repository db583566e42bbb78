"""The definition of a projection: its name, events, handlers and rules for failures."""

from msgspec import Struct

from exactlog.journal.projections.target import Handler
from exactlog.journal.scans.event_feed import EventFeed


class Definition(Struct, frozen=True, kw_only=True):
    """The validated arguments of `Journals.projection`.

    Attributes:
        selection: filters and decodes the events, exactly as `subscribe` does.
    """

    name: str
    topic: str
    selection: EventFeed
    handle: Handler
    forget: Handler | None
    attempts: int
    sets_aside: bool
