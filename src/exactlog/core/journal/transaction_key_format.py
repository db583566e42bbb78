"""The headers on the appends of a transaction with an idempotency key. See `docs/formats/transaction_key_format.md`."""

import re
from collections.abc import Iterable
from hashlib import sha256
from typing import Final, NamedTuple

TRANSACTION_KEY_HEADER: Final = "exactlog.transaction-key"
CAUGHT_ERRORS_HEADER: Final = "exactlog.transaction-errors"
"""It is a second header, because release 0.5.0 would not recognize a key whose value had another field."""
VERSION: Final = 1

_VALUE: Final = re.compile(
    rf"{VERSION} ([0-9a-f]{{32}}) ([0-9a-f]{{16}}) ([0-9a-f]{{16}}) ([0-9]{{1,9}}) ([0-9]{{1,9}})"
)


class KeyStamp(NamedTuple):
    """The fields of the key's header.

    Attributes:
        key: the hash of the idempotency key.
        transaction: a random id, because unrelated transactions on other journals may have the same key.
        plan: the hash of the journals of all steps, including the steps that wrote nothing.
        step: the number of the block's earlier steps on this journal.
        order: the number of its earlier steps on all journals.
    """

    key: str
    transaction: str
    plan: str
    step: int
    order: int


def key_hash(key: str) -> str:
    return sha256(key.encode()).hexdigest()[:32]


def plan_hash(transaction: str, journal_ids: Iterable[str]) -> str:
    """Hash the journal id of each step. Topics are left out, because a copy of a topic has another name."""
    return key_hash(" ".join([transaction, *sorted(map(key_hash, journal_ids))]))[:16]


def encode_stamp(stamp: KeyStamp) -> str:
    return " ".join(map(str, (VERSION, *stamp)))


def decode_stamp(text: str) -> KeyStamp | None:
    """Parse the header. Return None for another value, which an application may have written under this name."""
    found = _VALUE.fullmatch(text)
    return None if found is None else KeyStamp(found[1], found[2], found[3], int(found[4]), int(found[5]))


def errors_hash(transaction: str, errors: Iterable[tuple[int, BaseException]]) -> str:
    """Hash the order of each step that raised, with its error's class name and message."""
    texts = (f"{order} {type(error).__name__} {error}" for order, error in errors)
    hashes = (key_hash(text.encode(errors="backslashreplace").decode()) for text in texts)
    return key_hash(" ".join([transaction, *hashes]))[:16]


def encode_caught_errors(transaction: str, errors: str) -> str:
    return f"{VERSION} {transaction} {errors}"


def decode_caught_errors(transaction: str, text: str) -> str | None:
    """Return the hash in the header, or None if the value is not this transaction's, such as a forwarded one."""
    prefix = encode_caught_errors(transaction, "")
    return text.removeprefix(prefix) if text.startswith(prefix) else None
