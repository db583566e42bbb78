"""The registry's decisions that need no parser. A change returns its records, or raises `RejectedError`."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from exactlog.core.schemas import limits
from exactlog.core.schemas.rejections import Code, RejectedError, invalid_schema, too_large
from exactlog.core.schemas.schemas_format import (
    LEVELS,
    MODES,
    POLICIES,
    Entry,
    Schema,
    SettingChange,
    Version,
    encode_setting,
    encode_subject_deletion,
    encode_version,
)
from exactlog.core.schemas.state import RegistryState, name_of

LATEST: Final = -1


def find_versions(state: RegistryState, subject: str, *, deleted: bool = False) -> list[Version]:
    """Return the versions of a subject that must exist."""
    versions = state.versions(subject, deleted=deleted)
    if not versions:
        raise RejectedError(Code.SUBJECT_NOT_FOUND, f"Subject '{subject}' not found.")
    return versions


def find_version(state: RegistryState, subject: str, number: int, *, deleted: bool = False) -> Version:
    """Return a version that must exist. `number` may be `LATEST`."""
    versions = find_versions(state, subject, deleted=deleted)
    found = versions[-1] if number == LATEST else state.version(subject, number)
    if found is None or (found.deleted and not deleted):
        raise RejectedError(Code.VERSION_NOT_FOUND, f"Version {number} not found in subject '{subject}'.")
    return found


def checked_schema(state: RegistryState, schema: Schema, *, deleted: bool) -> Schema:
    """Check a client's schema against the limits, and return it with `LATEST` in references replaced by a number.

    Args:
        deleted: whether it may refer to soft-deleted versions.
    """
    if not schema.text.strip():
        raise invalid_schema("the field `schema` is missing or empty")
    if (size := len(schema.text.encode())) > limits.SCHEMA_BYTES_MAX:
        raise too_large(f"it has {size} bytes, and may have {limits.SCHEMA_BYTES_MAX}")
    if len(schema.references) > limits.REFERENCES_MAX:
        raise too_large(f"it has {len(schema.references)} references, and may have {limits.REFERENCES_MAX}")
    references = []
    for each in schema.references:
        if not 0 < len(each.name) <= limits.SUBJECT_LENGTH_MAX:
            raise invalid_schema(f"the name of a reference must have 1 to {limits.SUBJECT_LENGTH_MAX} characters")
        found = state.latest(each.subject) if each.version == LATEST else state.version(each.subject, each.version)
        named = f"the reference {each.name} names version {each.version} of subject '{each.subject}'"
        if found is None or (found.deleted and not deleted):
            raise invalid_schema(f"{named}, which does not exist; register that schema first")
        if found.schema.type != schema.type:
            raise invalid_schema(f"{named}, which is {found.schema.type} and not {schema.type}")
        references.append(replace(each, version=found.version))
    return replace(schema, references=tuple(references))


def versions_to_match(state: RegistryState, subject: str) -> list[Version]:
    """Return the versions with which a new schema must be compatible, newest first."""
    level, versions = state.level(subject), state.versions(subject)[::-1]
    return [] if level == "NONE" else versions if level.endswith("_TRANSITIVE") else versions[:1]


def next_version(state: RegistryState, subject: str) -> int:
    return max((each.version for each in state.versions(subject, deleted=True)), default=0) + 1


def check_is_writable(state: RegistryState, subject: str | None) -> None:
    if state.mode(subject) == "READONLY":
        raise RejectedError(
            Code.NOT_PERMITTED, f"{_scope(subject)} is in read-only mode. Set the mode READWRITE first."
        )


def check_has_room(state: RegistryState, subject: str, schema: Schema) -> None:
    """Check that one more version stays within the limits."""
    if len(state.versions(subject, deleted=True)) >= limits.VERSIONS_PER_SUBJECT_MAX:
        raise _full(f"subject '{subject}' has {limits.VERSIONS_PER_SUBJECT_MAX} versions")
    if next_version(state, subject) > limits.ID_MAX:
        raise _full(f"subject '{subject}' has version {limits.ID_MAX}")
    if state.text_length + len(schema.text) > limits.STORED_BYTES_MAX:
        raise _full(f"all schemas together may have {limits.STORED_BYTES_MAX} bytes")
    _check_entry_count(state)


def delete_version(state: RegistryState, subject: str, number: int, *, permanent: bool) -> tuple[int, list[Entry]]:
    """Return the number of the deleted version, and the records."""
    check_is_writable(state, subject)
    found = find_version(state, subject, number, deleted=permanent or number != LATEST)
    named = f"Version {found.version} of subject '{subject}'"
    if found.deleted and not permanent:
        raise RejectedError(Code.VERSION_SOFT_DELETED, f"{named} was soft deleted. Add ?permanent=true to remove it.")
    if permanent and not found.deleted:
        message = f"{named} must be soft deleted before it is permanently deleted."
        raise RejectedError(Code.VERSION_NOT_SOFT_DELETED, message)
    _check_is_unreferenced(state, [found], permanent=permanent)
    if permanent:
        return found.version, [Entry(key, None) for key in state.keys_of(found)]
    is_last = len(state.versions(subject)) == 1
    return found.version, [encode_version(replace(found, deleted=True)), *(_reset(state, subject) if is_last else ())]


def delete_subject(state: RegistryState, subject: str, *, permanent: bool) -> tuple[list[int], list[Entry]]:
    """Return the numbers of the deleted versions, and the records."""
    check_is_writable(state, subject)
    stored, live = find_versions(state, subject, deleted=True), state.versions(subject)
    if not live and not permanent:
        message = f"Subject '{subject}' was soft deleted. Add ?permanent=true to remove it."
        raise RejectedError(Code.SUBJECT_SOFT_DELETED, message)
    if live and permanent:
        message = f"Subject '{subject}' must be soft deleted before it is permanently deleted."
        raise RejectedError(Code.SUBJECT_NOT_SOFT_DELETED, message)
    deleted = stored if permanent else live
    _check_is_unreferenced(state, deleted, permanent=permanent)
    entries = [Entry(key, None) for each in deleted for key in state.keys_of(each)] if permanent else []
    entries.append(encode_subject_deletion(subject, None if permanent else stored[-1].version))
    return [each.version for each in deleted], entries + _reset(state, subject)


def set_config(state: RegistryState, subject: str | None, *, level: str | None, policy: str | None) -> list[Entry]:
    """Set a compatibility level, a policy or both. None keeps the present value."""
    if level not in {None, *LEVELS} or (level is None and policy is None):
        raise RejectedError(Code.INVALID_LEVEL, f"Invalid compatibility level. Use one of {', '.join(LEVELS)}.")
    if policy not in {None, *POLICIES}:
        raise RejectedError(Code.INVALID_LEVEL, f"Invalid compatibilityPolicy. Use {' or '.join(POLICIES)}.")
    check_is_writable(state, subject)
    if subject is not None and not state.has_config(subject):
        _check_entry_count(state)
    level = level or state.levels.get(subject)
    policy = policy or state.policies.get(subject)
    return [encode_setting(SettingChange("CONFIG", subject, level, policy))]


def delete_config(state: RegistryState, subject: str | None) -> list[Entry]:
    """Remove a compatibility level and a policy."""
    check_is_writable(state, subject)
    return [encode_setting(SettingChange("CONFIG", subject, None))]


def set_mode(state: RegistryState, subject: str | None, mode: str | None, *, force: bool) -> list[Entry]:
    """Set a mode, or remove it with None."""
    if mode is not None and mode not in MODES:
        raise RejectedError(Code.INVALID_MODE, f"Invalid mode. Use one of {', '.join(MODES)}.")
    begins_import = mode == "IMPORT" and state.mode(subject) != "IMPORT"
    if begins_import and not force and (state.subjects() if subject is None else state.versions(subject)):
        message = f"{_scope(subject)} already has schemas. Add ?force=true to import anyway."
        raise RejectedError(Code.NOT_PERMITTED, message)
    if mode is not None and subject is not None and subject not in state.modes:
        _check_entry_count(state)
    return [encode_setting(SettingChange("MODE", subject, mode))]


def _reset(state: RegistryState, subject: str) -> list[Entry]:
    """Return the records that remove a deleted subject's own level and mode."""
    entries = [encode_setting(SettingChange("CONFIG", subject, None))] if state.has_config(subject) else []
    return entries + ([encode_setting(SettingChange("MODE", subject, None))] if subject in state.modes else [])


def _check_is_unreferenced(state: RegistryState, deleted: Sequence[Version], *, permanent: bool) -> None:
    """Check that no remaining version needs these. A soft-deleted one is still read by id, so they must exist."""
    names = set(map(name_of, deleted))
    for found in deleted:
        for each in state.referrers(found):
            if name_of(each) not in names and (permanent or not each.deleted):
                raise RejectedError(
                    Code.STILL_REFERENCED,
                    f"Schema {each.id} refers to version {found.version} of subject '{found.subject}'. "
                    f"Delete that schema{' permanently' if permanent else ''} first. "
                    f"`GET /schemas/ids/{each.id}/versions?deleted=true` lists its subjects.",
                )


def _check_entry_count(state: RegistryState) -> None:
    if state.entry_count() >= limits.ENTRIES_MAX:
        raise _full(f"it has {limits.ENTRIES_MAX} versions, levels and modes")


def _full(reason: str) -> RejectedError:
    return RejectedError(Code.NOT_PERMITTED, f"The registry is full: {reason}. Delete unused versions permanently.")


def _scope(subject: str | None) -> str:
    return "The registry" if subject is None else f"Subject '{subject}'"
