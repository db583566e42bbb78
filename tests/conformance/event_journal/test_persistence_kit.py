"""Cases modeled on Pekko's persistence test kit, run with no, half and full replication."""

import msgspec
import pytest

from exactlog.core.journal.keys import JournalKey
from exactlog.journal import Envelope, JournalInputError, Journals
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.node.clock import SystemClock
from exactlog.testing import MovableClock
from tests.conformance.event_journal.replication_stages import Topic

SIZE = 5
MEGABYTES = 10


class Moved(msgspec.Struct, tag="moved"):
    """A user-defined type, used as an event and as a snapshot state."""

    by: int


class Kit:
    """A topic and its journals. `share` is the fraction of the log that is replicated."""

    def __init__(self, topic, journals, share, clock):
        self.topic, self.journals, self.share, self.clock = topic, journals, share, clock
        self.journal = journals[topic.name, "persistence-1"]

    async def replicate(self):
        if self.share is not None:
            actions = len(await self.topic.actions(self.journals.parts.client))
            await self.topic.replicate(self.journals.parts.client, behind=int(actions * (1 - self.share)))

    async def read(self, first=1, last=None, *, count=None):
        found = []
        async for record in self.journal.read(first, last):
            if count == len(found):
                break
            found.append(record.seq_nr)
        return found

    async def delete(self, to):
        await self.journal.delete(to)
        await self.replicate()


@pytest.fixture(params=[None, 0.5, 1], ids=["log", "half", "store"])
async def kit(request, broker, log_url):
    topic = Topic(broker, MemoryJournalStore(segment_size=2))
    clock = MovableClock(SystemClock())
    async with Journals.open(log_url, store=topic.store, events=[Moved], clock=clock) as journals:
        kit = Kit(topic, journals, request.param, clock)
        for n in range(1, SIZE + 1):
            await kit.journal.append([f"a-{n}"], metadata={"writer": "w"})
            await journals[topic.name, "persistence-2"].append([f"b-{n}"])
        await kit.replicate()
        yield kit


ALL = [1, 2, 3, 4, 5]


@pytest.mark.sample(10)
@pytest.mark.parametrize(
    ("bounds", "count", "expected"),
    [
        pytest.param((), None, ALL, id="replays all messages"),
        pytest.param((3,), None, [3, 4, 5], id="replays from a lower number"),
        pytest.param((1, 3), None, [1, 2, 3], id="replays to an upper number"),
        pytest.param((), 2, [1, 2], id="replays a count"),
        pytest.param((2, 4), None, [2, 3, 4], id="replays between two numbers"),
        pytest.param((2, 5), 2, [2, 3], id="replays between two numbers, and a count"),
        pytest.param((2, 2), None, [2], id="replays one where both numbers are the same"),
        pytest.param((2, 4), 1, [2], id="replays one where the count is one"),
        pytest.param((1,), 0, [], id="replays none where the count is none"),
        pytest.param((6,), None, [], id="replays none behind the last"),
    ],
)
async def test_replay_honors_bounds_and_count(kit, bounds, count, expected):
    assert await kit.read(*bounds, count=count) == expected


async def test_inverted_range_is_rejected(kit):
    with pytest.raises(JournalInputError):
        await kit.read(3, 2)


async def test_unknown_journal_replays_nothing(kit):
    kit.journal = kit.journals[kit.topic.name, "persistence-3"]
    assert await kit.read() == []
    assert await kit.journal.pointer() is None


async def test_events_keep_their_attributes(kit):
    (record,) = [record async for record in kit.journal.read(3, 3)]
    assert (record.event, record.metadata) == ("a-3", {"writer": "w"})


async def test_event_round_trips(kit):
    await kit.journal.append([Moved(3)])
    await kit.replicate()
    (record,) = [record async for record in kit.journal.read(6)]
    assert record.event == Moved(3)


async def test_deleted_events_are_not_replayed(kit):
    await kit.delete(3)
    assert await kit.read() == [4, 5]


async def test_pointer_returns_highest_seq_nr(kit):
    assert await kit.journal.pointer() == SIZE


async def test_pointer_survives_partial_delete(kit):
    await kit.delete(3)
    assert await kit.journal.pointer() == SIZE


async def test_pointer_survives_full_delete(kit):
    await kit.delete(SIZE)
    assert await kit.read() == []
    assert await kit.journal.pointer() == SIZE
    assert (await kit.journal.append(["next"])).seq_nr == SIZE + 1


async def test_pointer_survives_delete_past_last_event(kit):
    await kit.delete(2**63 - 1)
    assert await kit.read() == []
    assert await kit.journal.pointer() == SIZE


@pytest.mark.parametrize(
    ("bounds", "expected"),
    [
        pytest.param((3,), [4, 5], id="from the last one that is deleted"),
        pytest.param((4,), [4, 5], id="from the first one that is left"),
        pytest.param((1, 2), [], id="within what is deleted"),
        pytest.param((1, 3), [], id="up to the last one that is deleted"),
        pytest.param((2, 4), [4], id="over the border"),
        pytest.param((1, 5), [4, 5], id="over all"),
    ],
)
async def test_replay_skips_deleted_range(kit, bounds, expected):
    await kit.delete(3)
    assert await kit.read(*bounds) == expected


