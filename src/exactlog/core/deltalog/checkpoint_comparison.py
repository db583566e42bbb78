"""Verifies a checkpoint against the result of replaying the delta log.

The table state must be identical. The checkpoint may have fewer producers, because producer expiry
(`producer.id.expiration.ms`) is not recorded in the delta log. A producer that expired and then wrote again lacks its
earlier history. A producer with an open transaction never expires.

Because the replay keeps expired producers, it can reach the partition's limit and evict producers that the broker has
kept. Only open transactions are then compared, because those are never evicted.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from exactlog.core.deltalog.checkpoint_format import OpenTransactionEntry
from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.core.log.producer_state import ProducerEntry, ProducerStates
from exactlog.core.model.ids import Offset, ProducerId

_NO_COORDINATOR_EPOCH: Final = -1
_SHOWN_MAX: Final = 200  # characters of a value in a message


def find_table_difference(stored: TableSnapshot, replayed: TableSnapshot) -> str | None:
    """Describe the first table field in which the checkpoint differs from the replay, or return None."""
    for name in TableSnapshot.__struct_fields__:
        stored_value, replayed_value = getattr(stored, name), getattr(replayed, name)
        if name == "deleted_records_epoch" and 0 in {stored_value, replayed_value}:
            continue  # The checkpoints of older releases lack it.
        if name in {"trimmed_timestamp", "expired_timestamp"} and stored_value < replayed_value:
            continue  # An older release has dropped it from a checkpoint, after a rollback or during an upgrade.
        if stored_value != replayed_value:
            return f"its {name} differs from the replay: {_shorten(stored_value)}, not {_shorten(replayed_value)}"
    return None


def find_producers_difference(
    stored: Iterable[ProducerEntry], open_transactions: Sequence[OpenTransactionEntry], replayed: ProducerStates
) -> str | None:
    """Describe the first difference in producer state that expiry cannot explain, or return None."""
    known: dict[ProducerId, Offset | None] = {}
    for entry in stored:
        if difference := _find_producer_difference(entry, replayed):
            return difference
        known[entry.producer_id] = entry.txn_start_offset
    for expected in replayed.snapshot():
        if expected.txn_start_offset is not None and expected.producer_id not in known:
            return f"it omits producer {expected.producer_id}, which has an open transaction"
    listed = {transaction.producer_id for transaction in open_transactions}
    for producer_id, first_offset in known.items():
        if first_offset is not None and producer_id not in listed:
            return f"it does not list the open transaction of producer {producer_id}"
    for transaction in open_transactions:
        if known.get(transaction.producer_id) != transaction.first_offset:
            return f"it lists an open transaction of producer {transaction.producer_id} that is not open"
    return None


def _find_producer_difference(stored: ProducerEntry, replayed: ProducerStates) -> str | None:
    expected = replayed.get(stored.producer_id)
    if replayed.has_evicted:
        if stored.txn_start_offset != (None if expected is None else expected.txn_start_offset):
            return f"its open transaction of producer {stored.producer_id} does not match the producer's batches"
    elif expected is None:
        return f"it lists producer {stored.producer_id}, which has written nothing"
    elif not _matches_after_expiry(stored, expected):
        return f"its state of producer {stored.producer_id} does not match the producer's batches"
    return None


def _matches_after_expiry(stored: ProducerEntry, expected: ProducerEntry) -> bool:
    """Return whether the entries match, allowing for history that was lost when the producer expired."""
    kept = len(stored.batches)
    return (
        stored.producer_epoch == expected.producer_epoch
        and stored.last_timestamp == expected.last_timestamp
        and stored.txn_start_offset == expected.txn_start_offset
        and stored.coordinator_epoch in {_NO_COORDINATOR_EPOCH, expected.coordinator_epoch}
        and stored.batches == expected.batches[len(expected.batches) - kept :]
    )


def _shorten(value: object) -> str:
    text = repr(value)
    return text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}..."
