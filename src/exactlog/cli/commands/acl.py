"""`exactlog acl`: add, list and delete ACLs."""

from collections.abc import Callable, Iterable
from itertools import product
from pathlib import Path
from typing import Any, Final

import click
from msgspec import Struct
from msgspec.structs import astuple

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import write_rows
from exactlog.cli.security_target import data_dir_option, run_on_target
from exactlog.cli.settings import Group, Settings
from exactlog.client.security_admin import SecurityAdmin
from exactlog.core.model.authorization import CLUSTER_NAME
from exactlog.core.model.errors import NotFoundError
from exactlog.core.security.acl_warnings import acl_warnings, reason_never_matches
from exactlog.core.security.acls import (
    ANY,
    WILDCARD,
    Acl,
    AclFilter,
    AclOperation,
    AclResource,
    PatternType,
    Permission,
)

_COLUMNS: Final = ("principal", "permission", "operation", "resource_type", "resource", "pattern", "host")
_OPERATIONS: Final = {
    operation.name.lower().replace("_", "-"): operation
    for operation in AclOperation
    if operation <= AclOperation.IDEMPOTENT_WRITE
}
_OPTIONS: Final = (
    click.option(
        "--principal", "principals", metavar="User:NAME", multiple=True, help="User:* is everyone. Repeatable."
    ),
    click.option(
        "--operation",
        "operations",
        type=click.Choice(list(_OPERATIONS), case_sensitive=False),
        multiple=True,
        help="Repeatable.",
    ),
    click.option("--topic", "topics", metavar="NAME", multiple=True, help="A topic, or * for all. Repeatable."),
    click.option("--group", "groups", metavar="NAME", multiple=True, help="A group, or * for all. Repeatable."),
    click.option("--transactional-id", "ids", metavar="ID", multiple=True, help="An id, or * for all. Repeatable."),
    click.option("--cluster", is_flag=True, help="The cluster itself."),
    click.option(
        "--prefixed/--literal", default=None, help="Whether the names are prefixes. Added ACLs are literal by default."
    ),
    click.option("--deny/--allow", default=None, help="The permission. Added ACLs allow by default."),
    click.option(
        "--host", metavar="ADDRESS", help="The client's IP address or CIDR block. Added ACLs have * by default."
    ),
    data_dir_option,
)


class _Selection(Struct, frozen=True):
    """The options that describe ACLs. They stand for every combination of their values."""

    principals: tuple[str, ...]
    operations: tuple[str, ...]
    topics: tuple[str, ...]
    groups: tuple[str, ...]
    ids: tuple[str, ...]
    cluster: bool
    prefixed: bool | None
    deny: bool | None
    host: str | None

    @property
    def resources(self) -> list[tuple[int, str]]:
        return [
            *product([AclResource.TOPIC], self.topics),
            *product([AclResource.GROUP], self.groups),
            *product([AclResource.TRANSACTIONAL_ID], self.ids),
            *[(AclResource.CLUSTER, CLUSTER_NAME)] * self.cluster,
        ]

    def filters(self) -> list[AclFilter]:
        """Return the filters, in which an omitted option matches everything."""
        pattern = {None: ANY, True: PatternType.PREFIXED, False: PatternType.LITERAL}[self.prefixed]
        permission = {None: ANY, True: Permission.DENY, False: Permission.ALLOW}[self.deny]
        resources: list[tuple[int, str | None]] = [*self.resources] or [(ANY, None)]
        principals: list[str | None] = [each if ":" in each else f"User:{each}" for each in self.principals]
        return [
            AclFilter(kind, name, pattern, principal, self.host, operation, permission)
            for kind, name in resources
            for principal in principals or [None]
            for operation in [int(_OPERATIONS[each]) for each in self.operations] or [ANY]
        ]


def _with_options[Function: Callable[..., None]](function: Function) -> Function:
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


@click.group(cls=Group)
def acl() -> None:
    """Add, list and delete ACLs."""


@acl.command()
@_with_options
@click.pass_obj
def add(settings: Settings, /, *, data_dir: Path | None, **options: Any) -> None:  # noqa: ANN401  click's values
    """Add an ACL for each combination of principal, operation and resource."""
    defaults: dict[str, Any] = {"prefixed": False, "deny": False, "host": WILDCARD}
    selection = _Selection(**defaults | {name: value for name, value in options.items() if value is not None})
    if not (selection.principals and selection.operations and selection.resources):
        hint = "Example: exactlog acl add --principal User:alice --operation read --topic orders --group billing"
        raise InvalidUsageError("an ACL needs a principal, an operation and a resource", hint=hint)
    acls = sorted({Acl(*astuple(each)) for each in selection.filters()})
    for each in acls:
        _check(each)
    for warning in acl_warnings(acls):
        settings.say(f"warning: {warning}")
    run_on_target(settings, data_dir, lambda admin: admin.create_acls(acls), may_create=True)
    _write(acls, settings)


@acl.command("list")
@_with_options
@click.pass_obj
def list_acls(settings: Settings, /, *, data_dir: Path | None, **options: Any) -> None:  # noqa: ANN401
    """List the ACLs that match the options. Names are compared exactly."""

    async def find(admin: SecurityAdmin) -> set[Acl]:
        return {each for wanted in _Selection(**options).filters() for each in await admin.list_acls(wanted)}

    _write(sorted(run_on_target(settings, data_dir, find)), settings)


@acl.command()
@_with_options
@click.pass_obj
def delete(settings: Settings, /, *, data_dir: Path | None, **options: Any) -> None:  # noqa: ANN401
    """Delete the ACLs that `list` shows with the same options, and print them."""
    selection = _Selection(**options)
    if not (selection.principals or selection.resources):
        raise InvalidUsageError("name a principal or a resource whose ACLs to delete")
    deleted = run_on_target(settings, data_dir, lambda admin: admin.delete_acls(selection.filters()))
    if not deleted:
        raise NotFoundError("no ACL matches these options", hint="`exactlog acl list` shows all of them.")
    _write(deleted, settings)


def _check(added: Acl) -> None:
    """Reject an invalid ACL, and those that Kafka accepts although they would never apply."""
    if fault := added.fault() or reason_never_matches(added):
        raise InvalidUsageError(fault)


def _write(acls: Iterable[Acl], settings: Settings) -> None:
    rows = (
        {
            "principal": each.principal,
            "permission": Permission(each.permission_type).name.lower(),
            "operation": AclOperation(each.operation).name.lower().replace("_", "-"),
            "resource_type": AclResource(each.resource_type).name.lower().replace("_", "-"),
            "resource": each.resource_name,
            "pattern": PatternType(each.pattern_type).name.lower(),
            "host": each.host,
        }
        for each in acls
    )
    write_rows(rows, columns=_COLUMNS, output=settings.output_of_list())
