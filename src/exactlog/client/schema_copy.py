"""Copies schemas to another registry under their ids, because the records that move with them carry those ids."""

from collections.abc import Callable, Iterator, Sequence
from graphlib import TopologicalSorter
from typing import Any, Final

from msgspec import Struct

from exactlog.client.registry import RegistryClient, RegistryError, quote_subject
from exactlog.core.model.errors import ExactlogError

_SCHEMA_FIELDS: Final = ("schema", "schemaType", "references", "metadata", "ruleSet")

_PLACEHOLDER: Final = "_exactlog-last-id"

Name = tuple[str, int]


class SchemasDifferError(ExactlogError):
    """The target registry uses an id or a version for another schema."""

    code = "schema-differs"


class Step(Struct, frozen=True):
    """One version, or without `version` a subject's level, and what the copy did with it."""

    subject: str
    version: int | None
    id: int | None
    change: str


class _Version(Struct, frozen=True):
    subject: str
    version: int
    id: int
    guid: str | None
    is_deleted: bool
    body: dict[str, Any]

    @property
    def path(self) -> str:
        return f"{_path(self.subject)}/versions/{self.version}"

    @property
    def references(self) -> list[Name]:
        return [(each["subject"], each["version"]) for each in self.body.get("references", ())]


def copy_schemas(
    source: RegistryClient,
    target: RegistryClient,
    subjects: Sequence[str],
    *,
    is_dry_run: bool,
    report: Callable[[Step], None],
    warn: Callable[[str], None],
) -> None:
    """Import the versions that the target lacks, including soft-deleted ones and all that they refer to.

    Args:
        subjects: empty for all subjects.

    Raises:
        SchemasDifferError: the target conflicts with the source. If it did so at the start, nothing was changed.
        RegistryError, RegistryUnavailableError: a request failed. Repeating the copy completes it.
    """
    versions = _read(source, subjects or source.request("GET", "/subjects?deleted=true"))
    present = _find_present(target, versions)
    last_id = _last_id(source)
    if last_id is None:
        warn("the source does not report its last id, so the target may reuse the ids of permanently deleted schemas")
    elif last_id > max((each.id for each in versions.values()), default=0) and not _has_used(target, last_id):
        skipped = None if is_dry_run else _skip_ids(source, target)
        report(Step(_PLACEHOLDER, None, skipped, "keep the target from assigning ids that the source has used"))
    if (
        not subjects
        and (level := compatibility_of(source, None)["compatibility"])
        != compatibility_of(target, None)["compatibility"]
    ):
        warn(
            f"the source's default level is {level}; the copied subjects keep it, but new ones get the target's default"
        )
    referenced = {name for each in versions.values() for name in each.references}
    for name, each in versions.items():
        change = "present" if name in present else "import" if is_dry_run else _import(target, each)
        if each.is_deleted and name not in referenced and not is_dry_run:
            _optional(target, "DELETE", each.path)  # now, because a later version may repeat its schema
        report(Step(each.subject, each.version, each.id, change))
    for name in reversed(versions):
        if versions[name].is_deleted and name in referenced and not is_dry_run:
            _optional(target, "DELETE", versions[name].path)
    live = sorted({each.subject for each in versions.values() if not each.is_deleted})
    for step in _copy_levels(source, target, live, is_dry_run=is_dry_run):
        report(step)


def _copy_levels(
    source: RegistryClient, target: RegistryClient, subjects: Sequence[str], *, is_dry_run: bool
) -> Iterator[Step]:
    for subject in subjects:
        wanted = compatibility_of(source, subject)
        present = compatibility_of(target, subject)
        if wanted == present:
            continue
        if wanted["compatibilityPolicy"] == present["compatibilityPolicy"] == "STRICT":
            del wanted["compatibilityPolicy"]  # not every registry knows it
        if not is_dry_run:
            target.request("PUT", f"/config/{quote_subject(subject)}", wanted)
        yield Step(subject, None, None, ", ".join(f"{name}={value}" for name, value in wanted.items()))


def _read(source: RegistryClient, subjects: Sequence[str]) -> dict[Name, _Version]:
    """Return the subjects' versions and their references, each after those that it needs."""
    versions: dict[Name, _Version] = {}
    needs: dict[Name, list[Name]] = {}
    pending = dict.fromkeys(subjects)
    seen = set(pending)
    while pending:
        subject, _ = pending.popitem()
        live = _optional(source, "GET", f"{_path(subject)}/versions") or ()
        previous: list[Name] = []
        for number in sorted(source.request("GET", f"{_path(subject)}/versions?deleted=true")):
            found = source.request("GET", f"{_path(subject)}/versions/{number}?deleted=true")
            body = {field: found[field] for field in _SCHEMA_FIELDS if found.get(field)}
            each = _Version(subject, number, found["id"], found.get("guid"), number not in live, body)
            versions[subject, number], needs[subject, number] = each, previous + each.references
            previous = [(subject, number)]
            pending |= {name: None for name, _ in each.references if name not in seen}
            seen.update(pending)
    return {name: versions[name] for name in TopologicalSorter(dict(sorted(needs.items()))).static_order()}


