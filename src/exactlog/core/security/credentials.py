"""Salted credentials (RFC 5802), from which a password cannot be recovered except by guessing.

As in Kafka, names and passwords are used as UTF-8 without SASLprep.
"""

import hashlib
import hmac
from enum import IntEnum
from typing import Final

from msgspec import Struct

ITERATIONS_MIN: Final = 4_096
ITERATIONS_MAX: Final = 16_384
"""Kafka's range for the iterations of PBKDF2."""
SALT_BYTES: Final = 32
USER_NAME_LENGTH_MAX: Final = 1_024


class ScramMechanism(IntEnum):
    """A SCRAM mechanism, with Kafka's numbering."""

    SHA_256 = 1
    SHA_512 = 2

    @property
    def hash_name(self) -> str:
        return self.name.replace("_", "").lower()

    @property
    def sasl_name(self) -> str:
        return f"SCRAM-{self.name.replace('_', '-')}"


SCRAM_MECHANISMS: Final = {mechanism.sasl_name: mechanism for mechanism in ScramMechanism}


class Credential(Struct, frozen=True):
    """What the broker stores to verify one user's password with one mechanism."""

    mechanism: ScramMechanism
    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes

    def __repr__(self) -> str:
        return f"Credential({self.mechanism.sasl_name}, iterations={self.iterations})"

    def matches(self, password: str) -> bool:
        """Return whether this is the credential of the password. It takes milliseconds, so call it in a thread."""
        other = derive_credential(self.mechanism, password, self.salt, self.iterations)
        return hmac.compare_digest(other.stored_key, self.stored_key)


def salt_password(mechanism: ScramMechanism, password: str, salt: bytes, iterations: int) -> bytes:
    """Compute SCRAM's SaltedPassword. It takes milliseconds, so an event loop must call it in a thread."""
    return hashlib.pbkdf2_hmac(mechanism.hash_name, password.encode(), salt, iterations)


def client_key(mechanism: ScramMechanism, salted_password: bytes) -> bytes:
    return hmac.digest(salted_password, b"Client Key", mechanism.hash_name)


def credential_of(mechanism: ScramMechanism, salted_password: bytes, salt: bytes, iterations: int) -> Credential:
    """Derive the credential from a salted password, which is enough to log in and so must not be stored."""
    stored_key = hashlib.new(mechanism.hash_name, client_key(mechanism, salted_password)).digest()
    server_key = hmac.digest(salted_password, b"Server Key", mechanism.hash_name)
    return Credential(mechanism, iterations, salt, stored_key, server_key)


def derive_credential(
    mechanism: ScramMechanism, password: str, salt: bytes, iterations: int = ITERATIONS_MIN
) -> Credential:
    return credential_of(mechanism, salt_password(mechanism, password, salt, iterations), salt, iterations)


def user_name_fault(name: str) -> str | None:
    """Return why the text cannot be a user's name, or None if it can."""
    if not 1 <= len(name) <= USER_NAME_LENGTH_MAX or "\0" in name:
        return f"A user name must have 1 to {USER_NAME_LENGTH_MAX} characters and no NUL."
    return None
