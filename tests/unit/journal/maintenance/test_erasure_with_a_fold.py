"""`erase(to=, initial=, evolve=)` keeps an entity's state, or erases nothing."""

from dataclasses import dataclass, replace
from operator import add
from unittest.mock import patch

import pytest

from exactlog.journal import JournalInputError, Journals, Retriable, SnapshotMissing
from exactlog.journal.maintenance import erasure
from tests.support.byte_search import files_with
from tests.unit.journal.interleaving import after_next_call

SECRET = "ann@example.org"
TOTAL = {"initial": int, "evolve": add}


@dataclass
class Customer:
    email: str = ""
    points: int = 0


def evolve(customer, event):
    return replace(customer, **event)


@pytest.fixture
def opened(log_url, tmp_path, monkeypatch):
    monkeypatch.setattr(erasure, "REPLICATOR_IDLE_S", 0)
    return lambda log=log_url, **options: Journals.open(log, store=f"sqlite:///{tmp_path}/store.db", **options)


@pytest.fixture
async def journals(opened):
    async with opened() as journals:
        yield journals


async def content_of(journal, **fold):
    async with journal.for_writing(**fold) as entity:
        return entity.state, [record.seq_nr async for record in journal.read()]


async def test_state_survives_a_restart_without_the_data_that_a_later_event_has_removed(opened, tmp_path):
    fold = {"initial": Customer, "evolve": evolve, "revision": 2}
    async with opened(f"embedded:{tmp_path}/log", events=[Customer]) as journals:
        await journals["people", 1].append([{"email": SECRET}, {"points": 5}, {"email": ""}])
        assert await journals["people", 1].erase(to=2, **fold) == 1

    assert files_with(SECRET, tmp_path) == []
    async with opened(f"embedded:{tmp_path}/log", events=[Customer]) as journals:
        assert await content_of(journals["people", 1], **fold) == (Customer("", 5), [3])


def test_entity_with_an_older_snapshot_continues_after_the_erasure():
    with Journals.open_sync("memory:") as journals:
        journal = journals["people", 1]
        for _ in range(3):
            journal.update(int, add, lambda _: [10], snapshot_every=2)

        assert journal.erase(to=3, **TOTAL) == 3
        assert journal.update(int, add, lambda _: [10]).state == 40


@pytest.mark.parametrize(("step", "remaining"), [("save_snapshot", [1, 2]), ("scrub", [])])
async def test_failed_erasure_keeps_the_state_and_can_be_repeated(journals, journal, step, remaining):
    await journal.append([10, 20])
    with patch.object(journals.parts.store, step, side_effect=Retriable("down")), pytest.raises(Retriable):
        await journal.erase(to=2, **TOTAL)
    assert await content_of(journal, **TOTAL) == (30, remaining)

    await journal.erase(to=2, **TOTAL)

    assert await content_of(journal, **TOTAL) == (30, [])


async def test_erasure_succeeds_if_another_process_erases_first(opened, journals, journal):
    await journal.append([10, 20])
    await content_of(journal, **TOTAL)  # so that the erasure computes the state from the cache
    async with opened() as others:
        after_next_call(journals.parts.store, "latest_snapshot", lambda: others[journal.key].erase(to=2, **TOTAL))

        assert await journal.erase(to=2, **TOTAL) == 0

    assert await content_of(journal, **TOTAL) == (30, [])


async def test_erasure_spares_a_journal_that_was_purged_and_started_again(opened, journals, journal):
    async def start_again():
        async with opened() as others:
            await others[journal.key].purge()
            await others[journal.key].append([1, 2])

    await journal.append([10, 20])
    after_next_call(journals.parts.appender, "load", start_again)

    with pytest.raises(Retriable):
        await journal.erase(to=2, **TOTAL)

    assert await content_of(journal, **TOTAL) == (3, [1, 2])


@pytest.mark.parametrize("is_url", [True, False])
async def test_store_that_would_not_outlast_the_log_is_rejected(log_url, store, topic, is_url):
    async with Journals.open(log_url, store="memory:" if is_url else store) as journals:
        await journals[topic, 1].append([10])

        with pytest.raises(JournalInputError):
            await journals[topic, 1].erase(to=1, **TOTAL)

        assert await content_of(journals[topic, 1], **TOTAL) == (10, [1])


async def test_call_that_would_lose_the_state_changes_nothing(journal):
    await journal.append([10, 20])

    for arguments in (
        TOTAL,
        {"to": 3, **TOTAL},
        {"to": 1, "initial": int},
        {"to": 1, "evolve": add},
        {"to": 1, "revision": 2},
        {"to": 1, "initial": 0, "evolve": add},
        {"to": 1, "initial": Customer, "evolve": lambda state, _: state},  # the class is not listed
        {"to": 1, "initial": set, "evolve": lambda state, event: state | {event}},  # it would come back as a list
    ):
        with pytest.raises(JournalInputError):
            await journal.erase(**arguments)

    assert (await content_of(journal, **TOTAL), await journal.latest_snapshot()) == ((30, [1, 2]), None)


