"""`exactlog schema`: manage the schemas of any registry with Confluent's API."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import PurePath
from typing import IO, Any, Final, TypedDict, Unpack

import click
import msgspec
from msgspec.structs import asdict

from exactlog.cli.arguments.registry_option import LOGIN_VARIABLE, registry_option
from exactlog.cli.errors import InvalidUsageError, RegistryDeniedError, SchemaIncompatibleError
from exactlog.cli.formats.output import write_line, write_object, write_rows
from exactlog.cli.settings import Group, Settings
from exactlog.client import schema_copy
from exactlog.client.registry import RegistryClient, RegistryError, quote_subject
from exactlog.core.model.errors import NotFoundError
from exactlog.core.schemas.limits import SOURCE_BYTES_MAX
from exactlog.core.schemas.schema_text import detect_type, differences, laid_out
from exactlog.core.schemas.schemas_format import LEVELS, POLICIES, Reference, Schema
from exactlog.core.text.decoding import decode_text
from exactlog.type_preparation import prepared

_LOGIN_HINT: Final = f"Set {LOGIN_VARIABLE}=USER:PASSWORD for --registry. For --to, write https://USER:PASSWORD@HOST."
_REFERENCE: Final = re.compile(r"([^=]+)=(.+?)(?::([0-9]{1,10}|latest))?")
_TYPE_BY_SUFFIX: Final = {".avsc": "AVRO", ".proto": "PROTOBUF"}

_registry = registry_option(
    "The schema registry. Default: $EXACTLOG_REGISTRY.", envvar="EXACTLOG_REGISTRY", required=True
)


class _SchemaSource(TypedDict):
    """The arguments that give a schema."""

    file: IO[bytes]
    kind: str | None
    references: tuple[str, ...]


def _schema_command(command: Callable[..., None]) -> click.Command:
    """Add a command that takes a subject and a schema."""
    command = _registry(click.pass_obj(command))
    for decorate in (
        click.option(
            "--reference",
            "references",
            multiple=True,
            metavar="NAME=SUBJECT[:VERSION]",
            help="A registered schema that this one names or imports. Default version: the latest.",
        ),
        click.option(
            "--type",
            "kind",
            type=click.Choice(["avro", "json", "protobuf"], case_sensitive=False),
            help="The schema's format. Default: from the file's name and content.",
        ),
        click.argument("file", type=click.File("rb")),
        click.argument("subject"),
    ):
        command = decorate(command)
    return schema.command()(command)


@click.group(cls=Group)
def schema() -> None:
    """Show, compare, register, configure, delete and copy the schemas of a registry."""


@schema.command("list")
@click.argument("subject", required=False)
@click.option("--deleted", is_flag=True, help="Include soft-deleted subjects and versions.")
@_registry
@click.pass_obj
def list_schemas(settings: Settings, /, *, subject: str | None, deleted: bool, registry: str) -> None:
    """List the latest version of each subject, or all versions of SUBJECT."""
    query, rows = f"?deleted={str(deleted).lower()}", []
    with _client(registry) as client:
        for name in client.request("GET", f"/subjects{query}") if subject is None else [subject]:
            numbers = sorted(client.request("GET", f"{_path(name)}/versions{query}"))
            for number in numbers[-1:] if subject is None else numbers:
                found = client.request("GET", f"{_path(name)}/versions/{number}{query}")
                rows.append({**_summary(found), **({"deleted": found.get("deleted")} if deleted else {})})
    columns = ("subject", "version", "id", "type", *["deleted"] * deleted)
    write_rows(rows, columns=columns, output=settings.output_of_list())


@schema.command()
@click.argument("subject", required=False)
@click.option("--version", "number", type=click.IntRange(1), help="The version of SUBJECT. Default: the latest.")
@click.option("--id", "schema_id", type=click.IntRange(0), help="The id that a record carries, instead of SUBJECT.")
@_registry
@click.pass_obj
def show(
    settings: Settings, /, *, subject: str | None, number: int | None, schema_id: int | None, registry: str
) -> None:
    """Print a schema as a file would hold it. With --output json, print its id, type and references too."""
    if (subject is None) == (schema_id is None) or (subject is None and number is not None):
        raise InvalidUsageError("name either a SUBJECT, which may have a --version, or an --id")
    with _client(registry) as client:
        path = f"/schemas/ids/{schema_id}" if subject is None else f"{_path(subject)}/versions/{number or 'latest'}"
        found = {"id": schema_id, **client.request("GET", path)}
    text = found["schema"]
    if settings.output in {"json", "jsonl"}:
        write_object({**_summary(found), "references": found.get("references") or [], "schema": text}, output="json")
    else:
        write_line(laid_out(_schema_of(found)))


@schema.command()
@click.argument("subject")
@click.argument("old", type=click.IntRange(1), required=False)
@click.argument("new", type=click.IntRange(1), required=False)
@_registry
@click.pass_obj
def diff(settings: Settings, /, *, subject: str, old: int | None, new: int | None, registry: str) -> None:
    """Print the differences between the versions OLD and NEW of SUBJECT. Default: the latest two."""
    path = f"{_path(subject)}/versions"
    with _client(registry) as client:
        numbers = sorted(client.request("GET", path))
        if old is None and len(numbers) < 2:
            raise NotFoundError(f"subject {subject} has only one version, so there is nothing to compare")
        old = old or numbers[-2]
        new = new or numbers[-1]
        lines = differences(*(_schema_of(client.request("GET", f"{path}/{each}?deleted=true")) for each in (old, new)))
    if settings.output in {"json", "jsonl"}:
        write_object({"subject": subject, "old": old, "new": new, "diff": lines}, output="json")
    else:
        write_line("\n".join([f"--- version {old}", f"+++ version {new}", *lines]))


@schema.command()
@click.argument("subject", required=False)
@click.option("--level", type=click.Choice(LEVELS, case_sensitive=False), help="The new compatibility level.")
@click.option(
    "--policy",
    type=click.Choice(POLICIES, case_sensitive=False),
    help="With lenient, a JSON Schema can gain optional properties.",
)
@_registry
@click.pass_obj
def config(settings: Settings, /, *, subject: str | None, level: str | None, policy: str | None, registry: str) -> None:
    """Show or set the compatibility level and policy of SUBJECT, or else the registry's defaults."""
    given = {"compatibility": level, "compatibilityPolicy": policy}
    changes = {name: value for name, value in given.items() if value}
    path = "/config" if subject is None else _path(subject, root="config")
    with _client(registry) as client:
        if changes:
            client.request("PUT", path, changes)
        found = schema_copy.compatibility_of(client, subject)
    if policy not in {None, found["compatibilityPolicy"]}:
        raise InvalidUsageError("this registry does not support a compatibility policy, and has ignored it")
    shown = {"subject": subject, "level": found["compatibility"], "policy": found["compatibilityPolicy"]}
    write_object(shown, output=settings.output_of_list())