def _find_present(target: RegistryClient, versions: dict[Name, _Version]) -> set[Name]:
    """Return the versions that the target has, after checking that it can take the others."""
    present = {name for name, each in versions.items() if _is_present(target, each)}
    known_ids = {versions[name].id for name in present}
    for each in versions.values():
        found = None if each.id in known_ids else _optional(target, "GET", f"/schemas/ids/{each.id}")
        if found is not None and found["schema"] != each.body["schema"]:
            raise _differs(f"the id {each.id} of {each.subject} belongs to another schema on the target")
    return present


def _is_present(target: RegistryClient, version: _Version) -> bool:
    """Return whether the target has this version. Registries reformat schemas, so the target must compare them."""
    found = _optional(target, "GET", f"{version.path}?deleted=true")
    if found is None:
        return False
    if found["id"] == version.id and (
        found["schema"] == version.body["schema"]
        or (_optional(target, "POST", f"{_path(version.subject)}?deleted=true", version.body) or {}).get("id")
        == version.id
    ):
        return True
    raise _differs(f"version {version.version} of {version.subject} has another id or schema on the target")


def _import(target: RegistryClient, version: _Version) -> str:
    mode_path = f"/mode/{quote_subject(version.subject)}"
    before = (_optional(target, "GET", mode_path) or {}).get("mode")
    target.request("PUT", f"{mode_path}?force=true", {"mode": "IMPORT"})
    try:
        body = {**version.body, "id": version.id, "version": version.version}
        stored = target.request("POST", f"{_path(version.subject)}/versions", body)
    finally:
        if before in {None, "IMPORT"}:  # an interrupted copy may have left that mode
            _optional(target, "DELETE", mode_path)
        else:
            target.request("PUT", mode_path, {"mode": before})
    if stored["id"] != version.id:
        raise _differs(f"the target gave {version.subject} the id {stored['id']} instead of {version.id}")
    has_guid = version.guid is None or stored.get("guid") == version.guid
    return "import" if has_guid else "import, but without its GUID, so only records with an id prefix resolve"


def _last_id(client: RegistryClient) -> int | None:
    """Return the highest id that a registry has used, or None if it is not exactlog's and so does not report that."""
    try:
        return int(client.request("GET", "/schemas/last-id")["id"])
    except RegistryError:
        return None


def _has_used(target: RegistryClient, schema_id: int) -> bool:
    return (_last_id(target) or 0) >= schema_id or _optional(target, "GET", f"/schemas/ids/{schema_id}") is not None


def _skip_ids(source: RegistryClient, target: RegistryClient) -> int:
    """Make the target continue above the source's ids, including those of deleted, lost and uncopied schemas.

    A registry continues after its highest id, so import a placeholder. Its id must be one that no record carries.
    """
    schema_id = int(source.request("POST", "/schemas/last-id")["id"])
    if not _has_used(target, schema_id):
        body = {"schema": f'{{"type":"record","name":"LastId{schema_id}","fields":[]}}'}
        placeholder = _Version(_PLACEHOLDER, schema_id, schema_id, None, is_deleted=True, body=body)
        _import(target, placeholder)
        target.request("DELETE", placeholder.path)
    return schema_id


def compatibility_of(client: RegistryClient, subject: str | None) -> dict[str, str]:
    """Return the level and the policy that apply to a subject, as the body of a request that sets them."""
    found = client.request("GET", "/config")
    if subject is not None:
        own = _optional(client, "GET", f"/config/{quote_subject(subject)}") or {}
        found |= {name: value for name, value in own.items() if value}
    return {
        "compatibility": found["compatibilityLevel"],
        "compatibilityPolicy": found.get("compatibilityPolicy") or "STRICT",
    }


def _optional(client: RegistryClient, method: str, path: str, body: dict[str, Any] | None = None) -> Any:  # noqa: ANN401
    """Send a request, and return None if the registry says that its subject, version, schema or setting is missing."""
    try:
        return client.request(method, path, body)
    except RegistryError as error:
        if (error.error_code or 0) // 100 != 404:
            raise
        return None


def _path(subject: str) -> str:
    return f"/subjects/{quote_subject(subject)}"


def _differs(reason: str) -> SchemasDifferError:
    hint = "Copied records would be decoded with the wrong schema. Copy into a registry that has not used these ids."
    return SchemasDifferError(reason, hint=hint)
