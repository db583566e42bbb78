"""Renders the console's templates, and builds its links and redirects."""

import gc
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, partial
from typing import Any, Final
from urllib.parse import urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from msgspec import Struct
from starlette.responses import HTMLResponse, RedirectResponse, Response

from exactlog import __version__
from exactlog.core.group.limits import purpose_label
from exactlog.core.group.pass_format import PASS_HEADER
from exactlog.core.group.retry_format import retry_error_in, retry_step_of
from exactlog.core.model.authorization import ANONYMOUS
from exactlog.http.console import change_events, charts, formats
from exactlog.http.console.rights import Rights
from exactlog.http.console.topic_settings import in_words
from exactlog.http.exchange import Exchange, convert
from exactlog.http.models import Input, Limit, Name, ShortText, TopicName
from exactlog.http.operations.letter_index import dead_letter_in
from exactlog.http.problems import ProblemError, invalid

ROWS: Final = 50
OPENING_WAIT_S: Final = 0.5
"""How long a page waits for its partitions to open. Its next refresh shows the rest."""


class IdQuery(Input, frozen=True):
    """Names a group or a transactional id. They are not in the path, because a browser rewrites segments like `..`."""

    id: Name


class ListQuery(Input, frozen=True):
    """The search text, order and page number of a list. `sort` names a column, with `-` in front for descending."""

    search: ShortText = ""
    sort: ShortText = ""
    page: Limit = 1


class ListPage[T](Struct, frozen=True):
    """One page of a list of `total` items. Pages are numbered from 1."""

    items: Sequence[T]
    number: int
    last: int
    total: int


def sort_rows[T](rows: Iterable[T], sort: str, keys: Mapping[str, Callable[[T], Any]]) -> list[T]:
    """Sort rows as a `ListQuery` says, or keep their order if it names no column."""
    if not sort:
        return list(rows)
    key = keys.get(sort.removeprefix("-"))
    if key is None:
        raise invalid(f"this list cannot be sorted by {sort}", f"Use one of {', '.join(keys)}.")
    return sorted(rows, key=key, reverse=sort.startswith("-"))


def paginate[T](items: Sequence[T], number: int) -> ListPage[T]:
    """Return a page of the items, or the last one if the list has become shorter."""
    last = max(1, -(-len(items) // ROWS))
    number = min(number, last)
    return ListPage(items[(number - 1) * ROWS : number * ROWS], number, last, len(items))


def topic_name(exchange: Exchange) -> str:
    """Return the validated topic name in the request's path."""
    name: str = convert(exchange.path["topic"], TopicName, "topic")
    return name


def render(exchange: Exchange, template: str, **values: object) -> Response:
    """Respond with a page."""
    principal = exchange.caller.identity.principal
    user = None if principal == ANONYMOUS else principal.removeprefix("User:")
    page = _environment().get_template(f"{template}.html")
    has_registry = exchange.caller.services.schemas is not None

    def typed(field: str, initial: object = None) -> object:
        """Return what the user entered into a returned form, or else the field's initial value."""
        if exchange.rejection is not None:
            return exchange.fields.get(field, "")
        return "" if initial is None else initial

    response = HTMLResponse(
        page.render(
            values,
            url=partial(_url, _root(exchange)),
            user=user,
            now_ms=exchange.caller.services.clock.now_ms(),
            has_registry=has_registry,
            may=Rights(exchange.caller),
            new_token=exchange.server.submissions.new_token,
            rejection=exchange.rejection,
            is_posted=exchange.scope["method"] == "POST",
            typed=typed,
        )
    )
    gc.collect(0)  # Jinja's macros leave cycles that hold the page's records, and a broker otherwise collects rarely.
    return response


def redirect(exchange: Exchange, path: str, **parameters: object) -> Response:
    """Send the browser to a page after a form, so that a reload does not repeat the action."""
    return RedirectResponse(_url(_root(exchange), path, **parameters), 303)


def error_page(exchange: Exchange, error: ProblemError) -> Response:
    """Render an error for a browser."""
    response = render(exchange, "error", problem=error.problem)
    response.status_code = error.problem.status
    response.headers.update(error.headers)
    return response


def _root(exchange: Exchange) -> str:
    """Return the address of the overview. Without a known prefix it is relative, which works behind any proxy."""
    if prefix := exchange.scope.get("root_path"):
        return f"{prefix}/"
    return "../" * (exchange.scope["raw_path"].count(b"/") - 1) or "./"


def _url(root: str, path: str, /, **parameters: object) -> str:
    """Build a link. Parameters that are None or empty are omitted, and `start` is written as `from`."""
    given = {
        "from" if name == "start" else name: value for name, value in parameters.items() if value not in {None, ""}
    }
    address = root + path.removeprefix("/")
    return f"{address}?{urlencode(given)}" if given else address


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=PackageLoader(__package__),
        autoescape=True,
        undefined=StrictUndefined,
        auto_reload=False,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    filters = (
        formats.number,
        formats.short_number,
        formats.size,
        formats.duration,
        formats.time,
        formats.content,
        formats.readable,
        in_words,
        change_events.summary,
    )
    environment.filters.update({function.__name__: function for function in filters})
    environment.globals.update(version=__version__, missing=formats.MISSING, charts=charts)
    environment.globals.update(purpose_label=purpose_label, retry_step_of=retry_step_of, dead_letter_in=dead_letter_in)
    environment.globals.update(retry_error_in=retry_error_in, PASS_HEADER=PASS_HEADER)
    return environment