@schema.command()
@click.argument("subject")
@click.option("--version", "number", type=click.IntRange(1), help="The version to delete. Default: all.")
@click.option("--permanent", is_flag=True, help="Also remove the schemas, so that their records cannot be decoded.")
@click.option("--yes", is_flag=True, help="Confirm the deletion.")
@_registry
@click.pass_obj
def delete(
    settings: Settings, /, *, subject: str, number: int | None, permanent: bool, yes: bool, registry: str
) -> None:
    """Soft-delete SUBJECT or one of its versions. Records that carry their ids can still be decoded."""
    if not yes:
        effect = "their records cannot be decoded" if permanent else "producers cannot look them up"
        raise InvalidUsageError(f"after schemas of {subject} are deleted, {effect}", hint="Add --yes to confirm.")
    path = _path(subject) if number is None else f"{_path(subject)}/versions/{number}"
    deleted: object = None
    with _client(registry) as client:
        try:
            deleted = client.request("DELETE", path)
        except RegistryError as error:
            if not permanent or error.status != 404:  # it may be soft-deleted already
                raise
        if permanent:
            deleted = client.request("DELETE", f"{path}?permanent=true")
    versions = deleted if number is None else [number]
    write_object({"subject": subject, "deleted": versions, "permanent": permanent}, output=settings.output_of_list())


@_schema_command
def register(settings: Settings, /, *, subject: str, registry: str, **source: Unpack[_SchemaSource]) -> None:
    """Register the schema in FILE under SUBJECT, unless the subject has it. FILE may be - for standard input."""
    with _client(registry) as client:
        body = _body(client, **source)
        found = client.request("POST", f"{_path(subject)}/versions", body)
        if "version" not in found:  # older registries return only the id
            found = client.request("POST", _path(subject), body)
    write_object(
        _summary({"schemaType": body["schemaType"], **found, "subject": subject}), output=settings.output_of_list()
    )


@_schema_command
def check(settings: Settings, /, *, subject: str, registry: str, **source: Unpack[_SchemaSource]) -> None:
    """Check that SUBJECT would accept the schema in FILE, and change nothing. An incompatible one exits with 4."""
    with _client(registry) as client:
        body = _body(client, **source)
        result = client.request("POST", f"/compatibility{_path(subject)}/versions?verbose=true", body)
        if not result["is_compatible"]:
            reasons = ". ".join(result.get("messages") or ["The registry gives no reason"])
            raise SchemaIncompatibleError(f"the schema is incompatible with {subject}. {reasons}")
        try:
            client.request("GET", f"{_path(subject)}/versions")
        except RegistryError as error:
            if error.status != 404:
                raise
            settings.say(f"{subject} has no version yet, so any valid schema is compatible")
    write_object({"subject": subject, "compatible": True}, output=settings.output_of_list())


