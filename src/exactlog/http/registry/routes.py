"""The operations of Confluent's REST API. Each returns a value to encode as JSON, or text to send as it is."""

import base64
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final
from uuid import UUID

from exactlog.broker.security.audit import HTTP
from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import ExactlogError, OutcomeUnknownError
from exactlog.core.schemas import rules
from exactlog.core.schemas.limits import MIB
from exactlog.core.schemas.rejections import Code, RejectedError
from exactlog.core.schemas.schemas_format import SCHEMA_TYPES, Schema, Version
from exactlog.http.problems import ProblemError, invalid
from exactlog.http.registry.calls import Call, SchemaBody

Route = tuple[str, str, Callable[[Call], Awaitable[object]]]

_BASE64: Final = re.compile(r"[A-Za-z0-9+/=]+")
_LISTED_BYTES_MAX: Final = 32 * MIB

# --- schemas ---


async def _schema(call: Call) -> object:
    found = _named_versions(call)[0]
    return {"id": found.id, **await _schema_fields(call, found.schema)}


async def _schema_text(call: Call) -> object:
    return await _text(call, _named_versions(call)[0].schema)


async def _schema_subjects(call: Call) -> object:
    return call.page(sorted({each.subject for each in _visible(call, _named_versions(call))}))


async def _schema_versions(call: Call) -> object:
    pairs = sorted((each.subject, each.version) for each in _visible(call, _named_versions(call)))
    return [{"subject": subject, "version": number} for subject, number in call.page(pairs)]


async def _schemas(call: Call) -> object:
    deleted, first = call.flag("deleted"), -1 if call.flag("latestOnly") else 0
    found = call.page(
        [each for name in _subject_names(call) for each in call.state.versions(name, deleted=deleted)[first:]]
    )
    if sum(len(each.schema.text) for each in found) > _LISTED_BYTES_MAX:
        raise invalid(f"the schemas have more than {_LISTED_BYTES_MAX} bytes", "List them with offset and limit.")
    return [await _version_fields(call, each) for each in found]


async def _last_id(call: Call) -> object:
    return {"id": await call.registry.last_id()}


async def _skip_id(call: Call) -> object:
    call.permissions.require(Operation.ALTER_CONFIGS, None)
    with _audited(call, "skip-schema-id", None) as details:
        details.update(id=await call.registry.skip_id())
    return details


async def _types(_: Call) -> object:
    return SCHEMA_TYPES


async def _contexts(_: Call) -> object:
    return ["."]


def _named_versions(call: Call) -> list[Version]:
    """Return the versions with the id or the GUID in the path. Those of the `subject` parameter come first."""
    text, versions = call.path.get("id") or call.path["guid"], []
    with suppress(ValueError):
        versions = call.state.with_id(int(text)) if "id" in call.path else call.state.with_guid(UUID(text))
    if not versions:
        raise RejectedError(Code.SCHEMA_NOT_FOUND, f"Schema {text} not found.")
    versions.sort(key=lambda each: each.subject != call.query.get("subject"))
    try:
        call.permissions.require_read(versions[0].subject, versions)
    except ProblemError as error:  # only the audit log may name the subject, because anyone can count through the ids
        detail = f"reading schema {text} needs describe on the topic of one of its subjects"
        hint = "An administrator can allow it with `exactlog acl add`."
        raise ProblemError(error.problem.status, "not-allowed", detail, hint=hint, headers=error.headers) from error
    return versions


def _visible(call: Call, versions: Sequence[Version]) -> list[Version]:
    deleted = call.flag("deleted")
    return [each for each in versions if (deleted or not each.deleted) and call.permissions.may_describe(each.subject)]


# --- subjects and versions ---


async def _subjects(call: Call) -> object:
    return call.page(_subject_names(call))


