"""Encodes the JSON of keys and values with the schemas of the broker's own registry."""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import EncodeError, NotFoundError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.schemas.framing import KEY_ID_HEADER, VALUE_ID_HEADER
from exactlog.core.schemas.rejections import RejectedError
from exactlog.http.caller import Caller
from exactlog.http.models import Encoded, RecordInput
from exactlog.http.problems import invalid
from exactlog.http.record_json import new_record
from exactlog.http.schema_permissions import Permissions
from exactlog.schemas.values.registration import Encoder, RegisteredSchema
from exactlog.schemas.values.value_types import UnsupportedSchemaError

_ID_HEADERS: Final = {"key": KEY_ID_HEADER, "value": VALUE_ID_HEADER}


class TypedPart(NamedTuple):
    """The `key` or `value` of the record at `position`, and the subject whose latest version encodes it."""

    position: int
    part: str
    subject: str


async def new_records(caller: Caller, inputs: Sequence[RecordInput], topics: Sequence[str]) -> list[NewRecord]:
    """Convert the records of a request. `topics` has the topic of each."""
    typed = []
    for position, each in enumerate(inputs):
        if isinstance(each.key, Encoded) and len(each.key.typed):
            typed.append(TypedPart(position, "key", f"{topics[position]}-key"))
        if isinstance(each.value, Encoded) and len(each.value.typed):
            typed.append(TypedPart(position, "value", f"{topics[position]}-value"))
    return await encode_parts(caller, [new_record(each) for each in inputs], typed, is_json=True)


async def encode_parts(
    caller: Caller, records: list[NewRecord], typed: Sequence[TypedPart], *, is_json: bool
) -> list[NewRecord]:
    """Return the records with these parts encoded. `is_json` says that even a single string is quoted."""
    if not typed:
        return records
    encoders = {subject: await _encoder(caller, subject) for subject in {each.subject for each in typed}}

    def encode_all() -> list[NewRecord]:
        encoded = list(records)
        for position, part, subject in typed:
            record = encoded[position]
            try:
                content = encoders[subject].encode(getattr(record, part), is_json=is_json)
            except EncodeError as error:
                where = f" of records[{position}]" if len(records) > 1 else ""
                raise EncodeError(
                    f"the {part}{where} does not fit {subject}: {error}", hint="Nothing was written."
                ) from error
            # An id header would hide the new prefix.
            headers = tuple(each for each in record.headers if each[0] != _ID_HEADERS[part])
            encoded[position] = replace(record, headers=headers, **{part: content})
        return encoded

    return await asyncio.to_thread(encode_all)


async def _encoder(caller: Caller, subject: str) -> Encoder:
    registry = caller.services.schemas
    if registry is None:
        raise invalid("typed keys and values need the schema registry", "Set schema.registry.enable=true.")
    state = await registry.current()
    Permissions(caller, state).require(Operation.DESCRIBE, subject)
    latest = state.latest(subject)
    if latest is None:
        raise NotFoundError(f"the schema registry has no subject {subject}", hint="Register its schema first.")
    try:
        schema = RegisteredSchema(latest.id, state.source(latest.schema))
        return await asyncio.to_thread(schema.encoder, registry.validate)
    except (UnsupportedSchemaError, RejectedError) as error:
        raise invalid(f"cannot write with subject {subject}: {error}") from error
