"""Aborts that the coordinator initiates: after a timeout, a takeover by a new producer, or a lost registration.

The epoch is bumped exactly once (KAFKA-19367). If that exhausts it, a new producer id is allocated (KAFKA-20090).
Further requests of the old producer are rejected, and the next producer gets its own epoch.
"""

from exactlog.core.model.ids import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.transaction.draft import Draft
from exactlog.core.transaction.entry import (
    EPOCH_MAX,
    EPOCH_PER_TRANSACTION_VERSION,
    TransactionEntry,
    complete,
    fence,
    prepare,
)
from exactlog.core.transaction.requests import WriteMarkers
from exactlog.core.transaction.states import ONGOING


def abort(
    entry: TransactionEntry,
    draft: Draft,
    *,
    is_fenced_permanently: bool = True,
    partitions: tuple[TopicPartition, ...] | None = None,
) -> bool:
    """Abort a transaction and fence its producer. The epoch is bumped even if no transaction is open.

    Args:
        is_fenced_permanently: whether the producer cannot recover with its id and epoch. Applies below version 2.
        partitions: where to write markers. None means the transaction's partitions.

    Returns:
        False if a new producer id is needed and none is available.
    """
    version = _version(entry, draft)
    needs_id = version >= EPOCH_PER_TRANSACTION_VERSION and entry.is_epoch_used_up
    next_producer_id = draft.new_producer_id() if needs_id else NO_PRODUCER_ID
    if next_producer_id is None:
        return False
    if entry.state is ONGOING:
        is_remembered = version >= EPOCH_PER_TRANSACTION_VERSION or not is_fenced_permanently
        entry = fence(entry, last_producer_epoch=entry.producer_epoch if is_remembered else NO_PRODUCER_EPOCH)
    draft.put(
        prepare(
            entry,
            is_commit=False,
            transaction_version=version,
            next_producer_id=next_producer_id,
            partitions=partitions,
            now_ms=draft.now_ms,
        )
    )
    return True


def abort_orphan(
    producer_id: ProducerId, producer_epoch: ProducerEpoch, partition: TopicPartition, draft: Draft
) -> bool:
    """Abort a producer's open data in a partition, unless its transaction will write a marker there anyway.

    A crash can keep data but lose the record that added its partition. The marker carries the next epoch, and the entry
    moves to that epoch. A resend is then fenced instead of being acknowledged as a duplicate of aborted data. The rest
    of the transaction is aborted too.

    Returns:
        False if a new producer id is needed and none is available.
    """
    entry = draft.head.by_producer_id(producer_id)
    if entry is not None and entry.ends(partition, producer_epoch):
        return True
    if entry is not None and entry.producer_epoch == producer_epoch and not _cannot_own_epoch(entry):
        # The data is from the next transaction: the markers were written, but Complete was lost.
        if entry.state.is_prepared:
            entry = complete(entry, now_ms=draft.now_ms)
            draft.put(entry)
        partitions = tuple(sorted({*entry.partitions, partition}))
        return abort(entry, draft, is_fenced_permanently=False, partitions=partitions)
    draft.effect(
        WriteMarkers(
            transactional_id="",
            producer_id=producer_id,
            producer_epoch=ProducerEpoch(min(producer_epoch + 1, EPOCH_MAX)),
            is_commit=False,
            coordinator_epoch=draft.coordinator_epoch,
            partitions=(partition,),
            outcome_ms=draft.now_ms,
            transaction_version=draft.limits.transaction_version,
        )
    )
    return True


def _cannot_own_epoch(entry: TransactionEntry) -> bool:
    """Return whether no next transaction can use the entry's epoch.

    That is so for a prepared entry whose markers do not bump the epoch, or whose producer id is about to be replaced.
    """
    return entry.state.is_prepared and (not entry.has_epoch_per_transaction or entry.next_producer_id != NO_PRODUCER_ID)


def _version(entry: TransactionEntry, draft: Draft) -> int:
    """Return the protocol version for an abort: the broker's, or 2 if nothing is open, which only version 2 allows."""
    if entry.state is ONGOING:
        return draft.limits.transaction_version
    return EPOCH_PER_TRANSACTION_VERSION
