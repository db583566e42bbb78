"""The pages that list the schema registry's subjects, and show their versions."""

from collections.abc import Sequence
from typing import Final

from starlette.responses import Response

from exactlog.core.model.errors import NotFoundError
from exactlog.core.schemas.json_layout import indented
from exactlog.core.schemas.schemas_format import Schema
from exactlog.core.schemas.state import RegistryState
from exactlog.core.schemas.subjects import guarding_topic
from exactlog.http.console.rendering import IdQuery, ListQuery, paginate, render
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.models import Limit
from exactlog.http.operations.listing import name_matches
from exactlog.http.registry.permissions import Permissions

_INDENTED_LENGTH_MAX: Final = 50_000  # Python indents slowly, and this runs on the event loop


class _SubjectQuery(IdQuery, frozen=True):
    version: Limit | None = None
    page: Limit = 1


async def _subjects(exchange: Exchange) -> Response:
    query, state = exchange.query(ListQuery, is_form=True), await _state(exchange)
    permissions = Permissions(exchange.caller, state)
    names = [name for name in state.subjects(deleted=True) if name_matches(name, query.search)]
    page = paginate(list(filter(permissions.may_describe, names)), query.page)
    rows = [(state.versions(name) or state.versions(name, deleted=True)) for name in page.items]
    return render(exchange, "subjects", query=query, page=page, rows=rows, state=state)


async def _subject(exchange: Exchange) -> Response:
    caller, query, state = exchange.caller, exchange.query(_SubjectQuery), await _state(exchange)
    permissions, versions = Permissions(caller, state), state.versions(query.id, deleted=True)
    permissions.require_read(query.id, versions)
    versions = [each for each in reversed(versions) if permissions.may_read([each])]
    named = [each for each in versions if query.version in {None, each.version}]
    if not named:
        missing = "does not exist" if query.version is None else f"has no version {query.version}"
        raise NotFoundError(f"subject {query.id} {missing}")
    shown = next((each for each in named if not each.deleted), named[0])
    topic = guarding_topic(query.id)
    return render(
        exchange,
        "subject",
        shown=shown,
        text=_readable(shown.schema),
        page=paginate(versions, query.page),
        state=state,
        topic=topic if caller.services.topics.by_name(topic) and caller.may_describe(topic) else None,
    )


async def _state(exchange: Exchange) -> RegistryState:
    registry = exchange.caller.services.schemas
    return RegistryState() if registry is None else await registry.current()


def _readable(schema: Schema) -> str:
    is_laid_out = schema.type != "PROTOBUF" and len(schema.text) <= _INDENTED_LENGTH_MAX
    return indented(schema.text) if is_laid_out else schema.text


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (
    ("GET", "/registry", _subjects),
    ("GET", "/registry/subject", _subject),
)
