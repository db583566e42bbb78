"""The pages that show, compare, register, configure and delete the schema registry's subjects."""

import asyncio
import re
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from starlette.responses import Response

from exactlog.client.registry import quote_subject
from exactlog.core.model.errors import NotFoundError
from exactlog.core.schemas.schema_text import differences, laid_out
from exactlog.core.schemas.schemas_format import LEVELS, POLICIES, Number, Schema, SchemaType, Version
from exactlog.core.schemas.state import RegistryState
from exactlog.core.schemas.subjects import guarding_topic
from exactlog.http.console.rendering import IdQuery, ListQuery, paginate, redirect, render, sort_rows
from exactlog.http.exchange import Exchange, Handler
from exactlog.http.models import Input, Limit, Name, ShortText
from exactlog.http.operations.listing import name_matches
from exactlog.http.problems import invalid
from exactlog.http.registry.serving import change
from exactlog.http.schema_permissions import Permissions

_INDENTED_LENGTH_MAX: Final = 50_000  # Python indents slowly, and this runs on the event loop
_REFERENCE: Final = re.compile(r"([^=]+)=(.+):([0-9]{1,10})")


class _SubjectQuery(IdQuery, frozen=True):
    version: Number | None = None
    page: Limit = 1
    saved: bool = False


class _CompareQuery(IdQuery, frozen=True):
    old: Number
    new: Number


class _DraftQuery(Input, frozen=True):
    id: ShortText = ""


class _SchemaForm(Input, frozen=True):
    subject: Name
    schema: str = ""
    type: SchemaType = "AVRO"
    references: str = ""


class _ConfigForm(Input, frozen=True):
    level: ShortText = ""
    policy: ShortText = ""


class _DeleteForm(Input, frozen=True):
    permanent: bool = False


async def _subjects(exchange: Exchange) -> Response:
    query, state = exchange.query(ListQuery, is_form=True), await _state(exchange)
    permissions = Permissions(exchange.caller, state)
    names = [name for name in state.subjects(deleted=True) if name_matches(name, query.search)]

    def versions_of(name: str) -> list[Version]:
        return state.versions(name) or state.versions(name, deleted=True)

    orders: dict[str, Callable[[str], object]] = {
        "name": str,
        "type": lambda name: versions_of(name)[-1].schema.type,
        "versions": lambda name: len(versions_of(name)),
        "id": lambda name: versions_of(name)[-1].id,
        "level": state.level,
    }
    page = paginate(sort_rows(filter(permissions.may_describe, names), query.sort, orders), query.page)
    return render(exchange, "subjects", query=query, page=page, rows=list(map(versions_of, page.items)), state=state)


async def _versions(exchange: Exchange, subject: str) -> list[Version]:
    """Return the versions that the user may read, newest first."""
    state = await _state(exchange)
    permissions = Permissions(exchange.caller, state)
    versions = state.versions(subject, deleted=True)
    permissions.require_read(subject, versions)
    if not versions:
        raise NotFoundError(f"subject {subject} does not exist")
    return [each for each in reversed(versions) if permissions.may_read([each])]


def _choose(versions: list[Version], number: int | None) -> Version:
    """Return a version, by default the newest that is not deleted."""
    named = [each for each in versions if number in {None, each.version}]
    if not named:
        raise NotFoundError(f"subject {versions[0].subject} has no version {number}")
    return next((each for each in named if not each.deleted), named[0])


async def _subject(exchange: Exchange) -> Response:
    caller = exchange.caller
    query = exchange.query(_SubjectQuery)
    versions = await _versions(exchange, query.id)
    shown = _choose(versions, query.version)
    topic = guarding_topic(query.id)
    return render(
        exchange,
        "subject",
        shown=shown,
        text=_readable(shown.schema),
        page=paginate(versions, query.page),
        state=await _state(exchange),
        query=query,
        numbers=[each.version for each in versions],
        levels=LEVELS,
        policies=POLICIES,
        topic=topic if caller.services.topics.by_name(topic) and caller.may_describe(topic) else None,
    )


async def _compare(exchange: Exchange) -> Response:
    query = exchange.query(_CompareQuery)
    versions = await _versions(exchange, query.id)
    schemas = [_choose(versions, number).schema for number in (query.old, query.new)]
    lines = await asyncio.to_thread(differences, *schemas)
    return render(exchange, "subject_comparison", query=query, lines=lines, numbers=[each.version for each in versions])


async def _draft(exchange: Exchange) -> Response:
    form = _SchemaForm(subject="")
    if subject := exchange.query(_DraftQuery).id:
        schema = _choose(await _versions(exchange, subject), None).schema
        references = "\n".join(f"{each.name}={each.subject}:{each.version}" for each in schema.references)
        form = _SchemaForm(subject=subject, schema=_readable(schema), type=schema.type, references=references)
    return render(exchange, "subject_draft", form=form)


async def _register(exchange: Exchange) -> Response:
    form = exchange.form(_SchemaForm)
    subject = form.subject.strip()
    references = [_reference(line.strip()) for line in form.references.splitlines() if line.strip()]
    body = {"schema": form.schema.replace("\r\n", "\n"), "schemaType": form.type, "references": references}
    reply = await change(exchange.caller, "POST", f"/subjects/{quote_subject(subject)}/versions", body)
    found = msgspec.json.decode(reply)
    return redirect(exchange, "/registry/subject", id=found["subject"], version=found["version"], saved="true")


def _reference(line: str) -> dict[str, object]:
    match = _REFERENCE.fullmatch(line)
    if match is None:
        raise invalid(f"The reference {line} is not of the form NAME=SUBJECT:VERSION.")
    return {"name": match[1], "subject": match[2], "version": int(match[3])}


async def _configure(exchange: Exchange) -> Response:
    subject = exchange.query(IdQuery).id
    form = exchange.form(_ConfigForm)
    body = {"compatibility": form.level, "compatibilityPolicy": form.policy}
    await change(exchange.caller, "PUT", f"/config/{quote_subject(subject)}", body)
    return redirect(exchange, "/registry/subject", id=subject, saved="true")


async def _confirm_deletion(exchange: Exchange) -> Response:
    query = exchange.query(_SubjectQuery)
    shown = _choose(await _versions(exchange, query.id), query.version)
    return render(exchange, "subject_deletion", query=query, is_permanent=shown.deleted)


async def _delete(exchange: Exchange) -> Response:
    query = exchange.query(_SubjectQuery)
    form = exchange.form(_DeleteForm)
    path = f"/subjects/{quote_subject(query.id)}"
    if query.version is not None:
        path += f"/versions/{query.version}"
    await change(exchange.caller, "DELETE", path, query=f"permanent={form.permanent}")
    if (await _state(exchange)).versions(query.id, deleted=True):
        return redirect(exchange, "/registry/subject", id=query.id, saved="true")
    return redirect(exchange, "/registry")


async def _state(exchange: Exchange) -> RegistryState:
    registry = exchange.caller.services.schemas
    return RegistryState() if registry is None else await registry.current()


def _readable(schema: Schema) -> str:
    return laid_out(schema) if len(schema.text) <= _INDENTED_LENGTH_MAX else schema.text


ROUTES: Final[Sequence[tuple[str, str, Handler]]] = (
    ("GET", "/registry", _subjects),
    ("GET", "/registry/subject", _subject),
    ("POST", "/registry/subject", _configure),
    ("GET", "/registry/compare", _compare),
    ("GET", "/registry/register", _draft),
    ("POST", "/registry/register", _register),
    ("GET", "/registry/delete", _confirm_deletion),
    ("POST", "/registry/delete", _delete),
)
