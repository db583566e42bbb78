"""The units that a replicator applies to one journal: the actions of one poll, merged by `batch_optimizer.py`.

The result must not depend on how polls split the log. So a batch keeps the offset of its first action, which determines
the record id of a new incarnation, and the highest number of its dropped appends, because a crash may have left rows of
them in the store.
"""

from uuid import UUID

from msgspec import Struct

from exactlog.core.journal.actions import ActionRecord
from exactlog.core.journal.expectation import ANY, Expectation


class AppendBatch(Struct, frozen=True, kw_only=True):
    """Consecutive appends to one journal.

    Attributes:
        records: the appends to write, in log order.
        offset: the offset of the last one.
        first_offset: the offset of the first merged action, even if it was dropped.
        first_seq_nr: the first sequence number of the first merged append, even if it was dropped.
        expect: the expectation. A batch with an expectation has only one append.
    """

    records: tuple[ActionRecord, ...]
    offset: int
    first_offset: int
    first_seq_nr: int
    expect: Expectation = ANY


class DeleteBatch(Struct, frozen=True, kw_only=True):
    """Consecutive deletes of one journal.

    Attributes:
        to: the highest sequence number that any of them deletes.
        to_offset: the offset of the first delete with that number.
        offset: the offset of the last delete.
        first_offset: the offset of the first merged action, even if it was dropped.
        origin: the writer of the last delete.
        starts: the incarnation that its only delete names.
    """

    to: int
    to_offset: int
    offset: int
    first_offset: int
    origin: str | None = None
    starts: UUID | None = None
    expect: Expectation = ANY


class PurgeBatch(Struct, frozen=True, kw_only=True):
    """A purge, standing in for every action before it.

    Attributes:
        offset: the offset of the last purge.
        dropped_to: the highest sequence number of the dropped appends, or 0 if there were none.
    """

    offset: int
    dropped_to: int = 0
    expect: Expectation = ANY


type Batch = AppendBatch | DeleteBatch | PurgeBatch
