"""Builds an error response to any request, with the error in every error field.

The response is derived from the message schemas. Each request entry (topic, partition, group and so on) gets a response
entry with the same key, so that the client finds the error wherever it looks.
"""

from functools import cache
from typing import Any, Final

from msgspec import Struct

from exactlog.core.codec.message_schema import (
    ArrayOf,
    FieldSchema,
    Message,
    Structure,
    StructureOf,
    WireType,
    fields_of,
)
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResult,
)
from exactlog.core.protocol.messages.create_acls import AclCreationResult, CreateAclsRequest
from exactlog.core.protocol.messages.delete_acls import DeleteAclsFilterResult, DeleteAclsRequest

_ERRORS: Final = frozenset({"error_code", "partition_error_code"})

# Maps each key field of a response entry to its alternative name in the request.
_KEYS: Final = {
    "group_id": "group_id",
    "group_instance_id": "group_instance_id",
    "index": "index",
    "key": "key",
    "member_id": "member_id",
    "name": "name",
    "partition": "partition",
    "partition_id": "partition",
    "partition_index": "partition",
    "producer_id": "producer_id",
    "resource_name": "resource_name",
    "resource_type": "resource_type",
    "topic": "topic",
    "topic_id": "topic_id",
    "topic_name": "topic_name",
    "transactional_id": "transactional_id",
    "user": "name",
}

# Fields that are set to -1, because their schema default would look like a real value.
_NOTHING: Final = dict.fromkeys(
    ("base_offset", "committed_offset", "high_watermark", "low_watermark", "node_id", "producer_epoch"), -1
)

_NO_LEADER: Final = {"leader_id": -1, "leader_epoch": -1}

_ERRORS_OF_FETCH_SESSIONS: Final = frozenset(
    {
        ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
        ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
        ErrorCode.INVALID_FETCH_SESSION_EPOCH,
    }
)


class Rejection(Struct, frozen=True):
    """The error to return, and the API version of the response."""

    error_code: ErrorCode
    message: str
    version: int


def reject(request: Message, rejection: Rejection) -> Message:
    """Build a response that has the error in every error code and error message field.

    A Fetch that lists partitions gets the error only per partition. Its top-level code is for session errors, and
    clients ignore the partitions if it is set.
    """
    is_fetch_session_error = rejection.error_code in _ERRORS_OF_FETCH_SESSIONS
    values = _values(APIS[request.api_key].response, request, rejection)
    if request.api_key == ApiKey.FETCH and values["responses"] and not is_fetch_session_error:
        values.pop("error_code", None)
    failure: dict[str, Any] = {"error_code": rejection.error_code, "error_message": rejection.message}
    match request:  # the entries of these responses do not repeat a key of one request array
        case CreateAclsRequest():
            values["results"] = (AclCreationResult(**failure),) * len(request.creations)
        case DeleteAclsRequest():
            values["filter_results"] = (DeleteAclsFilterResult(**failure),) * len(request.filters)
        case AlterUserScramCredentialsRequest():
            users = [each.name for each in request.deletions] + [each.name for each in request.upsertions]
            values["results"] = tuple(
                AlterUserScramCredentialsResult(user=user, **failure) for user in dict.fromkeys(users)
            )
        case _:
            pass
    return APIS[request.api_key].response(**values)


def _values(structure: type[Structure], requested: object, rejection: Rejection) -> dict[str, Any]:
    """Return the fields of a response structure that differ from their defaults."""
    values: dict[str, Any] = {}
    for field in _fields(structure, rejection.version):
        if field.name in _ERRORS:
            values[field.name] = rejection.error_code
        elif field.name == "error_message":
            values[field.name] = rejection.message
        elif field.name in _NOTHING:
            values[field.name] = _NOTHING[field.name]
        elif field.name == "current_leader" and isinstance(field.type, StructureOf):
            values[field.name] = field.type.structure(**_NO_LEADER)
        elif isinstance(field.type, ArrayOf) and isinstance(field.type.element, StructureOf):
            values[field.name] = _entries(field.type.element.structure, requested, rejection)
    return values


def _entries(structure: type[Structure], requested: object, rejection: Rejection) -> tuple[Structure, ...]:
    """Build one response entry per request entry, or none if this kind of entry has no error field."""
    if not isinstance(requested, Structure) or not _has_error_field(structure, rejection.version):
        return ()
    for field in _fields(type(requested), rejection.version):
        if isinstance(field.type, ArrayOf):
            keys = _shared_keys(structure, field.type.element, rejection.version)
            if keys:
                named = getattr(requested, field.name) or ()
                return tuple(
                    structure(**_values(structure, one, rejection), **{key: _read(one, name) for key, name in keys})
                    for one in named
                )
    return ()


@cache
def _has_error_field(structure: type[Structure], version: int) -> bool:
    return any(
        field.name in _ERRORS
        or (
            isinstance(field.type, ArrayOf)
            and isinstance(field.type.element, StructureOf)
            and _has_error_field(field.type.element.structure, version)
        )
        for field in _fields(structure, version)
    )


@cache
def _shared_keys(response: type[Structure], requested: WireType, version: int) -> tuple[tuple[str, str | None], ...]:
    """Return an entry's key as (response field, request field) pairs. None means the request entry is a scalar."""
    keys = {field.name: field for field in _fields(response, version) if field.name in _KEYS}
    if not isinstance(requested, StructureOf):
        return tuple((name, None) for name, field in keys.items() if field.type == requested)[:1]
    request_fields = {field.name for field in _fields(requested.structure, version)}
    pairs = ((name, name if name in request_fields else _KEYS[name]) for name in keys)
    return tuple((name, request_name) for name, request_name in pairs if request_name in request_fields)


def _read(requested: object, name: str | None) -> Any:  # noqa: ANN401  the value of any field
    return requested if name is None else getattr(requested, name)


def _fields(structure: type[Structure], version: int) -> list[FieldSchema]:
    return [field for field in fields_of(structure) if version in field.versions]
