"""A model event journal replicator that crashes and replays actions, with checks of the resulting store.

A store without transactions can crash anywhere within a step. A store with transactions applies a poll atomically.
"""

from hypothesis import strategies as st
from msgspec.structs import replace

from exactlog.core.journal.batch_optimizer import optimize_actions
from exactlog.core.journal.expectation import ANY, EXISTS, NO_STREAM, Expectation
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import JournalKey, SeqRange
from exactlog.core.journal.purge_cuts import cut_at_purges, is_conditional_purge
from exactlog.core.journal.rows import DeleteRows, WriteRows
from exactlog.core.journal.segments import event_segments
from exactlog.core.model.ids import TopicPartition
from exactlog.testing.journal_store_contract.action_script import ActionScript, rows_of
from tests.support.naive_journal import journal_after

TOPIC, PARTITION = "topic", 1
"""The default location. Tests of a store that outlives them pass their own `topic` to the functions below."""
IDS = ("a", "b", "c")
SMALL = st.integers(1, 9)


class CrashError(Exception):
    """The simulated crash of the replicator."""


# --- a log ------------------------------------------------------------------------------------------------------------

EXPECTATIONS = st.one_of(
    st.just(ANY), st.just(ANY), st.just(NO_STREAM), st.just(EXISTS), st.builds(Expectation, seq_nr=SMALL)
)
ACTIONS = st.one_of(
    st.tuples(
        st.just("append"),
        st.integers(0, 3),  # the gap before its first event
        st.integers(1, 4),  # the number of events
        st.sampled_from([0, 0, 0, 1, 3]),  # overlap with existing events, as from a second writer
        st.none() | st.integers(1, 10**12).map(ExpireAfter),
    ),
    st.tuples(st.just("delete"), SMALL | st.just(2**63 - 1)),
    st.tuples(st.just("purge")),
    st.tuples(st.just("mark")),
)
LOGS = st.lists(st.tuples(st.sampled_from(IDS), ACTIONS, EXPECTATIONS), min_size=1, max_size=25)


def written(log, topic=TOPIC):
    """Return the action records of a generated log. Appends start near the current end of their journal."""
    records = []
    for offset, (key_id, action, expect) in enumerate(log):
        script = ActionScript(JournalKey(topic, key_id), partition=PARTITION, offset=offset)
        match action:
            case ("append", gap, count, back, expire_after):
                last = journal_after([record for record in records if record.key.id == key_id]).last
                first = max(last + 1 + gap - back, 1)
                numbers = range(first, min(first + count, 2**63))
                if not numbers:
                    continue
                timestamp_ms = 1_000 * offset
                record = script.append(*numbers, expire_after=expire_after, expect=expect, timestamp_ms=timestamp_ms)
            case ("delete", to):
                record = script.delete(to, expect=expect)
            case ("purge",):
                record = script.purge(expect=expect)
            case _:
                record = script.mark()
        records.append(record)
    return records


# --- a crashing replicator --------------------------------------------------------------------------------------------


POLLS = st.lists(
    st.fixed_dictionaries(
        {
            "records": st.integers(1, 8),
            "told_again": st.integers(0, 6),  # replayed records from before the pointer
            "crash_at": st.none() | st.integers(0, 6),  # the number of steps before the crash
            "part": st.floats(0, 1),  # the completed fraction of the crashing step
        }
    ),
    min_size=1,
    max_size=12,
)


