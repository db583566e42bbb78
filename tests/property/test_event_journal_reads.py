"""Reads from a lagging store, a cache and a log, compared with plain dicts of events.

The replicator polls, executes some steps, crashes, and restarts from its pointer. The cache follows the log at its own
pace and learns the pointer late. On every read path, and whatever the replicator does during the read, a reader sees
each event that was in the log when it started and no deleted event.
"""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from exactlog.core.journal.append_outcome import Appended, ExpectationFailed, append_outcome
from exactlog.core.journal.batch_optimizer import optimize_actions
from exactlog.core.journal.expectation import ANY, NO_STREAM, Expectation
from exactlog.core.journal.head_summary import settle, summarize
from exactlog.core.journal.key_journal import plan_batches
from exactlog.core.journal.key_plan import PlanContext
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, SeqRange
from exactlog.core.journal.partition_cache import Ahead, Found, PartitionCache
from exactlog.core.journal.purge_cuts import cut_at_purges
from exactlog.core.journal.read_plan import (
    LogReader,
    OffsetRange,
    ReadPath,
    plan_read,
    stored_offset,
    unreplicated_range,
)
from tests.support.event_journals import (
    TOPIC_PARTITION,
    NaiveJournal,
    StepStore,
    actions,
    append,
    delete,
    life_at,
    mark,
    purge,
    seq,
)
from tests.support.naive_journal import apply_actions

KEYS = [JournalKey("orders", "a"), JournalKey("orders", "b")]
keys = st.sampled_from(KEYS)
steps = st.one_of(st.none(), st.integers(0, 5))


class Replicator:
    """A model replicator with a pointer and one store per journal. It executes one step at a time."""

    def __init__(self, log):
        self.log = log
        self.pointer = -1
        self.stores = {key: StepStore() for key in KEYS}
        self._steps = iter(())

    def start(self, poll_size):
        """Restart from the pointer."""
        start = self.pointer + 1
        self._steps = self._work(self.log[start : start + poll_size])

    def go_on(self, step_count):
        for _ in range(step_count):
            next(self._steps, None)

    def finish(self):
        for _ in self._steps:
            pass

    def _work(self, poll):
        for offsets in cut_at_purges(poll):
            self.pointer = offsets[0].offset - 1
            for key in KEYS:
                of_key = [record for record in offsets if record.key == key]
                conditions = PlanContext(topic_partition=TOPIC_PARTITION, now_ms=1, segment_size=2)
                for step in plan_batches(self.stores[key].head, optimize_actions(of_key), conditions).steps:
                    self.stores[key].do(step)
                    yield
        if poll:
            self.pointer = poll[-1].offset


