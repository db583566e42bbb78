"""The definition of a projection: its name, events, handlers and rules for failures."""

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.projection_format import VERSION, Header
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