async def test_erasure_without_a_fold_or_a_snapshot_is_logged_and_no_partial_state_is_saved(journal, caplog):
    await journal.append([10, 20])

    assert await journal.erase(to=1) == 1
    assert caplog.text.count("without a snapshot") == 1
    with pytest.raises(SnapshotMissing):
        await journal.erase(to=2, **TOTAL)
    assert [record.event async for record in journal.read()] == [20]


@dataclass
class Earned:
    points: int


@dataclass
class Joined:
    email: str


def add_points(points, event):
    return points + event.points if isinstance(event, Earned) else points


POINTS = {"initial": int, "evolve": add_points}


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_list_that_lacks_an_event_class_is_rejected(opened, journal, has_snapshot):
    await journal.append([Joined(SECRET), Earned(120)])
    async with opened(events=[Joined]) as script:
        if has_snapshot:
            await script[journal.key].snapshot((await content_of(script[journal.key], **POINTS))[0])

        with pytest.raises(JournalInputError, match="Earned"):
            await script[journal.key].erase(to=2, **POINTS)

    async with opened(events=[Joined, Earned]) as application:
        assert await content_of(application[journal.key], **POINTS) == (120, [1, 2])
        await application[journal.key].erase(to=2, **POINTS)
        assert await content_of(application[journal.key], **POINTS) == (120, [])


@pytest.mark.parametrize("listed", [[], [Joined, dict]], ids=["no list", "dict is listed"])
async def test_state_from_dicts_serves_only_programs_without_their_classes(opened, journal, listed):
    fold = {"initial": int, "evolve": lambda points, event: points + event["points"]}
    await journal.append([{"type": "Earned", "points": 120}])
    async with opened(events=listed) as script:
        await script[journal.key].erase(to=1, **fold)
        assert await content_of(script[journal.key], **fold) == (120, [])

    async with opened(events=[Earned]) as application:
        with pytest.raises(SnapshotMissing):
            await content_of(application[journal.key], **POINTS)

        await application[journal.key].snapshot(120, seq_nr=1)
        assert await content_of(application[journal.key], **POINTS) == (120, [])


async def test_second_store_needs_the_snapshot_of_the_first(log_url, journal, tmp_path):
    await journal.append([10, 20])
    await journal.erase(to=2, **TOTAL)
    async with Journals.open(log_url, store=f"sqlite:///{tmp_path}/second.db") as second:
        with pytest.raises(SnapshotMissing):
            await second[journal.key].erase(to=2, **TOTAL)

        await second.copy_snapshots(journal.key.topic, f"sqlite:///{tmp_path}/store.db")
        await second[journal.key].erase(to=2, **TOTAL)

        assert await content_of(second[journal.key], **TOTAL) == (30, [])


def add_visit(customer, visit):
    return Customer(points=customer.points + visit["points"])


VISIT = {"type": SECRET, "points": 5}
VISITS = {"initial": int, "evolve": lambda points, visit: points + visit["points"]}


@pytest.mark.parametrize(
    ("listed", "fold", "state"),
    [([dict], VISITS, 5), ([dict, Customer], {"initial": Customer, "evolve": add_visit}, Customer(points=5))],
)
async def test_erasure_of_declared_dicts_never_stores_their_type(opened, journal, caplog, *, listed, fold, state):
    await journal.append([VISIT])
    async with opened(events=listed) as script:
        store = script.parts.store
        with patch.object(store, "save_snapshot", wraps=store.save_snapshot) as saves:
            await script[journal.key].erase(to=1, **fold)

        assert await content_of(script[journal.key], **fold) == (state, [])
    assert [SECRET in call.args[1].metadata for call in saves.call_args_list] == [False]
    assert "events=[dict]" not in caplog.text


@pytest.mark.parametrize("listed", [[], [Joined, dict]], ids=["no list", "with a class"])
@pytest.mark.parametrize("fold", [VISITS, {}], ids=["with the fold", "without it"])
async def test_kept_type_is_reported_once_and_the_remedy_removes_it(opened, topic, tmp_path, caplog, *, listed, fold):
    async with opened(events=listed) as application, opened(events=[dict]) as script:
        for name in ("ann", "ben"):
            await application[topic, name].append([VISIT])
            await application[topic, name].erase(to=1, **VISITS)
        await application[topic, "ben"].append([{"points": 1}])
        await application[topic, "ben"].snapshot(6, seq_nr=2)  # it inherits the name
        assert files_with(SECRET, tmp_path)

        for name in ("ann", "ben"):
            await script[topic, name].erase(to=1, **fold)

        assert files_with(SECRET, tmp_path) == []
        for name, points in (("ann", 6), ("ben", 7)):  # the running application does not bring it back
            entity = await application[topic, name].update(
                *VISITS.values(), lambda _: [{"points": 1}], snapshot_every=1
            )
            assert entity.state == points
        assert files_with(SECRET, tmp_path) == []
    assert caplog.text.count("events=[dict]") == 1
    assert SECRET not in caplog.text


async def test_next_incarnation_gets_no_type_of_an_erased_journal(opened, topic, tmp_path):
    async with opened(events=[Joined, dict]) as application:
        journal = application[topic, "ann"]
        await journal.append([VISIT])
        await content_of(journal, **VISITS)
        await journal.erase()

        await journal.update(*VISITS.values(), lambda _: [{"points": 1}], snapshot_every=1)

    assert files_with(SECRET, tmp_path) == []