async def replicate(opened, records, polls, crashing, *, topic=TOPIC):
    """Apply the polls and then the rest of the log, and check the store against the log after each successful poll.

    The check is skipped while an earlier, crashed poll reached further, because the store may then be partly ahead.
    """
    pointer = tried = replayable_from = 0  # indexes into `records`
    whole = {"records": len(records), "told_again": 0, "crash_at": None, "part": 0}
    for poll in [*polls, whole, {**whole, "told_again": len(records)}]:
        start = max(pointer - poll["told_again"], replayable_from)
        end = min(pointer + poll["records"], len(records))
        tried = max(tried, end)
        try:
            with crashing(poll["crash_at"], poll["part"]):
                for group in cut_at_purges(records[start:end]):
                    if any(map(is_conditional_purge, group)):  # the real replicator moves its pointer here too
                        replayable_from = records.index(group[0])
                    await apply_to_all(opened.store, group, topic=topic, now_ms=end)
        except CrashError:
            pointer = max(start, replayable_from)
            await check_between(opened, topic=topic)
            continue
        pointer = end
        if end == tried:
            await check(opened, records[:end], topic=topic)
    # The store's pointer moves last, because a store would otherwise skip the replayed records.
    await opened.store.topic(topic).partition(PARTITION).move_pointer(pointer, now_ms=pointer)
    assert (await opened.store.pointer(TopicPartition(topic, PARTITION))).offset == len(records)


async def apply_to_all(store, records, *, topic, now_ms):
    partition = store.topic(topic).partition(PARTITION)
    for key_id in IDS:
        batches = optimize_actions([record for record in records if record.key.id == key_id])
        await partition.key(key_id).apply(batches, now_ms=now_ms)


async def check_between(opened, *, topic):
    """Check the store after a crash. Early events may be missing, but none is duplicated or of another incarnation."""
    for key_id in IDS:
        key = JournalKey(topic, key_id)
        head = await opened.store.head(key)
        rows = await rows_of(opened.store, key)
        numbers = [row.seq_nr for row in rows]
        assert numbers == sorted(set(numbers))
        assert all(row.record_id == head.record_id and row.seq_nr <= head.seq_nr for row in rows)


async def check(opened, records, *, topic):
    for key_id in IDS:
        key = JournalKey(topic, key_id)
        wanted = journal_after([record for record in records if record.key == key])
        head = await opened.store.head(key)
        found = head and (head.seq_nr, head.delete_to, head.is_reset, head.record_id, head.offset, head.expiry)
        assert found == wanted.seen, key_id
        rows = await rows_of(opened.store, key)
        assert [(row.seq_nr, row.place.offset) for row in rows] == sorted(wanted.events.items())
        # No unreachable rows remain.
        assert [number for number, _ in await opened.stored_events(key)] == sorted(wanted.events)


class Crashing:
    """Wraps a store's step function and crashes after a given number of steps."""

    def __init__(self, carry_out):
        self.carry_out = carry_out
        self.left = None
        self.part = 0.0

    def __call__(self, *place_and_step):
        if self.left is None:
            return self.carry_out(*place_and_step)
        if self.left == 0:
            *place, step = place_and_step
            for part in parts_of(step, self.part):
                self.carry_out(*place, part)
            raise CrashError
        self.left -= 1
        return self.carry_out(*place_and_step)

    def at(self, left, part):
        self.left, self.part = left, part
        return self

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.left = None


def parts_of(step, part):
    """Yield the completed part of an interrupted step: its last rows, or the rows of its last segments."""
    match step:
        case WriteRows(rows=rows):
            yield replace(step, rows=rows[len(rows) - int(len(rows) * part) :])
        case DeleteRows(range=deleted, segment_size=size):
            segments = list(event_segments(SeqRange(deleted.first, min(deleted.last, 100)), size))
            for segment in segments[len(segments) - int(len(segments) * part) :]:
                first, last = max(deleted.first, segment * size + 1), min(deleted.last, (segment + 1) * size)
                yield replace(step, range=SeqRange(first, last))
        case _:
            return


class CrashingCoroutine(Crashing):
    """Like `Crashing`, for a store whose steps are coroutines that also take a guard."""

    async def __call__(self, *arguments):
        if self.left is None:
            return await self.carry_out(*arguments)
        if self.left == 0:
            *place, step, guard = arguments
            for part in parts_of(step, self.part):
                await self.carry_out(*place, part, guard)
            raise CrashError
        self.left -= 1
        return await self.carry_out(*arguments)
