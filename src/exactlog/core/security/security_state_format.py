"""The users and ACLs of a broker, as the JSON document that its catalog stores.

See docs/formats/security_state_format.md.
"""

import hashlib
import hmac
from collections.abc import Iterable
from typing import Final, Self

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, KafkaError
from exactlog.core.model.restore_advice import RESTORE_WHOLE_BACKUP
from exactlog.core.security.acls import Acl
from exactlog.core.security.credentials import ITERATIONS_MIN, SALT_BYTES, Credential, ScramMechanism
from exactlog.type_preparation import prepared

SECRET_BYTES: Final = 32
USERS_MAX: Final = 20_000
ACLS_MAX: Final = 100_000
STATE_BYTES_MAX: Final = 32 * 1024 * 1024
_FORMAT_VERSION: Final = 1


class SecurityState(Struct, frozen=True):
    """All users and ACLs. It is never modified, so threads can share it.

    Attributes:
        secret: random bytes from which decoy credentials are derived.
        users: the credentials of each user, in the order of their mechanisms. A user has at least one.
        accounts: the random id of each user that a running broker added. It lasts until the user is deleted, so a
            follower that misses the deletion can still distinguish the user from a later one of the same name.
    """

    secret: bytes
    users: dict[str, tuple[Credential, ...]] = {}
    acls: tuple[Acl, ...] = ()
    format: int = _FORMAT_VERSION
    accounts: dict[str, str] = {}

    def __repr__(self) -> str:
        return f"SecurityState({len(self.users)} users, {len(self.acls)} ACLs)"

    def account(self, user: str) -> str | None:
        """Return the user's account id, which is empty if it was assigned none. Return None for an unknown user."""
        return self.accounts.get(user, "") if user in self.users else None

    def credential(self, user: str, mechanism: ScramMechanism | None = None) -> Credential | None:
        """Return the user's credential for the mechanism. Without a mechanism, return the strongest one."""
        return next((each for each in reversed(self.users.get(user, ())) if mechanism in (None, each.mechanism)), None)

    def credential_or_decoy(self, user: str, mechanism: ScramMechanism | None = None) -> Credential:
        """Return the user's credential, or else one that matches no password.

        A decoy has the cost and salt length of a real credential. Its salt is the same at every attempt, on every
        member and after a restart, so neither the challenge nor the time taken shows whether the user exists.
        """
        like = self.credential(next(iter(self.users), ""), mechanism) or Credential(
            mechanism or ScramMechanism.SHA_512, ITERATIONS_MIN, bytes(SALT_BYTES), b"", b""
        )
        seed = hmac.digest(self.secret, f"{like.mechanism},{user}".encode(), "sha256")
        decoy = Credential(
            like.mechanism, like.iterations, hashlib.shake_256(seed).digest(len(like.salt)), seed[:16], b""
        )
        return self.credential(user, mechanism) or decoy

    def with_credentials(self, changes: Iterable[tuple[str, ScramMechanism, Credential | None]]) -> Self:
        """Set the credentials of users, or delete those that are None."""
        users = dict(self.users)
        for user, mechanism, credential in changes:
            kept = [each for each in users.get(user, ()) if each.mechanism != mechanism]
            kept += [] if credential is None else [credential]
            users[user] = tuple(sorted(kept, key=lambda each: each.mechanism))
        return replace(self, users={user: credentials for user, credentials in users.items() if credentials})

    def with_acls(self, added: Iterable[Acl]) -> Self:
        """Add the ACLs that are not stored yet."""
        return replace(self, acls=tuple(dict.fromkeys((*self.acls, *added))))


def encode_security_state(state: SecurityState) -> str:
    """Encode the state, or raise `KafkaError` with POLICY_VIOLATION if it exceeds a limit."""
    content = msgspec.json.encode(state)
    for count, limit, what in (
        (len(state.users), USERS_MAX, "users"),
        (len(state.acls), ACLS_MAX, "ACLs"),
        (len(content), STATE_BYTES_MAX, "bytes of users and ACLs"),
    ):
        if count > limit:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"The broker stores at most {limit} {what}, not {count}.")
    return content.decode()


def decode_security_state(text: str) -> SecurityState:
    """Decode the state, or raise `DamageError`."""
    try:
        state = msgspec.json.decode(text, type=prepared(SecurityState))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        hint = RESTORE_WHOLE_BACKUP
        raise DamageError(
            f"catalog: the users and ACLs are malformed: {error}", hint=hint, needs_backup=True
        ) from error
    if state.format != _FORMAT_VERSION:
        raise DamageError(f"catalog: the users and ACLs have format {state.format}", hint="upgrade exactlog")
    return state
