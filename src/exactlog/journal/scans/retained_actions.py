"""Reads the actions of one journal that the log still has, and deduces their outcomes if earlier ones were deleted.

The journal's current state names its incarnation, and the record id of an incarnation follows from the offset at which
it started. If the log still has that record, the actions before it are purged, and those from it on can be replayed.
Otherwise no retained purge took effect, and the state before the first retained action is unknown.
"""

from collections.abc import Sequence
from functools import reduce

from msgspec.structs import replace

from exactlog.core.journal.action_fold import apply_action, incarnation_started_by
from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.state import JournalState, next_free_seq_nr
from exactlog.journal.log.closing import closing
from exactlog.journal.log.trim_retry import retry_after_trim
from exactlog.journal.parts import Parts
from exactlog.journal.read.view import JournalView


async def retained_actions(
    parts: Parts, key: JournalKey, view: JournalView, *, including: int | None = None
) -> list[ActionRecord]:
    """Return a view's retained actions without their events. Raise `HeadLost` if the offset `including` is deleted."""
    topic_partition = view.topic_partition

    async def read() -> list[ActionRecord]:
        start = (await parts.client.describe_histories([topic_partition]))[topic_partition].intact_start
        offsets = OffsetRange(start if including is None else min(start, including), view.end)
        if offsets.start >= offsets.end:
            return []
        async with closing(parts.log.actions(topic_partition, offsets, key.id)) as records:
            return [_without_events(record) async for record in records]

    async def is_lost() -> bool:
        return including is not None and including < await parts.log.start(topic_partition)

    return await retry_after_trim(read, is_lost=is_lost)


class RetainedJournal:
    """A journal's current state, and the retained actions that led to it.

    Attributes:
        state: the current state, or None if the journal does not exist.
        live_from: every action before this offset has failed or is purged. It is 0 if the incarnation's start is lost.
    """

    def __init__(self, state: JournalState | None, records: Sequence[ActionRecord], end: int) -> None:
        self.state = state
        self.live_from = end
        if state is not None:
            starts = (each.offset for each in records if incarnation_started_by(each) == state.record_id)
            self.live_from = next(starts, 0)
        self._records = [each for each in records if each.offset >= self.live_from]

    @classmethod
    async def load(cls, parts: Parts, record: ActionRecord) -> RetainedJournal:
        """Load the journal of an action. This reads the whole partition, unless the journal does not exist."""
        view, records = await parts.views.load(record.key), []
        if view.state is not None:
            records = await retained_actions(parts, record.key, view, including=record.offset)
        return cls(view.state, records, view.end)

    def state_before(self, offset: int) -> JournalState | None:
        """Return the state before an offset from `live_from` on. The incarnation's start must be retained."""
        return reduce(apply_action, (each for each in self._records if each.offset < offset), None)

    def assumed_history(self, first: ActionRecord) -> dict[int, int]:
        """Assume that an append succeeded. Return by offset the first new number of each successful one from it on.

        The result is empty if that would not lead to the current state, so that the append has certainly failed.
        """
        append, now, history = first.action, self.state, {}
        if not isinstance(append, Append) or now is None:
            return {}
        state: JournalState | None = JournalState(
            append.expect.seq_nr or append.range.first - 1, record_id=now.record_id
        )
        if not append.expect.holds(state):
            return {}
        for record in self._records:
            if record.offset >= first.offset:
                before, state = state, apply_action(state, record)
                if isinstance(record.action, Append) and state != before:
                    history[record.offset] = next_free_seq_nr(before)
        return history if state is not None and (state.seq_nr, state.record_id) == (now.seq_nr, now.record_id) else {}

    def likely_outcomes(self) -> dict[int, int | None]:
        """Return, by offset, the first new number of each deleted append, or None if it has probably failed.

        Of the histories that lead to the current state, this takes the one in which the most appends succeed.
        """
        best: dict[int, int] = {}
        for record in self._records:
            if record.offset not in best:  # otherwise its history is a part of the best one
                best = max(best, self.assumed_history(record), key=len)
        delete_to = 0 if self.state is None else self.state.delete_to
        return {
            each.offset: best.get(each.offset)
            for each in self._records
            if isinstance(each.action, Append) and each.action.range.last <= delete_to
        }


def _without_events(record: ActionRecord) -> ActionRecord:
    action = record.action
    return replace(record, action=replace(action, payload=b"")) if type(action) is Append else record