def _subject_names(call: Call) -> list[str]:
    prefix = call.query.get("subjectPrefix", "").removeprefix(":*:").removeprefix(":.:")
    only_deleted = call.flag("deletedOnly")
    return [
        name
        for name in call.state.subjects(deleted=call.flag("deleted") or only_deleted)
        if name.startswith(prefix)
        and call.permissions.may_describe(name)
        and not (only_deleted and call.state.versions(name))
    ]


async def _versions(call: Call) -> object:
    call.permissions.require(Operation.DESCRIBE, call.subject)
    only_deleted = call.flag("deletedOnly")
    versions = rules.find_versions(call.state, call.subject, deleted=call.flag("deleted") or only_deleted)
    return call.page([each.version for each in versions if each.deleted or not only_deleted])


async def _version(call: Call) -> object:
    return await _version_fields(call, _named_version(call))


async def _version_text(call: Call) -> object:
    return await _text(call, _named_version(call).schema)


async def _referrers(call: Call) -> object:
    return call.page(sorted({each.id for each in _visible(call, call.state.referrers(_named_version(call)))}))


def _named_version(call: Call) -> Version:
    subject, number = call.subject, call.number
    found = call.state.version(subject, number)
    call.permissions.require_read(subject, [found] if found else [])
    # Clients follow references without `deleted`, and a soft-deleted schema must stay decodable.
    is_needed = found is not None and bool(call.state.referrers(found))
    return rules.find_version(call.state, subject, number, deleted=call.flag("deleted") or is_needed)


async def _look_up(call: Call) -> object:
    subject = call.subject
    call.permissions.require(Operation.DESCRIBE, subject)
    schema = _given_schema(call, call.json(SchemaBody, Code.INVALID_SCHEMA))
    versions = rules.find_versions(call.state, subject, deleted=call.flag("deleted"))
    found = await call.registry.find(rules.checked_schema(call.state, schema, deleted=True), versions)
    if found is None:
        raise RejectedError(Code.SCHEMA_NOT_FOUND, f"Schema not found in subject '{subject}'.")
    return await _as_sent(call, found, schema)


async def _register(call: Call) -> object:
    subject = call.subject
    call.permissions.require(Operation.WRITE, subject)
    body = call.json(SchemaBody, Code.INVALID_SCHEMA)
    schema, schema_id, number = _given_schema(call, body), _positive(body.id), _positive(body.version)
    if schema_id is not None:  # ids are shared by all subjects
        call.permissions.require(Operation.ALTER_CONFIGS, None)
    with _audited(call, "register-schema", subject) as details:
        found, is_new = await call.registry.register(subject, schema, schema_id=schema_id, number=number)
        details.update({"id": found.id, "version": found.version} if is_new else {})
    return await _as_sent(call, found, schema)


async def _as_sent(call: Call, found: Version, sent: Schema) -> object:
    """Respond to a Protobuf descriptor with a descriptor, because the client caches the response to decode with it."""
    fields = await _version_fields(call, found)
    if sent.type == "PROTOBUF" and _BASE64.fullmatch(sent.text.strip()):
        fields["schema"] = sent.text
    return fields


async def _check(call: Call) -> object:
    subject, state = call.subject, call.state
    call.permissions.require(Operation.DESCRIBE, subject)
    schema = _given_schema(call, call.json(SchemaBody, Code.INVALID_SCHEMA))
    if "version" not in call.path:
        versions = rules.versions_to_match(state, subject)
    elif call.number == rules.LATEST:
        versions = state.versions(subject)[-1:]
    else:
        versions = [rules.find_version(state, subject, call.number)]
    schema = rules.checked_schema(state, schema, deleted=False)
    is_registered = "version" not in call.path and await call.registry.find(schema, state.versions(subject))
    messages = [] if is_registered else await call.registry.incompatibilities(subject, schema, versions)
    return {"is_compatible": not messages, **({"messages": messages} if call.flag("verbose") else {})}


