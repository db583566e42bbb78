"""Decodes the keys and values that name a schema of the broker's own registry, for display and for searches."""

import asyncio
from collections.abc import Sequence
from functools import cached_property
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from exactlog.core.model.errors import ExactlogError
from exactlog.core.record.record_format import Record
from exactlog.core.schemas.framing import SchemaKey, id_header, id_prefix, read_schema_key
from exactlog.core.schemas.rejections import RejectedError
from exactlog.core.schemas.schemas_format import Version
from exactlog.core.schemas.state import Source
from exactlog.http.caller import Caller
from exactlog.http.limits import MIB
from exactlog.http.models import Decoded
from exactlog.http.operations.log_scan import Found
from exactlog.http.schema_permissions import Permissions
from exactlog.schemas.values.resolver import Resolver, WriterName
from exactlog.schemas.values.writers import decode_to_json

CONTENT_BYTES_MAX: Final = MIB
"""The size of the largest key or value that is decoded."""
PAGE_BYTES_MAX: Final = 32 * MIB
"""The amount of JSON after which the rest of a page is not decoded."""

_INLINE_BYTES_MAX: Final = 4_096  # a search decodes larger content in a thread
_SIGNS_MAX: Final = 16
_TOO_LARGE: Final = "it or its page is too large to decode here; use exactlog consume --registry"


class DecodedParts(NamedTuple):
    """A record's decoded key and value. Each is unset unless it names a schema."""

    key: Decoded | UnsetType = UNSET
    value: Decoded | UnsetType = UNSET


class _Framed(NamedTuple):
    key: SchemaKey
    content: bytes
    header: bytes | None


class RecordDecoder:
    """Decodes for one request, with the schemas that its caller may read. A failure never fails the read."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._registry = caller.services.schemas
        self._sources: dict[SchemaKey, Source] = {}
        self._failures: dict[SchemaKey, str] = {}
        self._versions: dict[int | str, list[Version]] = {}
        self._resolver = Resolver(self._sources.get)

    @cached_property
    def signs(self) -> list[bytes]:
        """Byte strings of which a batch's records contain at least one, if any of them can be decoded."""
        if self._registry is None:
            return []
        state = self._registry.log.loaded
        if state is not None:
            starts = {id_prefix(each)[:-1] for each in state.ids()}
            if len(starts) <= _SIGNS_MAX:
                return [*starts, b"_schema_id"]
        return [b"\0"]

    def version_of(self, decoded: Decoded | UnsetType, subject: str) -> Version | None:
        """Return a readable version with the schema of a decoded part, from `subject` if that has one."""
        versions = [] if decoded is UNSET else self._versions.get(decoded.schema_id, [])
        return min(versions, key=lambda each: (each.subject != subject, each.deleted), default=None)

    async def json_of(self, record: Record, *, is_key: bool) -> bytes | None:
        """Return the JSON that is shown for a key or a value, or None if its stored bytes are shown."""
        framed = _framed(record, is_key=is_key)
        if framed is None:
            return None
        await self._load(framed.key)
        if len(framed.content) <= _INLINE_BYTES_MAX:
            decoded = self._decode(framed)
        else:
            decoded = await asyncio.to_thread(self._decode, framed)
        return None if decoded.error else bytes(decoded.json)

    async def decode_page(self, found: Sequence[Found]) -> list[DecodedParts]:
        """Return the decoded parts of each record."""
        if self._registry is None:
            return [DecodedParts()] * len(found)
        framed = [
            None if each.batch.is_control else _framed(each.record, is_key=is_key)
            for each in found
            for is_key in (True, False)
        ]
        if not any(framed):
            return [DecodedParts()] * len(found)
        for key in {each.key for each in framed if each is not None}:
            await self._load(key)
        parts = await asyncio.to_thread(self._decode_all, framed)
        return [DecodedParts(*pair) for pair in zip(parts[::2], parts[1::2], strict=True)]

    async def _load(self, key: SchemaKey) -> None:
        if key in self._sources or key in self._failures or self._registry is None:
            return
        try:
            state = await self._registry.current()
            permissions = Permissions(self._caller, state)
            versions = state.with_id(key) if isinstance(key, int) else state.with_guid(key)
            if readable := [each for each in versions if permissions.may_read([each])]:
                self._versions[_shown_id(key)] = readable
                self._sources[key] = state.source(readable[0].schema)
                await asyncio.to_thread(self._resolver.writer, WriterName(key))  # this may run protoc, and is cached
        except (ExactlogError, RejectedError) as error:
            self._failures[key] = str(error)

    def _decode_all(self, framed: Sequence[_Framed | None]) -> list[Decoded | UnsetType]:
        parts: list[Decoded | UnsetType] = []
        size = 0
        for each in framed:
            if each is None:
                parts.append(UNSET)
                continue
            decoded = _failure(each, _TOO_LARGE) if size > PAGE_BYTES_MAX else self._decode(each)
            size += len(decoded.json)
            parts.append(decoded)
        return parts

    def _decode(self, framed: _Framed) -> Decoded:
        if framed.key in self._failures:
            return _failure(framed, self._failures[framed.key])
        if framed.key not in self._sources:
            return _failure(framed, "the registry has no such schema, or you may not read it")
        if len(framed.content) > CONTENT_BYTES_MAX:
            return _failure(framed, _TOO_LARGE)
        try:
            schema, payload = self._resolver.open(framed.content, framed.header)
            text = msgspec.json.format(decode_to_json(schema.writer, payload), indent=-1)  # An event is one line.
        except ExactlogError as error:
            return _failure(framed, error)
        return Decoded(_shown_id(framed.key), msgspec.Raw(text), None)


async def decode_records(caller: Caller, found: Sequence[Found]) -> list[DecodedParts]:
    """Return the decoded parts of each record."""
    return await RecordDecoder(caller).decode_page(found)


def _framed(record: Record, *, is_key: bool) -> _Framed | None:
    content = record.key if is_key else record.value
    if content is None:
        return None
    header = id_header(record.headers, is_key=is_key)
    named = read_schema_key(content if header is None else header)
    if named is None or (header is None and (content[0] or not named[0])):  # a small long starts like id 0
        return None
    return _Framed(named[0], content, header)


def _failure(framed: _Framed, reason: object) -> Decoded:
    return Decoded(_shown_id(framed.key), msgspec.Raw(b"null"), str(reason))


def _shown_id(key: SchemaKey) -> int | str:
    return key if isinstance(key, int) else str(key)