class EventJournalReads(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.log = []
        self.journals = {key: NaiveJournal() for key in KEYS}
        self.replicator = Replicator(self.log)
        self.cache = PartitionCache(TOPIC_PARTITION, start=0, steps_max=4, evicted_fraction=0.5)

    # --- writing ------------------------------------------------------------------------------------------------------

    def write(self, record):
        before = apply_actions(None, self.of_key(record.key))
        was_as_expected = self.journals[record.key].apply(record)
        self.log.append(record)
        return before, was_as_expected

    def of_key(self, key):
        return [record for record in self.log if record.key == key]

    @rule(key=keys, count=st.integers(1, 3), gap=st.sampled_from([0, 0, 0, 2]), is_careful=st.booleans())
    def writer_appends_next_events(self, key, count, gap, is_careful):
        last = self.journals[key].last or 0
        expect = ANY if not is_careful else seq(last) if last else NO_STREAM
        first = last + 1 + gap
        record = append(len(self.log), first, first + count - 1, expect=expect, key=key)

        before, _ = self.write(record)

        assert append_outcome(record, before) == Appended(first + count - 1, 0, record.offset)

    @rule(key=keys, behind=st.integers(1, 3))
    def stale_writer_fails(self, key, behind):
        last = self.journals[key].last or 0
        record = append(len(self.log), max(last, 1), expect=seq(last + behind), key=key)

        before, was_as_expected = self.write(record)

        assert not was_as_expected
        assert append_outcome(record, before) == ExpectationFailed(seq(last + behind), last or None)

    @rule(key=keys, data=st.data())
    def write_arbitrary_action(self, key, data):
        self.write(data.draw(actions(len(self.log), key=key)))

    @rule(key=keys, to=st.integers(1, 20))
    def a_writer_deletes(self, key, to):
        self.write(delete(len(self.log), min(to, self.journals[key].last or 1), key=key))

    @rule(key=keys)
    def a_writer_purges(self, key):
        self.write(purge(len(self.log), key=key))

    @precondition(lambda self: any(store.head for store in self.replicator.stores.values()))
    @rule(data=st.data(), late=st.booleans())
    def purge_expired_journal(self, data, late):
        """Purge an expired journal, conditional on its stored head row. An append that comes first wins."""
        key = data.draw(st.sampled_from([key for key in KEYS if self.replicator.stores[key].head]))
        head = self.replicator.stores[key].head
        if late:
            self.writer_appends_next_events(key, count=1, gap=0, is_careful=False)
        conditionally = Expectation(exists=True, seq_nr=head.seq_nr, record_id=head.record_id)
        self.write(purge(len(self.log), expect=conditionally, key=key))
        if late:
            assert self.journals[key].exists

    # --- the replicator and the cache ---------------------------------------------------------------------------------

    @rule(poll_size=st.integers(1, 12), step_count=steps)
    def the_replicator_polls(self, poll_size, step_count):
        self.replicator.start(poll_size)
        if step_count is None:
            self.replicator.finish()
        else:
            self.replicator.go_on(step_count)

    @rule(step_count=st.integers(1, 4))
    def replicator_continues(self, step_count):
        self.replicator.go_on(step_count)

    @rule(poll_size=st.integers(1, 8))
    def the_cache_polls(self, poll_size):
        end = min(self.cache.end + poll_size, len(self.log))
        self.cache.add(self.log[self.cache.end : end], end=end)

    @rule()
    def cache_learns_the_pointer(self):
        self.cache.remove(self.replicator.pointer)

    # --- reading ------------------------------------------------------------------------------------------------------

    @rule(
        key=keys,
        first=st.integers(1, 8),
        length=st.sampled_from([1, 4, SEQ_NR_MAX]),
        uses_cache=st.booleans(),
        gives_back=st.booleans(),
        pauses=st.lists(st.integers(0, 3), min_size=4, max_size=4),
    )
    def read_matches_the_log(self, *, key, first, length, uses_cache, gives_back, pauses):
        """The replicator makes progress between the steps of the read."""
        self.write(mark(len(self.log), key=key))
        end = len(self.log) - 1
        wanted = SeqRange(first, min(first + length - 1, SEQ_NR_MAX))
        expected = {number: text for number, text in self.journals[key].events.items() if number in wanted}

        for _ in range(20):  # more attempts than the replicator can invalidate
            seen, last = self.read(key, wanted, end, uses_cache=uses_cache, gives_back=gives_back, pauses=pauses)
            if seen is not None:
                break
        else:
            raise AssertionError("the read never completed")

        assert seen == expected
        assert last == self.journals[key].last

    def read(self, key, wanted, end, *, uses_cache, gives_back, pauses):
        """Return the events and the last sequence number, or (None, None) if the read must restart."""
        pointer = self.replicator.pointer
        self.replicator.go_on(pauses[0])
        head = self.replicator.stores[key].head
        self.replicator.go_on(pauses[1])
        if head is None and self.replicator.pointer != pointer:
            return None, None
        held = stored_offset(TOPIC_PARTITION, pointer=pointer, head=head)
        needed = unreplicated_range(TOPIC_PARTITION, pointer=pointer, end=end, log_start=0)
        before = None if head is None else head.state
        summary = self.ask_cache(key, end, held) if uses_cache else None
        if summary is None:
            offsets = needed or OffsetRange(held + 1, held + 1)
            records = (record for record in self.of_key(key) if record.offset < end)
            summary = summarize(TOPIC_PARTITION, records, start=offsets.start, end=offsets.end).since(held)
        if summary is None:  # the summary merged actions across the head row's offset, so read the log from there
            summary = summarize(TOPIC_PARTITION, self.of_key(key), start=held + 1, end=end)
        if gives_back:
            self.cache.put_settled(key.id, settle(summary, before))

        plan = plan_read(wanted, head=head, summary=summary)
        last = None if plan.state is None else plan.state.seq_nr
        if plan.wanted is None:
            return {}, last
        seen = []
        if plan.store is not None:
            seen += self.rows_of_the_store(key, plan, head, pause=pauses[2])
            if self.was_disturbed(key, plan):
                return None, None
        self.replicator.go_on(pauses[3])
        part = plan.log_after(seen[-1].seq_nr if seen else None)
        if part is not None:
            seen += self.stream(key, plan, part, seen)
        assert plan.path is not ReadPath.NOTHING
        numbers = [row.seq_nr for row in seen]
        assert numbers == sorted(set(numbers))
        return {row.seq_nr: row.event.payload.content for row in seen}, last

    def was_disturbed(self, key, plan):
        """Return whether rows may have been deleted before they were read."""
        head = self.replicator.stores[key].head
        return head is None or head.record_id != plan.state.record_id or head.state.delete_to >= plan.store.first

    def rows_of_the_store(self, key, plan, head, *, pause):
        """Read the stored rows in two halves, with replicator steps in between."""
        store, middle = self.replicator.stores[key], (plan.store.first + plan.store.last) // 2

        def stored(first, last):
            rows = [row for _, row in sorted(store.rows.items()) if first <= row.seq_nr <= last]
            return [row for row in rows if row.record_id == head.record_id]

        first_half = stored(plan.store.first, middle)
        self.replicator.go_on(pause)
        return first_half + stored(middle + 1, plan.store.last)

    def ask_cache(self, key, end, held):
        match self.cache.get(key.id, end=end):
            case Found(summary):
                return summary.since(held)
            case Ahead():
                assert self.replicator.pointer + 1 >= end
                return None
            case _:
                return None

    def stream(self, key, plan, part, seen):
        reader = LogReader(plan, part, next_seq_nr=seen[-1].seq_nr + 1 if seen else 1)
        found = []
        for record in self.of_key(key):
            if record.offset >= part.offsets.start:
                found += [row for _ in range(2) for row in reader.take(record)]  # each is delivered twice
        return found

    @invariant()
    def store_is_not_ahead_of_the_log(self):
        for key, store in self.replicator.stores.items():
            if store.head is not None:
                assert any(record.offset == store.head.offset for record in self.of_key(key))
                assert store.head.record_id in {life_at(record.offset) for record in self.of_key(key)}


EventJournalReads.TestCase.settings = settings(
    max_examples=2 * settings.default.max_examples, stateful_step_count=40, deadline=None
)
TestEventJournalReads = EventJournalReads.TestCase
