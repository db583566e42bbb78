"""The commit file `_delta_log/{version:020d}.json`, which defines one version of the table.

A version is a set of appends, removals or configuration changes that were committed together. Its file lists the
segment byte ranges that it adds or removes. Producer and transaction data is stored only in the batches.

Commits form a hash chain: `prev_crc` is the checksum of the previous version's logical fields. These exclude segment
names and positions, which may differ on a replica.

See docs/formats/commit_format.md.
"""

from collections.abc import Mapping
from typing import Annotated, ClassVar, Final, Literal
from uuid import UUID

import msgspec
from msgspec import UNSET, UnsetType

from exactlog.core.deltalog.canonical_json import (
    Crc,
    JsonObject,
    compute_crc,
    decode_document,
    encode_document,
    print_crc,
)
from exactlog.core.deltalog.commit_times import TimedRange, unpack_times
from exactlog.core.deltalog.log_path import CommitName, parse_delta_log_name
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.ids import BrokerId, DeltaVersion, LeaderEpoch, Offset, TimestampMs
from exactlog.type_preparation import prepared

FORMAT_VERSION: Final = 2
"""Format 2 adds compressed packs and checkpoints, and lets compaction rewrite the last segment."""

_NUMBER_MAX: Final = 2**63 - 1
Count = Annotated[int, msgspec.Meta(ge=0, le=_NUMBER_MAX)]
OffsetField = Annotated[Offset, msgspec.Meta(ge=0, le=_NUMBER_MAX)]
VersionField = Annotated[DeltaVersion, msgspec.Meta(ge=0, le=_NUMBER_MAX)]
LeaderEpochField = Annotated[LeaderEpoch, msgspec.Meta(ge=0, le=2**31 - 1)]
SizeField = Annotated[int, msgspec.Meta(ge=1, le=_NUMBER_MAX)]


class Operation(JsonObject, frozen=True, kw_only=True, gc=False):
    """A contiguous offset range that a version adds to the table or removes from it.

    Attributes:
        origin_id: the source of `origin_seq`: the writer if it supplied an id, otherwise the node.
        origin_seq: increases with each add from this origin in this partition.
        offset_start: the first offset of the range.
        offset_end: the last offset of the range, inclusive.
        segment: the name of the segment file that holds the bytes.
        position: their byte position in that file.
        size: their length.
        txn_id: the client's idempotency key, if it supplied one.
        payload_crc: the CRC-32C of the payload, which distinguishes a retry from a reused key or sequence. Absent if
            the client supplied neither.
    """

    type: Literal["add", "remove"]
    origin_id: Count
    origin_seq: Count
    offset_start: OffsetField
    offset_end: OffsetField
    segment: str
    position: Count
    size: SizeField
    txn_id: str | UnsetType = UNSET
    payload_crc: Crc | UnsetType = UNSET


class TableMetadata(JsonObject, frozen=True, kw_only=True, gc=False):
    """The table's identity and configuration, stored in version 0, configuration changes and checkpoints.

    Attributes:
        topic: the full topic name. The directory name may hold only a hash of it.
        topic_id: distinguishes this topic from an earlier one with the same name.
        created: the topic's creation timestamp.
        format_version: the format version of the directory.
        config: the topic's overrides under Kafka's key names. Defaults are omitted.
        test_clock: whether a test broker created the table, so that times in the future are no mistake.
        wrong_times: the ranges of stored times that a wrong clock has produced. See `wrong_times`.
        written_by: end offsets, each with a time by which it was reached, for segments with a wrong timestamp.
        doubted_times: a range that counts as wrong until the broker clears its doubt. See `wrong_times.Doubt`.
        resumed_at: the first time after the last pause of the machine that was soon followed by a write.
        retention_holds: offsets, each with the earliest time at which retention dates the records from there on.
    """

    topic: str
    partition: Annotated[int, msgspec.Meta(ge=0, le=2**31 - 1)]
    topic_id: UUID
    created: str
    format_version: Annotated[int, msgspec.Meta(ge=1)]
    config: dict[str, str]
    test_clock: bool | UnsetType = UNSET
    wrong_times: tuple[tuple[Count, Count], ...] | UnsetType = UNSET
    written_by: tuple[tuple[Count, Count], ...] | UnsetType = UNSET
    doubted_times: tuple[Count, Count] | UnsetType = UNSET
    resumed_at: Count | UnsetType = UNSET
    retention_holds: tuple[tuple[Count, Count], ...] | UnsetType = UNSET


