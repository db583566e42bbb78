"""Searches lists of named things, and divides them into pages."""

from collections.abc import Callable, Sequence

from msgspec import UNSET, UnsetType

from exactlog.http.models import ListQuery


def name_matches(name: str, search: str) -> bool:
    """Return whether the name contains the search text, in any case."""
    return not search or search.casefold() in name.casefold()


def page_of[T](
    items: Sequence[T], query: ListQuery, name_of: Callable[[T], str]
) -> tuple[list[T], str | UnsetType | None]:
    """Return a page of items that are sorted by name, and the next cursor, which is the page's last name."""
    rest = [item for item in items if name_matches(name_of(item), query.search)]
    if query.cursor:
        rest = [item for item in rest if name_of(item) > query.cursor]
    if query.limit is UNSET:
        return rest, UNSET
    return rest[: query.limit], name_of(rest[query.limit - 1]) if len(rest) > query.limit else None
