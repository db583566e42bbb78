"""A purge is applied only when no earlier action can be replayed."""

import pytest

from exactlog.core.journal.batch_optimizer import optimize_actions
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.key_journal import plan_batches
from exactlog.core.journal.key_plan import PlanContext
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.purge_cuts import cut_at_purges
from tests.support.event_journals import TOPIC_PARTITION, StepStore, append, delete, life_at, mark, purge

A, B = JournalKey("orders", "a"), JournalKey("orders", "b")
CONDITIONAL = Expectation(exists=True, seq_nr=4, record_id=life_at(3))


def offsets(*records):
    return [[record.offset for record in offsets] for offsets in cut_at_purges(records)]


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([], []),
        ([mark(0)], []),
        ([append(0, 1, key=A), purge(1, key=A), append(2, 1, key=A), mark(3)], [[0], [1, 2]]),
        ([purge(0, expect=CONDITIONAL, key=A), append(1, 1, key=A)], [[0, 1]]),
        ([append(0, 1, key=A), purge(1, expect=CONDITIONAL, key=A)], [[0], [1]]),
        (
            [append(0, 1, key=B), purge(1, expect=CONDITIONAL, key=A), purge(2, expect=CONDITIONAL, key=B)],
            [[0, 1], [2]],
        ),
        ([purge(0, expect=CONDITIONAL, key=A), purge(1, expect=CONDITIONAL, key=A)], [[0], [1]]),
        (
            [append(0, 1, key=A), purge(1, expect=CONDITIONAL, key=A), delete(2, 1, key=B), append(3, 1, key=A)],
            [[0], [1, 2, 3]],
        ),
    ],
)
def test_poll_is_split_before_purge_of_changed_journal(records, expected):
    assert offsets(*records) == expected


def test_replay_without_split_would_recreate_purged_journal():
    """The pointer is at event 3. The replicator applies later actions and crashes before it moves the pointer."""
    begun, rest = [append(3, 1, 3)], [append(4, 4), purge(9, expect=CONDITIONAL), append(10, 1, 2)]
    conditions = PlanContext(topic_partition=TOPIC_PARTITION, now_ms=7)

    def after_a_crash(stretches):
        """Apply the ranges without the final append, then replay the last range as a restart would."""
        store = StepStore()
        store.do_all(plan_batches(store.head, optimize_actions(begun), conditions))
        for offsets in stretches:
            store.do_all(
                plan_batches(
                    store.head, optimize_actions(offsets[: -1 if offsets[-1].offset == 10 else None]), conditions
                )
            )
        store.do_all(plan_batches(store.head, optimize_actions(stretches[-1]), conditions))
        return store.visible()

    assert after_a_crash([rest]) != {1: "1@10", 2: "2@10"}
    assert after_a_crash(cut_at_purges(rest)) == {1: "1@10", 2: "2@10"}
