"""Runs the commands for users and ACLs against a broker, or against the data directory of a stopped one."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import click
from msgspec.structs import replace

from exactlog.cli.arguments.data_directory import DataDirectory
from exactlog.cli.client import run_with_client
from exactlog.cli.settings import Settings
from exactlog.client.security_admin import SecurityAdmin
from exactlog.core.model.errors import DirectoryLockedError, NotFoundError
from exactlog.core.security.acls import Acl, AclFilter
from exactlog.core.security.credentials import ITERATIONS_MIN, SALT_BYTES, ScramMechanism, derive_credential
from exactlog.core.security.security_state_format import SECRET_BYTES, SecurityState
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog
from exactlog.storage.fs.directory_lock import DirectoryLock

data_dir_option: Final = click.option(
    "--data-dir",
    type=DataDirectory(file_okay=False),
    help="Use this data directory instead of a broker. Its broker must be stopped, or not started yet.",
)


def run_on_target[Result](
    settings: Settings,
    data_dir: Path | None,
    work: Callable[[SecurityAdmin], Awaitable[Result]],
    *,
    may_create: bool = False,
) -> Result:
    """Return the result of `work`, which gets the directory if there is one, and otherwise the broker."""
    if data_dir is None:
        return run_with_client(settings, lambda client: work(client.security))
    if not may_create and not (data_dir / CATALOG_NAME).exists():
        raise NotFoundError(f"{data_dir} is not a data directory", hint="Check --data-dir.")

    async def run() -> Result:
        with DirectoryLock(str(data_dir)), closing(Catalog(str(data_dir / CATALOG_NAME))) as catalog:
            return await work(_CatalogAdmin(catalog))

    try:
        return asyncio.run(run())
    except DirectoryLockedError as error:
        error.hint = "Stop the broker, or omit --data-dir to send the command to it."
        raise


class _CatalogAdmin:
    """Implements `SecurityAdmin` on a catalog."""

    def __init__(self, catalog: Catalog) -> None:
        self._store = catalog.set_security_state
        self._state = catalog.security_state() or SecurityState(os.urandom(SECRET_BYTES))

    async def set_password(self, user: str, password: str, *, iterations: int = ITERATIONS_MIN) -> None:
        changes = [
            (user, mechanism, derive_credential(mechanism, password, os.urandom(SALT_BYTES), iterations))
            for mechanism in ScramMechanism
        ]
        self._change(self._state.with_credentials(changes))

    async def list_users(self) -> dict[str, dict[ScramMechanism, int]]:
        return {user: {each.mechanism: each.iterations for each in found} for user, found in self._state.users.items()}

    async def delete_user(self, user: str) -> None:
        if user not in self._state.users:
            raise NotFoundError(f"user {user} does not exist")
        self._change(self._state.with_credentials((user, mechanism, None) for mechanism in ScramMechanism))

    async def create_acls(self, acls: Sequence[Acl]) -> None:
        self._change(self._state.with_acls(acls))

    async def list_acls(self, wanted: AclFilter) -> list[Acl]:
        return sorted(filter(wanted.matches, self._state.acls))

    async def delete_acls(self, filters: Sequence[AclFilter]) -> list[Acl]:
        deleted = {acl for wanted in filters for acl in self._state.acls if wanted.matches(acl)}
        self._change(replace(self._state, acls=tuple(acl for acl in self._state.acls if acl not in deleted)))
        return sorted(deleted)

    def _change(self, state: SecurityState) -> None:
        if state != self._state:
            self._store(state)
            self._state = state
