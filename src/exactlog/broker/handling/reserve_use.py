"""Decides which of a producer's batches may use the disk reserve.

A WAL deletes its entries only after it has stored a snapshot with their marks. If the reserve rejected that snapshot,
a WAL that has filled the disk could never free it.
"""

from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.record_format import decode_records
from exactlog.core.record.record_validation import InvalidRecords
from exactlog.core.topic_kinds import TopicKind, kind_among
from exactlog.core.wal.region_topics import is_meta_topic


def may_use_reserve(shortage: InvalidRecords, topic: str, batch: Buffer) -> bool:
    """Return whether a batch that was not admitted is a WAL's snapshot, and lacks only disk space."""
    if shortage.error_code is not ErrorCode.KAFKA_STORAGE_ERROR or not is_meta_topic(topic):
        return False
    try:
        header = decode_header(batch)
        # The batch is not validated yet. A snapshot is one uncompressed record, which is cheap to decode.
        if header.record_count != 1 or header.compression:
            return False
        return kind_among(topic, decode_records(batch, header=header)) is TopicKind.WAL
    except DecodeError:
        return False
