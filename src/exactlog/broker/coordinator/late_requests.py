"""Keeps a request that a network delivers late out of its producer's next transaction (KAFKA-17754).

A client whose connection breaks continues on a new one. A proxy can still deliver the old connection's request, even
after the transaction has ended. Transaction version 2 rejects it by its epoch. In version 1, all transactions of a
producer have the same epoch, so a late EndTxn would end the next one, and late records or offsets would join it.

**The connection shows that a request is late.** A client sends all requests of one API on one connection, and replaces
it only with a newer one. So a request is late if a newer connection has already carried that API for the producer. That
catches every late EndTxn, because a client starts no transaction before an EndTxn has had its response. The broker
closes the overtaken connection. If a client did still use it, that client reconnects and retries.

**librdkafka also aborts without waiting for a lost Produce,** and gives its sequence numbers to the next transaction.
If the late batch then arrives first, nothing has overtaken it, and it is stored. The transaction's own batch would pass
for its retry. So after an abort, a batch that repeats a partition's first sequence must also repeat its checksum. This
applies only to librdkafka, whose retries have the same bytes. Sarama 1.45 gives a retry new timestamps.

Nothing is rejected before an epoch's first EndTxn, because the processes that share a transaction each have their own
connection. Nothing is stored either, because a restart of the broker ends all connections.
"""

from collections import OrderedDict
from typing import Final

from msgspec import Struct

from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.limits import TRANSACTIONAL_IDS_MAX
from exactlog.core.record.batch_format import BatchHeader

HISTORIES_MAX = TRANSACTIONAL_IDS_MAX
_LIBRDKAFKA_NAMES: Final = ("rdkafka", "confluent-kafka")
"""Parts of the software names that librdkafka and its bindings send in ApiVersions."""


class ProducerHistory(Struct, eq=False):
    """What one epoch of a producer has sent under transaction version 1."""

    producer_epoch: int
    _has_ended_transaction: bool = False
    _newest_connections: dict[int, int] = {}
    """The highest connection id for each API key."""
    _first_batches: dict[TopicPartition, BatchHeader] | None = None
    """Each partition's first batch since an abort. None if no abort can have left a Produce in the network."""

    def is_overtaken(self, *, api_key: int, connection_id: int) -> bool:
        """Note a request, and return whether it may belong to an earlier transaction."""
        if connection_id < self._newest_connections.get(api_key, 0):
            return self._has_ended_transaction
        self._newest_connections[api_key] = connection_id
        return False

    def note_end(self, *, is_commit: bool) -> None:
        """Note an EndTxn that was not overtaken."""
        self._has_ended_transaction = True
        if not is_commit:
            self._first_batches = {}
        elif self._first_batches:  # The client's current connection has overtaken any late Produce.
            self._first_batches = None

    def is_false_retry(self, partition: TopicPartition, header: BatchHeader, client_software: str) -> bool:
        """Note a batch, and return whether another one with its sequence but other records came before it."""
        if self._first_batches is None:
            return False
        first = self._first_batches.setdefault(partition, header)
        if first.base_sequence != header.base_sequence or first.crc == header.crc:
            return False
        return any(name in client_software for name in _LIBRDKAFKA_NAMES)


class ProducerHistories:
    """The histories of the producers that were active most recently."""

    def __init__(self) -> None:
        self._histories: OrderedDict[int, ProducerHistory] = OrderedDict()

    def of(self, transactional_id: str, producer_id: int, producer_epoch: int) -> ProducerHistory:
        """Return the history of a producer's epoch. A fenced epoch gets an empty one, which is not kept."""
        # The transactional id is in the key because only it is authorized. The hash bounds the key's size.
        key = hash((transactional_id, producer_id))
        history = self._histories.get(key)
        if history is None or history.producer_epoch < producer_epoch:
            history = self._histories[key] = ProducerHistory(producer_epoch)
            if len(self._histories) > HISTORIES_MAX:
                self._histories.popitem(last=False)
        self._histories.move_to_end(key)
        return history if history.producer_epoch == producer_epoch else ProducerHistory(producer_epoch)
