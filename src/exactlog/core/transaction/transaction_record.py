"""Encodes and decodes the records of `__transaction_state`."""

import struct
from typing import Final

from msgspec import Struct

from exactlog.core.model.decisions import UnknownRecord
from exactlog.core.model.errors import DecodeError
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.core.transaction.transaction_state_format import (
    KEY_VERSION,
    decode_transaction_key,
    decode_transaction_value,
    encode_transaction_key,
    encode_transaction_value,
)

_KEY_KIND: Final = struct.Struct(">h")


class TransactionRecord(Struct, frozen=True, gc=False):
    """The new entry of a transactional id. None deletes the id."""

    transactional_id: str
    entry: TransactionEntry | None

    def encode_key(self) -> bytes:
        return encode_transaction_key(self.transactional_id)

    def encode_value(self) -> bytes | None:
        """Return the encoded entry, or None for a tombstone."""
        return None if self.entry is None else encode_transaction_value(self.entry)


type AnyTransactionRecord = TransactionRecord | UnknownRecord


def decode_record(key: bytes, value: bytes | None) -> AnyTransactionRecord:
    """Decode a record of `__transaction_state`.

    Raises:
        DecodeError: the bytes are truncated or do not match their version's schema.
    """
    if len(key) < _KEY_KIND.size:
        raise DecodeError(f"a transaction log key of {len(key)} bytes is too short to hold its version")
    if _KEY_KIND.unpack_from(key)[0] != KEY_VERSION:
        return UnknownRecord(bytes(key), None if value is None else bytes(value))
    transactional_id = decode_transaction_key(key)
    entry = None if value is None else decode_transaction_value(transactional_id, value)
    return TransactionRecord(transactional_id, entry)