def _given_schema(call: Call, body: SchemaBody) -> Schema:
    """Return the request's schema. The client must be able to read its references, because it could afterwards."""
    schema = body.as_schema()
    for each in schema.references:
        found = call.state.version(each.subject, each.version)
        call.permissions.require_read(each.subject, [found] if found else [])
    return schema


async def _delete_subject(call: Call) -> object:
    subject, permanent = call.subject, call.flag("permanent")
    call.permissions.require(Operation.DELETE, subject)
    with _audited(call, "delete-schema", subject) as details:
        numbers = await call.registry.change(lambda state: rules.delete_subject(state, subject, permanent=permanent))
        details.update(versions=numbers, permanent=permanent)
    return numbers


async def _delete_version(call: Call) -> object:
    subject, named, permanent = call.subject, call.number, call.flag("permanent")
    call.permissions.require(Operation.DELETE, subject)
    with _audited(call, "delete-schema", subject) as details:
        number = await call.registry.change(lambda now: rules.delete_version(now, subject, named, permanent=permanent))
        details.update(versions=[number], permanent=permanent)
    return number


# --- levels and modes ---


async def _level(call: Call) -> object:
    _check_has_setting(call, Code.NO_SUBJECT_LEVEL, "compatibility level", is_set=call.state.has_config(call.scope))
    return _config_fields(call)


def _config_fields(call: Call) -> dict[str, str]:
    fields = {"compatibilityLevel": call.state.level(call.scope)}
    if call.scope in call.state.policies or None in call.state.policies:
        fields["compatibilityPolicy"] = call.state.policy(call.scope)
    return fields


async def _set_level(call: Call) -> object:
    call.permissions.require(Operation.ALTER_CONFIGS, call.scope)
    given = call.settings(Code.INVALID_LEVEL, "compatibility", "compatibilityLevel", "compatibilityPolicy")
    if "compatibilityLevel" in given:
        given.setdefault("compatibility", given.pop("compatibilityLevel"))
    level = given.get("compatibility")
    policy = given.get("compatibilityPolicy")
    with _audited(call, "set-compatibility", call.scope) as details:
        await call.registry.change(
            lambda state: (None, rules.set_config(state, call.scope, level=level, policy=policy))
        )
        details.update(given)
    return given


async def _delete_level(call: Call) -> object:
    call.permissions.require(Operation.ALTER_CONFIGS, call.scope)
    if call.scope is not None and not call.state.has_config(call.scope):
        raise RejectedError(Code.SUBJECT_NOT_FOUND, f"Subject '{call.scope}' has no compatibility level of its own.")
    previous = _config_fields(call)
    with _audited(call, "set-compatibility", call.scope) as details:
        await call.registry.change(lambda state: (None, rules.delete_config(state, call.scope)))
        details.update(compatibility=None)
    return previous


async def _mode(call: Call) -> object:
    _check_has_setting(call, Code.NO_SUBJECT_MODE, "mode", is_set=call.scope in call.state.modes)
    return {"mode": call.state.mode(call.scope)}


async def _set_mode(call: Call) -> object:
    call.permissions.require(Operation.ALTER_CONFIGS, call.scope)
    mode = call.settings(Code.INVALID_MODE, "mode").get("mode", "")
    await _change_mode(call, mode)
    return {"mode": mode}


async def _delete_mode(call: Call) -> object:
    call.permissions.require(Operation.ALTER_CONFIGS, call.scope)
    if call.scope is not None and call.scope not in call.state.modes:
        raise RejectedError(Code.SUBJECT_NOT_FOUND, f"Subject '{call.scope}' has no mode of its own.")
    previous = call.state.mode(call.scope)
    await _change_mode(call, None)
    return {"mode": previous}


async def _change_mode(call: Call, mode: str | None) -> None:
    force = call.flag("force")
    with _audited(call, "set-mode", call.scope) as details:
        await call.registry.change(lambda state: (None, rules.set_mode(state, call.scope, mode, force=force)))
        details.update(mode=mode)