@schema.command()
@click.argument("subjects", metavar="[SUBJECT]...", nargs=-1)
@click.option(
    "--to",
    required=True,
    metavar="URL",
    envvar="EXACTLOG_TO_REGISTRY",
    help="The registry that the schemas move to, with USER:PASSWORD@ if it needs them. Default: $EXACTLOG_TO_REGISTRY.",
)
@click.option("--dry-run", is_flag=True, help="Show the changes without making them.")
@_registry
@click.pass_obj
def copy(settings: Settings, /, *, subjects: tuple[str, ...], to: str, dry_run: bool, registry: str) -> None:
    """Copy schemas to another registry, with their ids, versions and levels. Without SUBJECT, it takes all.

    Records carry the id of their schema, so run it whenever topics move. You can repeat it. The target must support
    the mode IMPORT, and a conflicting id changes nothing. Keep the subject _exactlog-last-id, which prevents id reuse.
    """
    steps: list[schema_copy.Step] = []
    with _client(registry) as source:
        target = RegistryClient(to)
        if source.url == target.url:
            raise InvalidUsageError("--to and --registry name the same registry")
        try:
            schema_copy.copy_schemas(
                source, target, subjects, is_dry_run=dry_run, report=steps.append, warn=settings.say
            )
        except Exception:
            if imported := sum(step.change.startswith("import") for step in steps if not dry_run):
                settings.say(f"{imported} versions were imported before the error; repeat the command to continue")
            raise
    write_rows(map(asdict, steps), columns=("subject", "version", "id", "change"), output=settings.output_of_list())


@contextmanager
def _client(url: str) -> Iterator[RegistryClient]:
    """Provide a client, and give the registry's errors the exit codes of their kind."""
    try:
        yield RegistryClient(url)
    except RegistryError as error:
        if error.status in {401, 403}:
            raise RegistryDeniedError(str(error), hint=_LOGIN_HINT if error.status == 401 else "") from error
        if (error.error_code or 0) // 100 == 404:
            raise NotFoundError(str(error), hint="`exactlog schema list` shows the subjects.") from error
        if error.status == 409:
            raise SchemaIncompatibleError(error.message) from error
        if error.status == 422:
            hint = "Pass each one as --reference NAME=SUBJECT." if "`references`" in error.message else ""
            raise InvalidUsageError(error.message, hint=hint) from error
        raise


def _body(client: RegistryClient, file: IO[bytes], kind: str | None, references: tuple[str, ...]) -> dict[str, Any]:
    content = file.read(SOURCE_BYTES_MAX + 1)
    if len(content) > SOURCE_BYTES_MAX:
        raise InvalidUsageError(f"the file has more than {SOURCE_BYTES_MAX} bytes, so it is not a schema")
    text = decode_text(content)
    suffix = PurePath(str(getattr(file, "name", ""))).suffix.lower()
    return {
        "schema": text,
        "schemaType": kind.upper() if kind else _TYPE_BY_SUFFIX.get(suffix) or _type_of(text, suffix),
        "references": [_reference(client, each) for each in references],
    }


def _type_of(text: str, suffix: str) -> str:
    try:
        if suffix == ".json":
            json.loads(text)
        kind = detect_type(text)
    except (ValueError, RecursionError) as error:
        raise InvalidUsageError(f"the schema is not valid JSON: {error}") from error
    if kind is None:
        raise InvalidUsageError("the file could be Avro or JSON Schema, or is not a schema", hint="Add --type.")
    return kind


def _schema_of(found: dict[str, Any]) -> Schema:
    references = msgspec.convert(found.get("references") or (), prepared(tuple[Reference, ...]))
    return Schema(found["schema"], found.get("schemaType") or "AVRO", references)


def _reference(client: RegistryClient, text: str) -> dict[str, object]:
    match = _REFERENCE.fullmatch(text)
    if match is None:
        raise InvalidUsageError(f"--reference {text} is not of the form NAME=SUBJECT or NAME=SUBJECT:VERSION")
    name, subject, number = match.groups()
    found = client.request("GET", f"{_path(subject)}/versions/{number or 'latest'}")
    return {"name": name, "subject": subject, "version": found["version"]}


def _summary(found: dict[str, Any]) -> dict[str, object]:
    names: dict[str, object] = {name: found[name] for name in ("subject", "version", "id") if name in found}
    return {**names, "type": found.get("schemaType") or "AVRO"}


def _path(subject: str, *, root: str = "subjects") -> str:
    if not subject:
        raise InvalidUsageError("the subject is empty")
    return f"/{root}/{quote_subject(subject)}"
