"""Holds the broker's users and ACLs, and changes them durably."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import Executor
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from exactlog.broker.rejection_log import logged_error
from exactlog.broker.security.audit import AuditLog
from exactlog.broker.security.passwords import Passwords
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.clock import Clock
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError
from exactlog.core.security.acl_authorizer import AclAuthorizer
from exactlog.core.security.security_state_format import SECRET_BYTES, SecurityState
from exactlog.extras import install_hint
from exactlog.storage.catalog.catalog import Catalog

if TYPE_CHECKING:
    from exactlog.broker.security.tokens import Tokens


_ACCOUNT_BYTES: Final = 8


class AccessControl:
    """The users and ACLs of one broker.

    Attributes:
        clock: decides when tokens and sessions expire.
        tokens: verifies tokens. It is None unless OAUTHBEARER is enabled.
        audit: receives logins, denials and changes.
        state: the current users and ACLs. A change replaces it.
        authorizer: decides by the stored ACLs. It is None unless `acl.enabled` is set.

    Raises:
        ConfigError: OAUTHBEARER lacks its extra or its key file.
        DamageError: the catalog's users and ACLs are malformed.
    """

    def __init__(
        self, config: BrokerConfig, catalog: Catalog, executor: Executor, audit: AuditLog, clock: Clock
    ) -> None:
        self.clock = clock
        self.tokens = _load_tokens(config, clock) if config.has_tokens else None
        self.audit = audit
        self._catalog = catalog
        self._executor = executor
        self._changing = asyncio.Lock()
        self.state = SecurityState(os.urandom(SECRET_BYTES))
        self.passwords = Passwords(lambda: self.state)
        self.authorizer: AclAuthorizer | None = None
        if config.acl_enabled:
            self.authorizer = AclAuthorizer(
                super_users=config.super_principals, allow_without_acl=config.allow_everyone_if_no_acl_found
            )
        self.reload(catalog)

    def reload(self, catalog: Catalog) -> None:
        """Use the users and ACLs of this catalog, as a follower must after each change. Any thread may call this."""
        self._use(catalog.security_state() or self.state)

    def switch_catalog(self, catalog: Catalog, executor: Executor) -> None:
        """Use and change another catalog from now on. Existing logins stay valid if their users are in it."""
        self._catalog = catalog
        self._executor = executor
        self._use(catalog.security_state() or SecurityState(self.state.secret))

    def watch_deletion(self, user: str) -> Callable[[], bool]:
        """Return a function that is true once the user has been deleted, even if its name is in use again."""
        account = self.state.account(user)
        return lambda: account is None or self.state.account(user) != account

    async def change[Result](self, compute: Callable[[SecurityState], tuple[SecurityState, Result]]) -> Result:
        """Store and use the state that `compute` returns, and return its result. It runs in a thread.

        Raises:
            KafkaError: POLICY_VIOLATION above a limit, or KAFKA_STORAGE_ERROR.
        """

        def apply() -> Result:
            state, result = compute(self.state)
            if state != self.state:
                state = replace(state, accounts=self._accounts_of(state))
                self._catalog.set_security_state(state)
                self._use(state)
            return result

        async with self._changing:
            try:
                return await asyncio.get_running_loop().run_in_executor(self._executor, apply)
            except OSError as error:
                reason = f"cannot store the users and ACLs: {error}"
                raise logged_error("a change of users or ACLs", ErrorCode.KAFKA_STORAGE_ERROR, reason) from error

    def _accounts_of(self, changed: SecurityState) -> dict[str, str]:
        """Keep the account ids of the remaining users, and assign one to each new user."""
        kept = {user: account for user, account in self.state.accounts.items() if user in changed.users}
        return kept | {user: os.urandom(_ACCOUNT_BYTES).hex() for user in changed.users if user not in self.state.users}

    def _use(self, state: SecurityState) -> None:
        if self.authorizer is not None and state.acls != self.state.acls:
            self.authorizer.load(state.acls)
        self.state = state


def _load_tokens(config: BrokerConfig, clock: Clock) -> "Tokens":
    try:
        from exactlog.broker.security.tokens import Tokens  # noqa: PLC0415  optional, and slow to import
    except ModuleNotFoundError as error:
        raise ConfigError(f"OAUTHBEARER needs the package {error.name}", hint=install_hint("oauth")) from error
    return Tokens(config, clock)
