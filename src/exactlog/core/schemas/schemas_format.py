"""The records of the topic `_schemas`, which are those of Confluent's registry. See docs/formats/schemas_format.md."""

import hashlib
from typing import Annotated, Final, Literal, NamedTuple, TypeAlias, get_args
from uuid import UUID

import msgspec
from msgspec import Meta, Struct

from exactlog.core.model.errors import DecodeError
from exactlog.core.model.topic_name import SCHEMAS_TOPIC as SCHEMAS_TOPIC  # noqa: PLC0414  for the readers of the topic
from exactlog.core.schemas.limits import ID_MAX
from exactlog.type_preparation import prepared

SchemaType: TypeAlias = Literal["AVRO", "JSON", "PROTOBUF"]
Number: TypeAlias = Annotated[int, Meta(ge=0, le=ID_MAX)]

SCHEMA_TYPES: Final[tuple[SchemaType, ...]] = get_args(SchemaType)
LEVELS: Final = (
    "NONE",
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
)
POLICIES: Final = ("STRICT", "LENIENT")
MODES: Final = ("READWRITE", "READONLY", "IMPORT")


class Reference(Struct, frozen=True):
    """A schema's dependency. `name` is an Avro type's full name, a JSON Schema's `$ref`, or a Protobuf import."""

    name: str
    subject: str
    version: Annotated[int, Meta(ge=-1, le=ID_MAX)]


class Schema(Struct, frozen=True, cache_hash=True):
    """The text, type and references that an id names."""

    text: str
    type: SchemaType = "AVRO"
    references: tuple[Reference, ...] = ()

    @property
    def guid(self) -> UUID:
        """The name of the schema in record headers. Every registry derives the same one from the same text."""
        digest = hashlib.md5(self.text.encode(), usedforsecurity=False)
        for each in self.references:
            digest.update(each.name.encode() + each.subject.encode() + each.version.to_bytes(4, "big", signed=True))
        return UUID(bytes=digest.digest())


class Version(Struct, frozen=True):
    """A schema under a subject. `deleted` means soft-deleted."""

    subject: str
    version: int
    id: int
    schema: Schema
    deleted: bool = False


class VersionChange(Struct, frozen=True):
    """Stores a version, or deletes it permanently if `found` is None."""

    subject: str
    version: int
    found: Version | None


class SettingChange(Struct, frozen=True):
    """Sets a level or a mode, or removes it if `value` is None. Without a subject, it concerns the whole registry."""

    kind: Literal["CONFIG", "MODE"]
    subject: str | None
    value: str | None
    policy: str | None = None
    """The compatibility policy, which shares the record of the level."""


class SubjectDeletion(Struct, frozen=True):
    """Soft-deletes a subject's versions up to `version`."""

    subject: str
    version: int


class SubjectClearing(Struct, frozen=True):
    """Drops the soft-deleted versions of a subject, or of all subjects. Only other registries write this."""

    subject: str | None


type Change = VersionChange | SettingChange | SubjectDeletion | SubjectClearing


class Entry(NamedTuple):
    """A record's key and value."""

    key: bytes
    value: bytes | None


class _Key(Struct, frozen=True):
    keytype: str
    subject: str | None = None
    version: Number | None = None


class _SchemaValue(Struct, frozen=True, rename="camel"):
    id: Number
    schema: str
    schema_type: SchemaType | None = None
    references: tuple[Reference, ...] | None = None
    deleted: bool = False


class _SettingValue(Struct, frozen=True, rename="camel"):
    compatibility_level: str | None = None
    compatibility_policy: str | None = None
    mode: str | None = None


class _RulesValue(Struct, frozen=True, rename="camel"):
    rule_set: dict[str, object] | None = None
    default_rule_set: dict[str, object] | None = None
    override_rule_set: dict[str, object] | None = None


class _DeletionValue(Struct, frozen=True):
    version: Number


def version_key(subject: str, version: int) -> bytes:
    """Return a version's key. Compaction compares bytes, so the order of the fields must never change."""
    return msgspec.json.encode({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1})


def encode_version(found: Version) -> Entry:
    value = {
        "subject": found.subject,
        "version": found.version,
        "id": found.id,
        "schemaType": found.schema.type,
        "references": found.schema.references,
        "schema": found.schema.text,
        "deleted": found.deleted,
    }
    return Entry(version_key(found.subject, found.version), msgspec.json.encode(value))


def encode_setting(change: SettingChange) -> Entry:
    name = "compatibilityLevel" if change.kind == "CONFIG" else "mode"
    fields = {name: change.value, "compatibilityPolicy": change.policy}
    present = {field: each for field, each in fields.items() if each is not None}
    value = msgspec.json.encode(present) if present else None
    return Entry(_subject_key(change.kind, change.subject), value)


def encode_subject_deletion(subject: str, version: int | None) -> Entry:
    """Encode the soft deletion of a subject's versions up to `version`, or with None the tombstone of that record."""
    value = None if version is None else msgspec.json.encode({"subject": subject, "version": version})
    return Entry(_subject_key("DELETE_SUBJECT", subject), value)


def decode_change(key: bytes | None, value: bytes | None) -> Change | None:
    """Decode a record, or return None if it changes nothing that this registry knows.

    Raises:
        DecodeError: the record is malformed.
    """
    found = _decode(key or b"", _Key)
    subject = found.subject
    if subject is not None and subject.startswith(":."):  # another context, whose ids may be the same as ours
        return None
    if found.keytype == "SCHEMA":
        if subject is None or found.version is None:
            raise DecodeError("the key of a schema has no subject or no version")
        return VersionChange(subject, found.version, None if value is None else _version(subject, found.version, value))
    if found.keytype in {"CONFIG", "MODE"}:
        setting = _SettingValue() if value is None else _decode(value, _SettingValue)
        if found.keytype == "CONFIG":
            return SettingChange("CONFIG", subject, setting.compatibility_level, setting.compatibility_policy)
        return SettingChange("MODE", subject, "READONLY" if setting.mode == "READONLY_OVERRIDE" else setting.mode)
    if found.keytype == "DELETE_SUBJECT" and subject is not None and value is not None:
        return SubjectDeletion(subject, _decode(value, _DeletionValue).version)
    return SubjectClearing(subject) if found.keytype == "CLEAR_SUBJECT" and value is not None else None


def has_rules(value: bytes | None) -> bool:
    """Return whether a record holds another registry's rules, by which clients encrypt, check or migrate values.

    Raises:
        DecodeError: the record is malformed.
    """
    if value is None or b"uleSet" not in value:
        return False
    found = _decode(value, _RulesValue)
    return any(any(each.values()) for each in (found.rule_set, found.default_rule_set, found.override_rule_set) if each)


def _version(subject: str, version: int, value: bytes) -> Version:
    stored = _decode(value, _SchemaValue)
    schema = Schema(stored.schema, stored.schema_type or "AVRO", stored.references or ())
    return Version(subject, version, stored.id, schema, stored.deleted)


def _subject_key(kind: str, subject: str | None) -> bytes:
    return msgspec.json.encode({"keytype": kind, "subject": subject, "magic": 0})


def _decode[T](content: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(content, type=prepared(kind))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"it is not a record of a schema registry: {error}") from error
