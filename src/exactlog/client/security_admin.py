"""The port for managing a cluster's users and ACLs."""

from collections.abc import Sequence
from typing import Protocol

from exactlog.core.security.acls import Acl, AclFilter
from exactlog.core.security.credentials import ITERATIONS_MIN, ScramMechanism


class SecurityAdmin(Protocol):
    """Manages SCRAM users and ACLs. Listing needs DESCRIBE on the cluster, and changing needs ALTER."""

    async def set_password(self, user: str, password: str, *, iterations: int = ITERATIONS_MIN) -> None:
        """Create the user or replace its password, for every SCRAM mechanism. Only salted hashes are sent."""

    async def list_users(self) -> dict[str, dict[ScramMechanism, int]]:
        """Return the iteration count of each user's credentials."""

    async def delete_user(self, user: str) -> None:
        """Delete the user's credentials, but not its ACLs. Raise `NotFoundError` if it has none."""

    async def create_acls(self, acls: Sequence[Acl]) -> None:
        """Create the ACLs that do not exist yet."""

    async def list_acls(self, wanted: AclFilter) -> list[Acl]:
        """Return the matching ACLs, sorted."""

    async def delete_acls(self, filters: Sequence[AclFilter]) -> list[Acl]:
        """Delete the ACLs that match any filter, and return them sorted."""