async def test_unencodable_event_rejects_whole_append(kit):
    """Covers kafka-journal #924 and #935, where such an event also fails the writer's later appends."""
    with pytest.raises(JournalInputError):
        await kit.journal.append(["fine", object(), "fine"])
    assert await kit.read() == ALL
    assert (await kit.journal.append(["next"])).seq_nr == SIZE + 1


async def test_append_is_atomic(kit):
    with pytest.raises(JournalInputError):
        await kit.journal.append(["fine", Envelope("numbered wrong", seq_nr=1)])
    await kit.journal.append(["6", "7"])
    assert await kit.read(5) == [5, 6, 7]


# --- snapshots --------------------------------------------------------------------------------------------------------


@pytest.fixture
async def snapshots(kit):
    for n in range(1, SIZE + 1):
        await kit.journal.snapshot(f"s-{n}", seq_nr=n, metadata={"n": n})
        kit.clock.advance_ms(60_000)
    return kit


async def state(kit, to_seq=None, *, to_timestamp=None):
    found = await kit.journal.latest_snapshot(to_seq=to_seq, to_timestamp=to_timestamp)
    return None if found is None else found.state


async def taken_at(kit, seq_nr):
    return (await kit.journal.latest_snapshot(to_seq=seq_nr)).timestamp


async def test_snapshot_of_other_id_is_not_found(snapshots):
    assert await snapshots.journals[snapshots.topic.name, "persistence-2"].latest_snapshot() is None
    assert await snapshots.journals[snapshots.topic.name, "nobody"].latest_snapshot() is None


async def test_no_snapshot_is_found_below_first_seq_nr(snapshots):
    await snapshots.journal.delete_snapshots(2)
    assert await state(snapshots, 2) is None


async def test_no_snapshot_is_found_before_first_timestamp(snapshots):
    first = await taken_at(snapshots, 1)
    assert await state(snapshots, to_timestamp=first - 1) is None
    assert await state(snapshots, to_timestamp=first) == "s-1"


async def test_newest_snapshot_is_returned(snapshots):
    assert await state(snapshots) == "s-5"


@pytest.mark.parametrize(("to_seq", "expected"), [(5, "s-5"), (3, "s-3"), (1, "s-1"), (100, "s-5")])
async def test_snapshot_is_selected_by_seq_nr(snapshots, to_seq, expected):
    assert await state(snapshots, to_seq) == expected


async def test_snapshot_is_selected_by_seq_nr_and_time(snapshots):
    third = await taken_at(snapshots, 3)
    assert await state(snapshots, 4, to_timestamp=third) == "s-3"
    assert await state(snapshots, 2, to_timestamp=third) == "s-2"
    assert await state(snapshots, to_timestamp=third - 1) == "s-2"


async def test_snapshot_delete_of_one_seq_nr_keeps_the_others(snapshots):
    await snapshots.journal.delete_snapshots(3, first=3)
    assert [await state(snapshots, to_seq) for to_seq in range(1, 6)] == ["s-1", "s-2", "s-2", "s-4", "s-5"]


async def test_snapshot_delete_honors_seq_nr_and_time(snapshots):
    await snapshots.journal.delete_snapshots(4, to_timestamp=await taken_at(snapshots, 3))
    assert await state(snapshots, 3) is None
    assert [await state(snapshots, to_seq) for to_seq in (4, 5)] == ["s-4", "s-5"]


async def test_snapshot_delete_keeps_snapshots_after_the_timestamp(snapshots):
    await snapshots.journal.delete_snapshots(4, first=4, to_timestamp=await taken_at(snapshots, 4) - 1)
    assert [await state(snapshots, to_seq) for to_seq in (3, 4)] == ["s-3", "s-4"]


async def test_invalid_snapshot_range_is_rejected(snapshots):
    for first, last in ((0, 1), (3, 2), (1, 2**63)):
        with pytest.raises(JournalInputError):
            await snapshots.journal.delete_snapshots(last, first=first)
    assert await state(snapshots) == "s-5"


async def test_snapshot_delete_keeps_later_snapshots_and_all_events(snapshots):
    await snapshots.journal.delete_snapshots(4)
    assert await state(snapshots, 4) is None
    assert await state(snapshots) == "s-5"
    await snapshots.journal.delete_snapshots(5)
    assert await state(snapshots) is None
    assert await snapshots.read() == ALL


async def test_snapshot_with_same_seq_nr_replaces_previous(snapshots):
    await snapshots.journal.snapshot("again", seq_nr=5)
    assert await state(snapshots) == "again"


async def test_large_snapshot_round_trips(kit):
    large = "x" * (MEGABYTES * 1024 * 1024)
    await kit.journal.snapshot(large)
    assert await state(kit) == large


async def test_snapshot_state_round_trips(kit):
    await kit.journal.snapshot(Moved(4))
    assert await state(kit) == Moved(4)


async def test_snapshot_keeps_its_metadata(snapshots):
    found = await snapshots.journal.latest_snapshot(to_seq=2)
    assert (found.seq_nr, found.metadata, found.timestamp > 0) == (2, {"n": 2}, True)


async def test_unencodable_snapshot_is_rejected(kit):
    with pytest.raises(JournalInputError):
        await kit.journal.snapshot(object())


async def test_snapshot_is_stored_under_the_journal_key(snapshots):
    key = JournalKey(snapshots.topic.name, "persistence-1")
    record_id = (await snapshots.journals.parts.views.load(key)).state.record_id
    assert (await snapshots.topic.store.latest_snapshot(key, record_id=record_id)).seq_nr == SIZE
