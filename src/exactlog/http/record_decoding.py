"""Decodes the keys and values that name a schema of the broker's own registry, for the API and the console."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from exactlog.core.model.errors import ExactlogError
from exactlog.core.schemas.framing import SchemaKey, id_header, read_schema_key
from exactlog.core.schemas.state import Source
from exactlog.http.caller import Caller
from exactlog.http.limits import MIB
from exactlog.http.models import Decoded
from exactlog.http.operations.log_scan import Found

CONTENT_BYTES_MAX: Final = MIB
"""The size of the largest key or value that is decoded."""
PAGE_BYTES_MAX: Final = 32 * MIB
"""The amount of JSON after which the rest of a page is not decoded."""


class DecodedParts(NamedTuple):
    """A record's decoded key and value. Each is unset unless it names a schema."""

    key: Decoded | UnsetType = UNSET
    value: Decoded | UnsetType = UNSET


class _Framed(NamedTuple):
    key: SchemaKey
    content: bytes
    header: bytes | None


async def decode_records(caller: Caller, found: Sequence[Found]) -> list[DecodedParts]:
    """Return the decoded parts of each record. A failure is reported in the part, and never fails the read."""
    registry = caller.services.schemas
    framed = [] if registry is None else [_framed(each, is_key=is_key) for each in found for is_key in (True, False)]
    if registry is None or not any(framed):
        return [DecodedParts()] * len(found)
    from exactlog.http.registry.permissions import Permissions  # noqa: PLC0415  only a registry needs it

    try:
        state = await registry.current()
    except ExactlogError as error:
        parts = [UNSET if each is None else _failure(each, error) for each in framed]
    else:
        sources, permissions = {}, Permissions(caller, state)
        for key in {each.key for each in framed if each is not None}:
            versions = state.with_id(key) if isinstance(key, int) else state.with_guid(key)
            if versions and permissions.may_read(versions):
                with suppress(ExactlogError):  # It has lost a reference, so the registry cannot serve it either.
                    sources[key] = state.source(versions[0].schema)
        parts = await asyncio.to_thread(_decode_all, framed, sources)
    return [DecodedParts(*pair) for pair in zip(parts[::2], parts[1::2], strict=True)]


def _framed(found: Found, *, is_key: bool) -> _Framed | None:
    content = found.record.key if is_key else found.record.value
    if content is None or found.batch.is_control:
        return None
    header = id_header(found.record.headers, is_key=is_key)
    named = read_schema_key(content if header is None else header)
    # A small number in eight bytes starts like id 0.
    return (
        None
        if named is None or (header is None and (content[0] or not named[0]))
        else _Framed(named[0], content, header)
    )


def _decode_all(framed: Sequence[_Framed | None], sources: Mapping[SchemaKey, Source]) -> list[Decoded | UnsetType]:
    from exactlog.schemas.values.resolver import Resolver  # noqa: PLC0415  only a registry needs these
    from exactlog.schemas.values.writers import decode_to_json  # noqa: PLC0415

    resolver, size = Resolver(sources.get), 0
    parts: list[Decoded | UnsetType] = []
    for each in framed:
        if each is None:
            parts.append(UNSET)
        elif each.key not in sources:
            parts.append(_failure(each, "the registry has no such schema, or you may not read it"))
        elif len(each.content) > CONTENT_BYTES_MAX or size > PAGE_BYTES_MAX:
            parts.append(_failure(each, "it or its page is too large to decode here; use exactlog consume --registry"))
        else:
            try:
                schema, payload = resolver.open(each.content, each.header)
                text = msgspec.json.format(decode_to_json(schema.writer, payload), indent=-1)  # An event is one line.
            except ExactlogError as error:
                parts.append(_failure(each, error))
            else:
                size += len(text)
                parts.append(Decoded(_shown_id(each), msgspec.Raw(text), None))
    return parts


def _failure(framed: _Framed, reason: object) -> Decoded:
    return Decoded(_shown_id(framed), msgspec.Raw(b"null"), str(reason))


def _shown_id(framed: _Framed) -> int | str:
    return framed.key if isinstance(framed.key, int) else str(framed.key)
