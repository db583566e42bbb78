"""An erasure after any history keeps every state and every live event, and no other payload that it covers."""

import re

from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.deltalog.table_segments import is_compacted, is_redacted, next_generation
from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import Append, Delete, Purge
from exactlog.core.journal.erasure import Erasure
from exactlog.core.journal.event_journal_format import decode_action, encode_action
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.expectation import Expectation
from exactlog.core.record.record_format import Record
from tests.support.event_journals import TOPIC_PARTITION, histories, life_at, naive, plausible_histories, record


def stored(action):
    encoded = encode_action(action.key, action.action, timestamp_ms=action.timestamp_ms)
    return Record(action.offset, action.timestamp_ms, encoded.key, encoded.value, tuple(encoded.headers))


def payloads_in(records):
    """Return the sequence number and the offset that each payload of `tests.support.event_journals` states."""
    return {(int(number), int(offset)) for number, offset in re.findall(r"(\d+)@(\d+)", repr(records))}


@given(histories() | plausible_histories(), st.none() | st.integers(1, 14))
def test_erasure_keeps_all_states_and_live_events_and_removes_the_covered_payloads(history, to):
    before, offset = naive(history), history[-1].offset + 1 if history else 0
    if is_whole := to is None or not before.exists:
        action = Purge(erase=True)
    else:
        to = min(to, before.last)
        action = Delete(to=to, expect=Expectation(exists=True, record_id=life_at(before.life)), erase=True)
    history = [*history, record(offset, action)]
    records = list(map(stored, history))

    erasure = Erasure(TOPIC_PARTITION, records[-1])
    for each in records:
        erasure.see(each, is_transactional=False)
    redacted = list(map(erasure.redact, records))

    assert all(erasure.redact(each) is each for each in redacted)
    kept = {(number, at) for number, at in payloads_in(records) if not is_whole and at >= before.life and number > to}
    assert payloads_in(redacted) == kept
    state, texts = None, set()
    for original, changed in zip(history, (decode_action(TOPIC_PARTITION, each) for each in redacted), strict=True):
        assert apply_action(state, changed) == apply_action(state, original)
        state = apply_action(state, original)
        texts |= (
            {row.event.payload.content for row in rows_of(changed)} if isinstance(changed.action, Append) else set()
        )
    assert texts >= set(naive(history).events.values())


@given(st.lists(st.booleans(), min_size=1, max_size=5))
def test_segment_counts_as_compacted_from_its_first_compaction_on(is_erasure):
    names = [f"{0:020d}.log"]
    for keeps_records in is_erasure:
        names.append(next_generation(names[-1], keeps_records=keeps_records))

    assert (is_redacted(names[-1]), is_compacted(names[-1])) == (all(is_erasure), not all(is_erasure))
    generations = [int(name.split(".")[1][1:]) for name in names[1:]]
    assert generations == sorted(set(generations))
