"""The registry's subjects, schemas and settings. Only replaying the records of `_schemas` changes them."""

from collections.abc import Iterator
from typing import Final, assert_never
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.schemas.limits import REFERENCES_MAX, SOURCE_BYTES_MAX
from exactlog.core.schemas.rejections import invalid_schema, too_large
from exactlog.core.schemas.schemas_format import (
    Reference,
    Schema,
    SettingChange,
    SubjectClearing,
    SubjectDeletion,
    Version,
    VersionChange,
    decode_change,
    has_rules,
    version_key,
)

type VersionName = tuple[str, int]

DEFAULT_LEVEL: Final = "BACKWARD"
DEFAULT_POLICY: Final = "STRICT"
DEFAULT_MODE: Final = "READWRITE"


class Source(Struct, frozen=True):
    """A schema with all that it refers to. Each import has its reference's name, and follows its own imports."""

    schema: Schema
    imports: tuple[tuple[str, Schema], ...] = ()


class RegistryState:
    """The result of replaying `_schemas`. Lookups include soft-deleted versions unless they say otherwise.

    Attributes:
        levels: the compatibility level of each subject that has its own. The key None holds the registry's.
        policies, modes: the same for compatibility policies and for modes.
        id_max: the highest id in the replayed records. After a compaction, higher ones may have existed.
        keys_with_rules: the keys of the versions and settings whose rule sets this state leaves out.
    """

    def __init__(self) -> None:
        self.levels: dict[str | None, str] = {}
        self.policies: dict[str | None, str] = {}
        self.modes: dict[str | None, str] = {}
        self.id_max = 0
        self.version_count = 0
        self.text_length = 0
        self.keys_with_rules: set[bytes] = set()
        self._subjects: dict[str, dict[int, Version]] = {}
        self._by_id: dict[int, dict[VersionName, None]] = {}
        self._by_guid: dict[UUID, dict[VersionName, None]] = {}
        self._referrers: dict[VersionName, dict[VersionName, None]] = {}
        self._foreign_keys: dict[VersionName, set[bytes]] = {}

    def apply(self, key: bytes | None, value: bytes | None) -> None:
        """Replay one record.

        Raises:
            DecodeError: the record is malformed. The state is then unchanged.
        """
        change = decode_change(key, value)
        self._note_rules(key or b"", is_present=change is not None and has_rules(value))
        match change:
            case VersionChange(subject, number, found):
                self._replace(subject, number, found, key or b"")
            case SettingChange("CONFIG", subject, level, policy):
                _store(self.levels, subject, level)
                _store(self.policies, subject, policy)
            case SettingChange(_, subject, mode):
                _store(self.modes, subject, mode)
            case SubjectDeletion(subject, last):
                for each in self.versions(subject):
                    if each.version <= last:
                        self._subjects[subject][each.version] = replace(each, deleted=True)
            case SubjectClearing(subject):
                for each in [each for each in self.all_versions() if each.deleted and subject in {None, each.subject}]:
                    self._remove(each.subject, each.version)
            case None:
                pass
            case _:
                assert_never(change)

    def entry_count(self) -> int:
        """Count the versions and settings."""
        return self.version_count + len(self.levels) + len(self.policies) + len(self.modes)

    def most_versions(self) -> int:
        """Count the versions of the subject that has the most, including soft-deleted ones."""
        return max(map(len, self._subjects.values()), default=0)

    def subjects(self, *, deleted: bool = False) -> list[str]:
        """Return the sorted names of the subjects with a live version, or with `deleted` any version."""
        return sorted(
            name
            for name, versions in self._subjects.items()
            if deleted or not all(each.deleted for each in versions.values())
        )

    def versions(self, subject: str, *, deleted: bool = False) -> list[Version]:
        """Return a subject's live versions in order, and with `deleted` also the soft-deleted ones."""
        return [each for _, each in sorted(self._subjects.get(subject, {}).items()) if deleted or not each.deleted]

    def all_versions(self) -> Iterator[Version]:
        for versions in self._subjects.values():
            yield from versions.values()

    def version(self, subject: str, number: int) -> Version | None:
        return self._subjects.get(subject, {}).get(number)

    def latest(self, subject: str) -> Version | None:
        """Return the subject's newest live version."""
        versions = self.versions(subject)
        return versions[-1] if versions else None

    def ids(self) -> Iterator[int]:
        return iter(self._by_id)

    def with_id(self, schema_id: int) -> list[Version]:
        return [self._subjects[subject][number] for subject, number in self._by_id.get(schema_id, ())]

    def with_guid(self, guid: UUID) -> list[Version]:
        return [self._subjects[subject][number] for subject, number in self._by_guid.get(guid, ())]

    def by_id(self, schema_id: int) -> Schema | None:
        return next((self._subjects[name][number].schema for name, number in self._by_id.get(schema_id, ())), None)

    def by_guid(self, guid: UUID) -> Schema | None:
        return next((self._subjects[name][number].schema for name, number in self._by_guid.get(guid, ())), None)

    def referrers(self, found: Version) -> list[Version]:
        """Return the versions that refer to this one directly."""
        return [self._subjects[name][number] for name, number in self._referrers.get(name_of(found), ())]

    def keys_of(self, found: Version) -> list[bytes]:
        """Return every key under which a version is stored. Other registries order a key's fields differently."""
        return [*sorted(self._foreign_keys.get(name_of(found), ())), version_key(found.subject, found.version)]

    def level(self, subject: str | None) -> str:
        """Return the compatibility level that applies to a subject."""
        return self.levels.get(subject) or self.levels.get(None, DEFAULT_LEVEL)

    def policy(self, subject: str | None) -> str:
        """Return the compatibility policy that applies to a subject."""
        return self.policies.get(subject) or self.policies.get(None, DEFAULT_POLICY)

    def has_config(self, subject: str | None) -> bool:
        """Return whether a subject has a level or a policy of its own."""
        return subject in self.levels or subject in self.policies

    def mode(self, subject: str | None) -> str:
        """Return the mode that applies to a subject."""
        return self.modes.get(subject) or self.modes.get(None, DEFAULT_MODE)

    def source(self, schema: Schema) -> Source:
        """Collect all that a schema refers to.

        Raises:
            RejectedError: a reference is missing, or they exceed a limit.
        """
        imports: list[tuple[str, Schema]] = []
        seen: set[Reference] = set()
        size = len(schema.text)
        pending = [("", schema, iter(schema.references))]  # not recursive, because a chain may be long
        while pending:
            reference = next(pending[-1][2], None)
            if reference is None:
                imports.append(pending.pop()[:2])
            elif reference not in seen:
                seen.add(reference)
                found = self.version(reference.subject, reference.version)
                if found is None:
                    raise invalid_schema(
                        f"it refers to {reference.subject} version {reference.version}, which is missing"
                    )
                size += len(found.schema.text)
                if len(seen) > REFERENCES_MAX or size > SOURCE_BYTES_MAX:
                    raise too_large(f"it may refer to {REFERENCES_MAX} schemas with {SOURCE_BYTES_MAX} bytes in all")
                pending.append((reference.name, found.schema, iter(found.schema.references)))
        return Source(schema, tuple(imports[:-1]))

    def _note_rules(self, key: bytes, *, is_present: bool) -> None:
        if is_present:
            self.keys_with_rules.add(key)
        else:
            self.keys_with_rules.discard(key)

    def _replace(self, subject: str, number: int, found: Version | None, key: bytes) -> None:
        self._remove(subject, number)
        if found is None:
            self._foreign_keys.pop((subject, number), None)
            return
        self._add(found)
        if key != version_key(subject, number):
            self._foreign_keys.setdefault((subject, number), set()).add(key)

    def _add(self, found: Version) -> None:
        name = name_of(found)
        self._subjects.setdefault(found.subject, {})[found.version] = found
        self._by_id.setdefault(found.id, {})[name] = None
        self._by_guid.setdefault(found.schema.guid, {})[name] = None
        for each in found.schema.references:
            self._referrers.setdefault((each.subject, each.version), {})[name] = None
        self.id_max = max(self.id_max, found.id)
        self.version_count += 1
        self.text_length += len(found.schema.text)

    def _remove(self, subject: str, number: int) -> None:
        found = self.version(subject, number)
        if found is None:
            return
        del self._subjects[subject][number]
        if not self._subjects[subject]:
            del self._subjects[subject]
        _unlink(self._by_id, found.id, found)
        _unlink(self._by_guid, found.schema.guid, found)
        for target in {(each.subject, each.version) for each in found.schema.references}:
            _unlink(self._referrers, target, found)
        self.version_count -= 1
        self.text_length -= len(found.schema.text)


def name_of(found: Version) -> VersionName:
    return found.subject, found.version


def _store(settings: dict[str | None, str], subject: str | None, value: str | None) -> None:
    settings.pop(subject, None)
    if value is not None:
        settings[subject] = value


def _unlink[Key](index: dict[Key, dict[VersionName, None]], key: Key, found: Version) -> None:
    del index[key][name_of(found)]
    if not index[key]:
        del index[key]
