"""Encodes a partition's delta versions, each numbered after and chained by CRC to the previous one."""

from collections.abc import Iterator, Sequence
from typing import Final, Literal

from msgspec import UNSET

from exactlog.core.deltalog.append_conditions import AppendConditions
from exactlog.core.deltalog.canonical_json import print_crc
from exactlog.core.deltalog.checkpoint_policy import is_checkpoint_due
from exactlog.core.deltalog.commit_format import (
    DecodedCommit,
    DeltaCommit,
    Operation,
    encode_commit,
    print_round_txn_id,
)
from exactlog.core.deltalog.commit_times import TimedRange, pack_times
from exactlog.core.deltalog.log_path import print_commit_name
from exactlog.core.deltalog.table_state import TableSegment, TableState
from exactlog.core.deltalog.timestamps import format_timestamp, parse_timestamp
from exactlog.core.model.ids import BrokerId, DeltaVersion, LeaderEpoch, Offset, TimestampMs
from exactlog.storage.engines.port import CommitWrite
from exactlog.storage.partition.pending_versions import Rewriting, TableChange
from exactlog.storage.partition.write_group import AddRange, WriteGroup
from exactlog.storage.settings import LogSettings

NO_CHANGE: Final = TableChange()
NO_CONDITIONS: Final = AppendConditions()


class VersionChain:
    """Builds the versions that follow a table state. It is replaced when versions that it built are discarded."""

    def __init__(self, table: TableState, settings: LogSettings) -> None:
        self._settings = settings
        self._version = table.version
        self._chain_crc = table.chain_crc
        self._timestamp_ms = parse_timestamp(table.timestamp) if table.timestamp else TimestampMs(0)
        self._next_offset = table.next_offset
        self._log_start_offset = table.log_start_offset
        self._last_stable_offset = table.last_stable_offset
        origin = table.origins.get(settings.node_id)
        self._origin_seq = origin.last_seq if origin is not None else 0

    def close(
        self,
        groups: Sequence[WriteGroup],
        *,
        data_crc: int,
        now_ms: int,
        change: TableChange = NO_CHANGE,
        times: Sequence[TimedRange] = (),
    ) -> tuple[CommitWrite, DecodedCommit]:
        """Build the next version from consecutive write groups or from a table change.

        Args:
            data_crc: the CRC-32C of the groups' data.
            times: when the groups were committed.
        """
        version = DeltaVersion(self._version + 1)
        timestamp_ms = TimestampMs(max(now_ms, self._timestamp_ms))
        if times:
            timestamp_ms = TimestampMs(max(timestamp_ms, times[-1][2]))
        end_offset = groups[-1].end_offset if groups else self._next_offset
        if change.log_start_offset is not None:
            self._log_start_offset = Offset(change.log_start_offset)
        # Use the value at this version's end, because more may be committed by now. It must never decrease.
        stable_end_offset = groups[-1].stable_end_offset if groups else self._last_stable_offset
        last_stable_offset = Offset(max(stable_end_offset, self._last_stable_offset, self._log_start_offset))
        txn_id = print_round_txn_id(
            node_id=BrokerId(self._settings.node_id), now_ms=TimestampMs(now_ms), sequence=version
        )
        commit = DeltaCommit(
            version=version,
            timestamp=format_timestamp(timestamp_ms),
            txn_id=txn_id,
            operations=(
                *self._adds(groups),
                *map(self._remove, change.removed),
                *(operation for each in change.rewritten for operation in self._rewrite(each)),
            ),
            checkpoint_hint=is_checkpoint_due(version, interval=self._settings.checkpoint_interval),
            end_offset=end_offset,
            last_stable_offset=last_stable_offset,
            log_start_offset=self._log_start_offset,
            leader_epoch=LeaderEpoch(self._settings.leader_epoch),
            data_crc=print_crc(data_crc),
            metadata=UNSET if change.metadata is None else change.metadata,
            prev_crc=self._chain_crc,
            deleted_records_end=UNSET if change.deleted_records_end is None else Offset(change.deleted_records_end),
            removed_tombstones_end=Offset(change.removed_tombstones_end or 0) or UNSET,
            times=pack_times(times) or UNSET,
            trimmed_timestamp=min(change.trimmed_timestamp, now_ms) or UNSET,
            expired_timestamp=min(change.expired_timestamp, now_ms) or UNSET,
        )
        encoded = encode_commit(commit)
        self._version = version
        self._timestamp_ms = timestamp_ms
        self._next_offset = end_offset
        self._last_stable_offset = last_stable_offset
        self._chain_crc = encoded.chain_crc
        write = CommitWrite(version, print_commit_name(version), encoded.document, txn_id)
        return write, DecodedCommit(commit, encoded.chain_crc)

    def _adds(self, groups: Sequence[WriteGroup]) -> Iterator[Operation]:
        """Yield one `add` operation for each contiguous range of one origin in one segment."""
        segment, pending = "", None
        for group in groups:
            for add in group.adds():
                if (
                    pending is not None
                    and segment == group.segment.name
                    and pending.conditions is None is add.conditions
                ):
                    pending = AddRange(pending.offset_start, add.offset_end, pending.position, pending.size + add.size)
                    continue
                if pending is not None:
                    yield self._add(pending, segment)
                segment, pending = group.segment.name, add
        if pending is not None:
            yield self._add(pending, segment)

    def _add(self, add: AddRange, segment: str) -> Operation:
        conditions = add.conditions if add.conditions is not None else NO_CONDITIONS
        if conditions.origin_id is None or add.origin_seq is None:
            self._origin_seq += 1
            origin_id, origin_seq = self._settings.node_id, self._origin_seq
        else:
            origin_id, origin_seq = conditions.origin_id, add.origin_seq
        return Operation(
            type="add",
            origin_id=origin_id,
            origin_seq=origin_seq,
            offset_start=Offset(add.offset_start),
            offset_end=Offset(add.offset_end),
            segment=segment,
            position=add.position,
            size=add.size,
            txn_id=UNSET if conditions.txn_id is None else conditions.txn_id,
            payload_crc=UNSET if conditions.payload_crc is None else conditions.payload_crc,
        )

    def _rewrite(self, rewriting: Rewriting) -> Iterator[Operation]:
        yield from map(self._remove, rewriting.removed)
        yield self._whole("add", rewriting.added.in_table())

    def _remove(self, segment: TableSegment) -> Operation:
        return self._whole("remove", segment)

    def _whole(self, kind: Literal["add", "remove"], segment: TableSegment) -> Operation:
        return Operation(
            type=kind,
            origin_id=self._settings.node_id,
            origin_seq=0,
            offset_start=segment.base,
            offset_end=Offset(segment.next_offset - 1),
            segment=segment.name,
            position=0,
            size=segment.size,
        )