class DeltaCommit(JsonObject, frozen=True, kw_only=True, gc=False):
    """The content of a commit file, without `crc`.

    Attributes:
        version: the version number. Versions are consecutive from 0.
        timestamp: the commit time, which is never earlier than that of the previous version.
        txn_id: the id of the group commit, `broker-{id}:{ms}:{seq}`.
        operations: the adds and removes, in offset order.
        checkpoint_hint: whether a checkpoint is due at this version.
        end_offset: the table's exclusive end offset at this version.
        last_stable_offset: the offset below which no transaction is open at this version.
        log_start_offset: the first readable offset at this version.
        leader_epoch: the epoch of the leader that committed the version.
        data_crc: the CRC-32C of all added bytes in order, or `00000000` if there are none.
        prev_crc: the checksum of the previous version's logical fields, or `00000000` in version 0.
        metadata: the table metadata, if this version sets it.
        deleted_records_end: set if this version moves the log start, and the offsets from here to the new log start
            held only transaction markers and aborted records.
        removed_tombstones_end: the offset after the last tombstone that this version's compaction removes, if any.
        publication: written only by release 0.2.0. It is kept because the checksums cover it.
        times: when the added records were committed. See `timed_ranges`. Releases up to 0.2.0 did not store it.
        trimmed_timestamp: the greatest timestamp that this version deletes by a trim or by `retention.bytes`.
        expired_timestamp: the same for `retention.ms`. Neither is later than the commit time.
    """

    nested: ClassVar[Mapping[str, type[JsonObject]]] = {"operations": Operation, "metadata": TableMetadata}

    version: VersionField
    timestamp: str
    txn_id: str
    operations: tuple[Operation, ...]
    checkpoint_hint: bool
    end_offset: OffsetField
    last_stable_offset: OffsetField
    log_start_offset: OffsetField
    leader_epoch: LeaderEpochField
    data_crc: Crc
    metadata: TableMetadata | UnsetType = UNSET
    prev_crc: Crc
    # Later additions come last, where a release that does not know them puts them when it computes the checksums.
    deleted_records_end: OffsetField | UnsetType = UNSET
    removed_tombstones_end: OffsetField | UnsetType = UNSET
    publication: str | UnsetType = UNSET
    times: tuple[Count, ...] | UnsetType = UNSET
    trimmed_timestamp: Count | UnsetType = UNSET
    expired_timestamp: Count | UnsetType = UNSET

    @property
    def is_rewriting(self) -> bool:
        """Whether the commit replaces segments, as compaction does, instead of appending."""
        removed = [operation for operation in self.operations if operation.type == "remove"]
        added = [operation for operation in self.operations if operation.type == "add"]
        if not removed or not added:
            return False
        is_below = min(operation.offset_start for operation in added) == min(
            operation.offset_start for operation in removed
        )
        return is_below and {operation.segment for operation in added}.isdisjoint(
            operation.segment for operation in removed
        )

    @property
    def appends(self) -> tuple[Operation, ...]:
        """The operations that append to the end of the table."""
        if self.is_rewriting:
            return ()
        return tuple(operation for operation in self.operations if operation.type == "add")

    @property
    def timed_ranges(self) -> list[TimedRange]:
        """The times of the appended records. Those after the last range have no stored time."""
        appends = self.appends
        if self.times is UNSET or not appends:
            return []
        return unpack_times(self.times, appends[0].offset_start)


class EncodedCommit(msgspec.Struct, frozen=True):
    """An encoded commit file, and the `prev_crc` that the next version must have."""

    document: bytes
    chain_crc: str


class DecodedCommit(msgspec.Struct, frozen=True):
    """A decoded commit, and the `prev_crc` that the next version must have."""

    commit: DeltaCommit
    chain_crc: str


def encode_commit(commit: DeltaCommit) -> EncodedCommit:
    """Encode a commit in canonical form and compute its chain checksum."""
    return EncodedCommit(document=encode_document(commit), chain_crc=compute_chain_crc(commit))


