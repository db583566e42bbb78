"""The checkpoint file `_delta_log/{version:020d}.checkpoint.json`, which holds the table state at one version.

Opening a partition reads only the newest checkpoint and the commits after it. A checkpoint must therefore hold
everything that a replay from version 0 and a scan of all segments would produce, including producer state, open
transactions and the number of valid index rows.

See docs/formats/checkpoint_format.md.
"""

from collections.abc import Mapping
from typing import Annotated, ClassVar, Final

import msgspec
from msgspec import UNSET, UnsetType

from exactlog.core.deltalog.canonical_json import Crc, JsonObject, decode_document, encode_document
from exactlog.core.deltalog.commit_format import (
    Count,
    LeaderEpochField,
    OffsetField,
    SizeField,
    TableMetadata,
    VersionField,
    check_metadata,
    check_timestamp,
)
from exactlog.core.deltalog.compressed_format import decompress_document
from exactlog.core.deltalog.log_path import (
    CheckpointName,
    SegmentFileKind,
    parse_delta_log_name,
    parse_segment_file_name,
)
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import Offset, ProducerEpoch, ProducerId, TimestampMs
from exactlog.type_preparation import prepared

_TimestampField = Annotated[TimestampMs, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
_ProducerIdField = Annotated[ProducerId, msgspec.Meta(ge=0, le=2**63 - 1)]
_ProducerEpochField = Annotated[ProducerEpoch, msgspec.Meta(ge=-1, le=2**15 - 1)]
_SequenceField = Annotated[int, msgspec.Meta(ge=-1, le=2**31 - 1)]


class SegmentEntry(JsonObject, frozen=True, kw_only=True, gc=False):
    """A segment, and how much of each of its files is committed at this version.

    Attributes:
        name: the name of its `.log` file.
        base: its first offset.
        next_offset: its exclusive end offset.
        size: the committed length of the file in bytes.
        max_timestamp: its largest record timestamp in milliseconds since 1970, or -1 if no record has one.
        index_entries: the number of valid rows in its `.index`.
        time_index_entries: the number of valid rows in its `.timeindex`.
        aborted_entries: the number of valid rows in its `.txnindex`. Absent means none.
        aborted_crc: the CRC-32C of those rows.
    """

    name: str
    base: OffsetField
    next_offset: OffsetField
    size: SizeField
    max_timestamp: _TimestampField
    index_entries: Count
    time_index_entries: Count
    aborted_entries: Count | UnsetType = UNSET
    aborted_crc: Crc | UnsetType = UNSET


class OriginEntry(JsonObject, frozen=True, kw_only=True, gc=False):
    """An origin's last append. It never expires, so that no sequence of the origin is appended twice.

    Attributes:
        last_seq: the origin's highest `origin_seq`.
        payload_crc: the append's payload checksum, if it had one.
        version: the version that contains the append.
        offset_start: its first offset.
        offset_end: its last offset, inclusive.
    """

    origin_id: Count
    last_seq: Count
    payload_crc: Crc | UnsetType = UNSET
    version: VersionField
    offset_start: OffsetField
    offset_end: OffsetField


class TxnIdEntry(JsonObject, frozen=True, kw_only=True, gc=False):
    """The result of an append that had an idempotency key. A retry receives this result.

    Attributes:
        txn_id: the client's idempotency key.
        payload_crc: the append's payload checksum, if the commit has one.
        version: the version that contains the append.
        offset_start: its first offset.
        offset_end: its last offset, inclusive.
    """

    txn_id: str
    payload_crc: Crc | UnsetType = UNSET
    version: VersionField
    offset_start: OffsetField
    offset_end: OffsetField


class LeaderEpochEntry(JsonObject, frozen=True, kw_only=True, gc=False):
    """A leader epoch, and the first offset that was or will be written under it (KIP-101)."""

    epoch: LeaderEpochField
    start_offset: OffsetField


class ProducerBatchEntry(JsonObject, frozen=True, kw_only=True, gc=False):
    """One of a producer's recent batches, with inclusive sequence and offset ranges and a timestamp in ms."""

    first_sequence: _SequenceField
    last_sequence: _SequenceField
    offset_start: OffsetField
    offset_end: OffsetField
    timestamp: _TimestampField


class ProducerEntry(JsonObject, frozen=True, kw_only=True, gc=False):
    """The stored state of an idempotent or transactional producer (KIP-98).

    Attributes:
        producer_epoch: the highest epoch seen.
        coordinator_epoch: the coordinator epoch of its last transaction marker, or -1.
        last_timestamp: the time of its last write, in milliseconds since 1970.
        batches: up to five recent batches, oldest first.
        txn_start_offset: the first offset of its open transaction, or None.
    """

    nested: ClassVar[Mapping[str, type[JsonObject]]] = {"batches": ProducerBatchEntry}

    producer_id: _ProducerIdField
    producer_epoch: _ProducerEpochField
    coordinator_epoch: Annotated[int, msgspec.Meta(ge=-1, le=2**31 - 1)]
    last_timestamp: _TimestampField
    batches: tuple[ProducerBatchEntry, ...]
    txn_start_offset: OffsetField | None


class OpenTransactionEntry(JsonObject, frozen=True, kw_only=True, gc=False):
    """A transaction that is open at this version."""

    producer_id: _ProducerIdField
    producer_epoch: _ProducerEpochField
    first_offset: OffsetField


class Checkpoint(JsonObject, frozen=True, kw_only=True, gc=False):
    """The content of a checkpoint file, without `crc`.

    Attributes:
        version: the version that the checkpoint describes.
        timestamp: the commit time of that version.
        last_offset: `next_offset - 1`, which is -1 before the first record.
        segments: contiguous segments in offset order.
        origins: the last append of each origin.
        next_offset: the offset of the next record.
        log_start_offset: the first readable offset.
        last_stable_offset: the offset below which no transaction is open.
        leader_epoch: the epoch of the leader that committed the version.
        leader_epochs: the epoch history in ascending order.
        txn_ids: the retained idempotency keys, oldest first.
        chain_crc: the `prev_crc` that the next version must have.
        deleted_records_end: see `TableState`. Absent if it equals `log_start_offset`.
        deleted_records_epoch: see `TableState`. Absent if it is 0.
        removed_tombstones_end: see `TableState`. Absent if it is 0.
        trimmed_timestamp: see `TableState`. Absent if it is 0.
        expired_timestamp: see `TableState`. Absent if it is 0.
    """

    nested: ClassVar[Mapping[str, type[JsonObject]]] = {
        "segments": SegmentEntry,
        "origins": OriginEntry,
        "producers": ProducerEntry,
        "open_transactions": OpenTransactionEntry,
        "leader_epochs": LeaderEpochEntry,
        "txn_ids": TxnIdEntry,
        "metadata": TableMetadata,
    }

    version: VersionField
    timestamp: str
    last_offset: Annotated[Offset, msgspec.Meta(ge=-1, le=2**63 - 1)]
    segments: tuple[SegmentEntry, ...]
    origins: tuple[OriginEntry, ...]
    next_offset: OffsetField
    log_start_offset: OffsetField
    last_stable_offset: OffsetField
    leader_epoch: LeaderEpochField
    producers: tuple[ProducerEntry, ...]
    open_transactions: tuple[OpenTransactionEntry, ...]
    leader_epochs: tuple[LeaderEpochEntry, ...]
    txn_ids: tuple[TxnIdEntry, ...]
    metadata: TableMetadata
    chain_crc: Crc
    deleted_records_end: OffsetField | UnsetType = UNSET
    deleted_records_epoch: LeaderEpochField | UnsetType = UNSET
    removed_tombstones_end: OffsetField | UnsetType = UNSET
    trimmed_timestamp: Count | UnsetType = UNSET
    expired_timestamp: Count | UnsetType = UNSET


def encode_checkpoint(checkpoint: Checkpoint) -> bytes:
    """Encode a checkpoint. This is pure and can be slow, so callers should run it on a worker thread."""
    return encode_document(checkpoint)


def decode_checkpoint(document: bytes, *, path_hint: str) -> Checkpoint:
    """Decode and validate a checkpoint file.

    Args:
        document: the whole file, plain or compressed.
        path_hint: the path for error messages. If it ends in a checkpoint file name, the version must match.

    Raises:
        DamageError: the file is malformed, does not match its `crc` or its name, or has inconsistent segments and
            offsets. The caller can then use an older checkpoint or replay all commits.
    """
    checkpoint = decode_document(decompress_document(document), _decoder, Checkpoint, path_hint=path_hint)
    name = parse_delta_log_name(path_hint.rpartition("/")[2])
    if isinstance(name, CheckpointName) and name.version != checkpoint.version:
        raise DamageError(
            f"{path_hint}: the file contains version {checkpoint.version}, but its name says {name.version}"
        )
    check_timestamp(checkpoint.timestamp, path_hint=path_hint)
    check_metadata(checkpoint.metadata, path_hint=path_hint)
    contradiction = _find_contradiction(checkpoint)
    if contradiction is not None:
        raise DamageError(f"{path_hint}: {contradiction}")
    return checkpoint


def _find_contradiction(checkpoint: Checkpoint) -> str | None:
    next_offset = checkpoint.next_offset
    if checkpoint.last_offset != next_offset - 1:
        return f"last_offset {checkpoint.last_offset} is not one below next_offset {next_offset}"
    if not checkpoint.log_start_offset <= next_offset or not checkpoint.last_stable_offset <= next_offset:
        return f"log_start_offset or last_stable_offset is above next_offset {next_offset}"
    expected_base = checkpoint.segments[0].base if checkpoint.segments else next_offset
    if checkpoint.log_start_offset < expected_base:
        return f"log_start_offset {checkpoint.log_start_offset} is below the first segment, {expected_base}"
    for segment in checkpoint.segments:
        name = parse_segment_file_name(segment.name)
        if name is None or name.kind is not SegmentFileKind.LOG or name.base != segment.base:
            return f"{segment.name!r} is not a valid name for a segment with base offset {segment.base}"
        if segment.base != expected_base or segment.next_offset <= segment.base:
            return f"segment {segment.name} does not begin at {expected_base}, or is empty"
        expected_base = segment.next_offset
    if expected_base != next_offset:
        return f"the segments end at {expected_base}, but the table ends at {next_offset}"
    return None


_decoder: Final = msgspec.json.Decoder(prepared(Checkpoint))
