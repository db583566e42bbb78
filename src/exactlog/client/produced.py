"""Data types for produced records and producer identities."""

import msgspec

from exactlog.core.model.ids import Offset, ProducerEpoch, ProducerId


class ProducedRecord(msgspec.Struct, frozen=True):
    """Where a record was stored. `offset` is None with acks=0, or for a duplicate reported without one."""

    partition: int
    offset: Offset | None


class ProducerIdentity(msgspec.Struct, frozen=True):
    """The id and epoch that an idempotent producer puts in its batches (KIP-98)."""

    producer_id: ProducerId
    producer_epoch: ProducerEpoch