def decode_commit(document: bytes, *, path_hint: str) -> DecodedCommit:
    """Decode and validate one commit. `TableState.replay` checks it against the previous version.

    Args:
        document: the whole file, or one line of a pack.
        path_hint: the path for error messages. If it ends in a commit file name, the version must match.

    Raises:
        DamageError: the commit is malformed, or does not match its `crc` or its file name.
    """
    commit = decode_document(document, _decoder, DeltaCommit, path_hint=path_hint)
    name = parse_delta_log_name(path_hint.rpartition("/")[2])
    if isinstance(name, CommitName) and name.version != commit.version:
        raise DamageError(f"{path_hint}: the file contains version {commit.version}, but its name says {name.version}")
    check_timestamp(commit.timestamp, path_hint=path_hint)
    if commit.times is not UNSET and len(commit.times) % 2:
        raise DamageError(f"{path_hint}: times must hold pairs of numbers")
    if commit.metadata is not UNSET:
        check_metadata(commit.metadata, path_hint=path_hint)
    return DecodedCommit(commit=commit, chain_crc=compute_chain_crc(commit))


def compute_chain_crc(commit: DeltaCommit) -> str:
    """Compute the checksum of all fields except `crc`, `checkpoint_hint`, and segment names and positions."""
    operations = [
        _LogicalOperation(
            operation.type,
            operation.origin_id,
            operation.origin_seq,
            operation.offset_start,
            operation.offset_end,
            operation.size,
            operation.txn_id,
            operation.payload_crc,
            unknown=operation.unknown,
        )
        for operation in commit.operations
    ]
    logical = _LogicalCommit(
        commit.version,
        commit.timestamp,
        commit.txn_id,
        operations,
        commit.end_offset,
        commit.last_stable_offset,
        commit.log_start_offset,
        commit.leader_epoch,
        commit.data_crc,
        commit.metadata,
        commit.prev_crc,
        commit.deleted_records_end,
        commit.removed_tombstones_end,
        commit.publication,
        commit.times,
        commit.trimmed_timestamp,
        commit.expired_timestamp,
        unknown=commit.unknown,
    )
    return print_crc(compute_crc(logical))


def print_round_txn_id(*, node_id: BrokerId, now_ms: TimestampMs, sequence: int) -> str:
    """Format a commit's `txn_id` from the node, the time, and a sequence that makes it unique."""
    return f"broker-{node_id}:{now_ms}:{sequence}"


def check_timestamp(text: str, *, path_hint: str) -> None:
    """Raise `DamageError` if `text` is not a valid delta log timestamp."""
    try:
        parse_timestamp(text)
    except DecodeError as error:
        raise DamageError(f"{path_hint}: {error}") from error


def check_metadata(metadata: TableMetadata, *, path_hint: str) -> None:
    """Raise `DamageError` if this release cannot read the metadata."""
    check_timestamp(metadata.created, path_hint=path_hint)
    if metadata.format_version > FORMAT_VERSION:
        raise DamageError(
            f"{path_hint}: the directory has format version {metadata.format_version}, but this release reads "
            f"versions up to {FORMAT_VERSION}",
            hint="open it with the newer exactlog that wrote it",
        )


class _LogicalOperation(JsonObject, frozen=True, gc=False):
    type: str
    origin_id: int
    origin_seq: int
    offset_start: int
    offset_end: int
    size: int
    txn_id: str | UnsetType
    payload_crc: str | UnsetType


class _LogicalCommit(JsonObject, frozen=True, gc=False):
    nested: ClassVar[Mapping[str, type[JsonObject]]] = {"operations": _LogicalOperation, "metadata": TableMetadata}

    version: int
    timestamp: str
    txn_id: str
    operations: list[_LogicalOperation]
    end_offset: int
    last_stable_offset: int
    log_start_offset: int
    leader_epoch: int
    data_crc: str
    metadata: TableMetadata | UnsetType
    prev_crc: str
    deleted_records_end: int | UnsetType
    removed_tombstones_end: int | UnsetType
    publication: str | UnsetType
    times: tuple[int, ...] | UnsetType
    trimmed_timestamp: int | UnsetType
    expired_timestamp: int | UnsetType


_decoder: Final = msgspec.json.Decoder(prepared(DeltaCommit))