def _check_has_setting(call: Call, code: Code, noun: str, *, is_set: bool) -> None:
    if call.scope is not None:
        call.permissions.require(Operation.DESCRIBE, call.scope)
        if not is_set and not call.flag("defaultToGlobal"):
            raise RejectedError(code, f"Subject '{call.scope}' has no {noun} of its own.")


# --- shared ---


async def _version_fields(call: Call, found: Version) -> dict[str, object]:
    fields = {"subject": found.subject, "version": found.version, "id": found.id}
    return {**fields, **await _schema_fields(call, found.schema), "deleted": found.deleted}


async def _schema_fields(call: Call, schema: Schema) -> dict[str, object]:
    references = {"references": schema.references} if schema.references else {}
    return {"guid": schema.guid, "schemaType": schema.type, **references, "schema": await _text(call, schema)}


async def _text(call: Call, schema: Schema) -> str:
    form = call.query.get("format", "").lower()
    if schema.type == "PROTOBUF" and form == "serialized":
        return base64.b64encode(await call.registry.descriptor(schema)).decode()
    if schema.type == "AVRO" and form == "resolved" and schema.references:
        raise invalid("format=resolved is not supported", "Request each schema in `references`.")
    return schema.text


def _positive(number: int | None) -> int | None:
    return number if number is not None and number > 0 else None


@contextmanager
def _audited(call: Call, action: str, subject: str | None) -> Iterator[dict[str, object]]:
    """Write a change to the audit log. The block adds its details, or none if it changed nothing."""
    details: dict[str, object] = {}
    result = "unknown"
    try:
        yield details
        result = "ok"
    except RejectedError as error:
        result = error.code.name
        raise
    except ExactlogError as error:
        result = "unknown" if isinstance(error, OutcomeUnknownError) else Code.STORE_FAILED.name
        raise
    finally:
        if details or result != "ok":
            named = {"resource_type": "registry" if subject is None else "subject", "resource": subject or ""}
            fields = {"action": action, **named, "result": result, **details}
            call.caller.services.access.audit.change(call.requester, HTTP, fields, may_flood=result != "ok")


def _settings(root: str, *operations: Callable[[Call], Awaitable[object]]) -> Iterator[Route]:
    for path in (root, root + "/{subject}"):
        yield from ((method, path, each) for method, each in zip(("GET", "PUT", "DELETE"), operations, strict=True))


ROUTES: Final[Sequence[Route]] = (
    ("GET", "/schemas", _schemas),
    ("GET", "/schemas/types", _types),
    ("GET", "/schemas/last-id", _last_id),
    ("POST", "/schemas/last-id", _skip_id),
    ("GET", "/schemas/guids/{guid}", _schema),
    ("GET", "/schemas/ids/{id}", _schema),
    ("GET", "/schemas/ids/{id}/schema", _schema_text),
    ("GET", "/schemas/ids/{id}/subjects", _schema_subjects),
    ("GET", "/schemas/ids/{id}/versions", _schema_versions),
    ("GET", "/subjects", _subjects),
    ("POST", "/subjects/{subject}", _look_up),
    ("DELETE", "/subjects/{subject}", _delete_subject),
    ("GET", "/subjects/{subject}/versions", _versions),
    ("POST", "/subjects/{subject}/versions", _register),
    ("GET", "/subjects/{subject}/versions/{version}", _version),
    ("DELETE", "/subjects/{subject}/versions/{version}", _delete_version),
    ("GET", "/subjects/{subject}/versions/{version}/schema", _version_text),
    ("GET", "/subjects/{subject}/versions/{version}/referencedby", _referrers),
    ("POST", "/compatibility/subjects/{subject}/versions", _check),
    ("POST", "/compatibility/subjects/{subject}/versions/{version}", _check),
    *_settings("/config", _level, _set_level, _delete_level),
    *_settings("/mode", _mode, _set_mode, _delete_mode),
    ("GET", "/contexts", _contexts),
)
"""The method, path and operation of every route."""
