"""Subject names: which are valid, whose ACLs protect them, and which ones a topic's records must use."""

import re
from contextlib import suppress
from functools import lru_cache
from typing import Final
from uuid import UUID

import msgspec

from exactlog.core.model.limits import TOPIC_NAME_LENGTH_MAX
from exactlog.core.schemas.framing import KEY_ID_HEADER, VALUE_ID_HEADER
from exactlog.core.schemas.limits import SUBJECT_LENGTH_MAX
from exactlog.core.schemas.rejections import Code, RejectedError
from exactlog.core.schemas.schemas_format import Schema
from exactlog.core.schemas.state import RegistryState
from exactlog.type_preparation import prepared

_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
PROTO_PROSE: Final = re.compile(r"""//[^\n]*|/\*.*?(?:\*/|\Z)|"(?:[^"\\]|\\.)*+"?|'(?:[^'\\]|\\.)*+'?""", re.DOTALL)
"""Comments and strings."""
_PROTO_PACKAGE: Final = re.compile(r"\bpackage\s+([\w.]+)\s*;")
_PROTO_MESSAGE: Final = re.compile(r"\bmessage\s+(\w+)\s*\{")


class _Named(msgspec.Struct, frozen=True):
    name: str = ""
    namespace: str | None = None
    title: str = ""
    type: object = ""


def checked_subject(name: str) -> str:
    """Return a valid subject without the prefix of the default context, or raise `RejectedError`."""
    name = name.removeprefix(":.:")
    if not 0 < len(name) <= SUBJECT_LENGTH_MAX or _CONTROL.search(name):
        message = f"A subject must have 1 to {SUBJECT_LENGTH_MAX} characters, and no control characters."
        raise RejectedError(Code.INVALID_SUBJECT, message)
    if name.startswith(":."):
        raise RejectedError(Code.INVALID_SUBJECT, f"Subject '{name}' names a context, and contexts are not supported.")
    return name


def guarding_topic(subject: str) -> str:
    """Return the topic name whose ACLs apply to a subject. The topic need not exist."""
    stem, _, part = subject.rpartition("-")
    name = stem if stem and part in {"key", "value"} else subject
    return re.sub(r"[^a-zA-Z0-9._-]", "_", name)[:TOPIC_NAME_LENGTH_MAX]


class SubjectRule(msgspec.Struct, frozen=True):
    """The schemas that a topic's keys or values may use.

    Attributes:
        part: `key` or `value`.
        strategy: the last part of the strategy's class name, such as `TopicNameStrategy`.
    """

    state: RegistryState
    topic: str
    part: str
    strategy: str

    @property
    def header_name(self) -> bytes:
        return (KEY_ID_HEADER if self.part == "key" else VALUE_ID_HEADER).encode()

    def accepts(self, name: int | bytes) -> bool:
        """Return whether an id, or the 16 bytes of a GUID, is a live version of a subject that the strategy names."""
        versions = self.state.with_id(name) if isinstance(name, int) else self.state.with_guid(UUID(bytes=name))
        return any(not each.deleted and self._names(each.subject, each.schema) for each in versions)

    def describe(self) -> str:
        """Explain why a record is rejected."""
        is_fixed = self.strategy == "TopicNameStrategy"
        subject = f"{self.topic}-{self.part}" if is_fixed else f"that {self.strategy} derives from its record name"
        return f"its {self.part} does not carry the id of a schema that is registered under the subject {subject}"

    def _names(self, subject: str, schema: Schema) -> bool:
        if self.strategy == "TopicNameStrategy":
            return subject == f"{self.topic}-{self.part}"
        prefix = f"{self.topic}-" if self.strategy == "TopicRecordNameStrategy" else ""
        if not subject.startswith(prefix):
            return False
        record = subject.removeprefix(prefix)
        if schema.type != "PROTOBUF":
            return record == _record_name(schema)
        package, messages = _messages(schema)
        return record.startswith(package) and messages.issuperset(record.removeprefix(package).split("."))


@lru_cache(maxsize=1_024)
def _record_name(schema: Schema) -> str:
    named: _Named | str = _Named()
    with suppress(msgspec.DecodeError, RecursionError):  # a union has no name
        named = msgspec.json.decode(schema.text, type=prepared(_Named | str))
    if isinstance(named, str):
        return named
    if schema.type == "JSON":
        return named.title
    if not named.name:  # serializers name a primitive after its type
        return str(named.type)
    return f"{named.namespace}.{named.name}" if named.namespace and "." not in named.name else named.name


@lru_cache(maxsize=1_024)
def _messages(schema: Schema) -> tuple[str, frozenset[str]]:
    """Return a Protobuf file's package with a final dot, and the simple names of its messages."""
    text = PROTO_PROSE.sub(" ", schema.text)
    package = _PROTO_PACKAGE.search(text)
    return f"{package[1]}." if package else "", frozenset(_PROTO_MESSAGE.findall(text))
