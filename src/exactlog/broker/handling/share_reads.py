"""Reads the batches from which a share fetch acquires records."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from msgspec import Struct

from exactlog.broker.rejection_log import logged_error
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.group.share.window import LogBatch
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import Offset
from exactlog.core.protocol.messages.share_fetch import AcquiredRecords
from exactlog.core.record.batch_format import iter_headers
from exactlog.storage.partition.committed_log import CommittedLog
from exactlog.storage.segments.lookup import end_of_batch, verify_batches
from exactlog.storage.segments.segment import slice_of

_BATCHES_MAX: Final = 2_000  # per read; about 10 ms of the event loop


class ReadBatches(Struct, frozen=True):
    """Verified batches. `positions` has the start of each in `content`, and then the end of the last."""

    content: Buffer
    batches: list[LogBatch]
    positions: list[int]

    def holding(self, acquired: Sequence[AcquiredRecords]) -> Buffer:
        """Return the batches from the first acquired record to the last."""
        first = bisect_right(self.batches, acquired[0].first_offset, key=attrgetter("end"))
        last = bisect_right(self.batches, acquired[-1].last_offset, key=attrgetter("end"))
        return slice_of(self.content, self.positions[first], self.positions[last + 1])


def read_for_share(
    log: CommittedLog, offsets: range, *, bytes_max: int, is_first: bool, skips_aborted: bool
) -> ReadBatches:
    """Read the batches that hold some offsets. Only the first batch of a response may exceed `bytes_max`.

    Raises:
        KafkaError: the first batch is corrupt or cannot be read.
    """
    offset = offsets.start
    try:
        end_offset = end_of_batch(log.segments, offsets[-1])
        if skips_aborted:
            end_offset = min(end_offset, log.last_stable_offset)
        content = log.read(offset, end_offset=end_offset, bytes_max=bytes_max, at_least_one_batch=is_first)
        content, _ = verify_batches(log.segments, offset, content, count_max=_BATCHES_MAX)
        aborted: dict[int, list[range]] = {}
        if skips_aborted and log.has_aborted_transactions:
            for each in log.aborted_transactions(Offset(offset), Offset(end_offset)):
                aborted.setdefault(each.producer_id, []).append(range(each.first_offset, each.last_offset))
    except DamageError as damage:
        raise logged_error("ShareFetch", ErrorCode.CORRUPT_MESSAGE, str(damage)) from damage
    except OSError as error:
        raise logged_error("ShareFetch", ErrorCode.KAFKA_STORAGE_ERROR, f"cannot read the log: {error}") from error
    batches = []
    positions = []
    for position, header in iter_headers(content):
        is_deliverable = header.record_count > 0 and not header.is_control
        if is_deliverable and header.producer_id in aborted:
            is_deliverable = not any(header.base_offset in each for each in aborted[header.producer_id])
        batches.append(LogBatch(header.base_offset, header.next_offset, is_deliverable))
        positions.append(position)
    return ReadBatches(content, batches, [*positions, len(content)])
