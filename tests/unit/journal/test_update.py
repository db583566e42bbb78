"""Entities in `update` and in transactions, with the classes and ids that applications use."""

import asyncio
import threading
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from operator import add
from typing import Annotated, Literal
from uuid import uuid4

import msgspec
import pydantic
import pytest

from exactlog.core.journal.errors import JournalBusyError
from exactlog.journal import Conflict, JournalInputError, Journals, JournalSettings, Retriable, UnreadableEventError


@dataclass
class Empty:
    pass


@dataclass
class Filled:
    count: int


def fill(state, event):
    return Filled(getattr(state, "count", 0) + event)


async def events_of(journal):
    return [record.event async for record in journal.read()]


async def test_concurrent_updates_write_one_record_each(journal):
    updates = [journal.update(int, add, lambda _: [1], snapshot_every=20) for _ in range(50)]
    entities = await asyncio.gather(*updates)
    assert [(each.state, each.appended.offset) for each in entities] == [(n + 1, n) for n in range(50)]
    snapshot = await journal.latest_snapshot()
    assert (snapshot.seq_nr, snapshot.state) == (40, 40)


async def test_update_decides_again_after_a_conflict_and_writes_no_stale_record(journal):
    async def double(state):
        if state == 1:
            await journal.append([2])
        return [state]

    await journal.append([1])
    entity = await journal.update(int, add, double)
    assert (entity.state, entity.appended.offset) == (6, 2)


async def test_update_with_repeated_ids_returns_the_stored_state(journal):
    for _ in range(2):
        entity = await journal.update(int, add, lambda _: [5], event_ids=["a"], snapshot_every=1)
        assert (entity.state, entity.seq_nr) == (5, 1)


async def test_rejected_update_writes_nothing(journal):
    with pytest.raises(TypeError):
        await journal.update(int, add, lambda _: ["text"])
    with pytest.raises(JournalInputError):
        await journal.update(Empty, fill, lambda _: [1], snapshot_every=5)
    assert (await journal.update(int, add, lambda _: None)).seq_nr is None


async def test_transfer_with_a_conflict_changes_neither_entity(journals, topic, log_url):
    async def transfer(other):
        async with (
            journals.transaction() as transaction,
            transaction.for_writing(journals[topic, "a"], int, add) as payer,
            transaction.for_writing(journals[topic, "b"], int, add) as payee,
        ):
            payer.append(-30)
            payee.append(30)
            await other[topic, "a"].append([100])

    async with Journals.open(log_url) as other:
        with pytest.raises(Conflict):
            await transfer(other)
    assert [await events_of(journals[topic, name]) for name in "ab"] == [[100], []]


def test_blocking_transaction_sees_its_own_events_and_warns_of_other_writes(log_url, topic):
    key_id = uuid4()
    with Journals.open_sync(log_url) as journals:
        with journals.transaction() as transaction:
            for _ in range(3):
                with transaction.for_writing(journals[topic, key_id], int, add) as entity:
                    entity.append(entity.state + 1)
            with pytest.warns(RuntimeWarning, match="not part of it"):
                journals[topic, "other"].append([1], event_ids=["audit-1"])
        assert entity.appended.seq_nr == 3
        updated = journals[topic, str(key_id)].update(int, add, lambda _: [threading.get_ident()])
        assert updated.state == 7 + threading.get_ident()


async def test_only_the_task_in_a_transaction_block_is_warned(journals, journal):
    unrelated = asyncio.create_task(journal.append([1]))
    async with journals.transaction():
        await unrelated
        with pytest.warns(RuntimeWarning, match="not part of it"):
            await journal.update(int, add, lambda _: [1], idempotency_key="k")


async def test_writer_task_that_a_block_starts_and_does_not_await_may_write(journals, journal):
    is_written = asyncio.Event()
    async with journals.transaction():
        writer = asyncio.create_task(journal.append([1]))
        writer.add_done_callback(lambda _: is_written.set())
        await is_written.wait()

    await writer
    assert await events_of(journal) == [1]


async def in_task_group(write):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(write)


@pytest.mark.parametrize("wait", [asyncio.create_task, asyncio.gather, asyncio.shield, in_task_group])
async def test_lone_write_in_a_task_that_the_block_awaits_is_rejected(journals, journal, wait):
    async with journals.transaction():
        with pytest.raises((JournalInputError, ExceptionGroup)):
            await wait(journal.append([1]))

    assert await events_of(journal) == []


async def test_lone_write_that_a_repeated_block_would_double_is_rejected(journals, journal, topic):
    audit = journals[topic, "audit"]

    async def attempt(write):
        async with journals.transaction():
            with pytest.warns(RuntimeWarning, match="not part of it"):
                await audit.append(["tried"], event_ids=["request-1"])
            await write()

    for write in (lambda: journal.append([1]), lambda: journal.update(int, add, lambda _: [1])):
        with pytest.raises(JournalInputError, match="not part of it") as caught:
            await attempt(write)
        assert "event_ids=" in caught.value.hint
    assert (await events_of(journal), await events_of(audit)) == ([], ["tried"])


@pytest.mark.parametrize("initial", [lambda: None, Empty])
async def test_snapshot_of_another_class_serves_only_its_own_fold(log_url, topic, store, initial):
    async with Journals.open(log_url, store=store, events=Empty | Filled) as journals:
        journal = journals[topic, "a"]
        await journal.update(initial, fill, lambda _: [2, 3], snapshot_every=2)
        async with journal.for_writing(initial, lambda _, event: event) as last:
            assert last.state == 3
        await journal.delete(2)
    async with Journals.open(log_url, store=store, events=Empty | Filled) as journals:
        assert (await journals[topic, "a"].update(initial, fill, lambda _: [1])).state == Filled(6)


async def test_discriminated_union_reads_new_events_and_those_from_before_its_type_field(log_url, topic):
    class Sent(pydantic.BaseModel):
        type: Literal["sent"] = "sent"

    class Lost(pydantic.BaseModel):
        type: Literal["lost"] = "lost"

    async with Journals.open(log_url, events=Annotated[Sent | Lost, pydantic.Field(discriminator="type")]) as journals:
        await journals[topic, "a"].append([Lost()])
    async with Journals.open(log_url) as journals:
        await journals[topic, "a"].append([{"type": "Sent"}])
    async with Journals.open(log_url, events=Sent | Lost) as journals:
        assert await events_of(journals[topic, "a"]) == [Lost(), Sent()]


@pytest.mark.parametrize(
    "class_with",
    [
        lambda factory: make_dataclass("Sent", [("added", object, field(default_factory=factory))]),
        lambda factory: msgspec.defstruct("Sent", [("added", object, msgspec.field(default_factory=factory))]),
        lambda factory: pydantic.create_model("Sent", added=(object, pydantic.Field(default_factory=factory))),
    ],
)
async def test_old_event_gets_only_a_constant_default(log_url, journal, class_with):
    await journal.append([{"type": "Sent"}])
    async with Journals.open(log_url, events=[class_with(list)]) as journals:
        assert [event.added for event in await events_of(journals[journal.key])] == [[]]
    for factory in (uuid4, date.today):
        async with Journals.open(log_url, events=[class_with(factory)]) as journals:
            with pytest.raises(UnreadableEventError, match="default_factory"):
                await events_of(journals[journal.key])


async def test_update_inside_its_own_decide_is_rejected(journal):
    with pytest.raises(JournalInputError):
        await journal.update(int, add, lambda _: asyncio.gather(journal.update(int, add, lambda _: [1])))
    assert (await journal.update(int, add, lambda _: [2])).state == 2


def test_blocking_update_inside_its_own_decide_is_rejected(log_url, topic):
    with Journals.open_sync(log_url) as journals, pytest.raises(JournalInputError):
        journals[topic, "a"].update(int, add, lambda _: journals[topic, "a"].update(int, add, lambda _: [1]).events)


@pytest.mark.slow
async def test_nested_updates_that_wait_for_each_other_end(log_url, topic):
    async def update(outer, inner):
        async def decide(_):
            await both_decide.wait()
            await journals[topic, inner].update(int, add, lambda _: None)

        await journals[topic, outer].update(int, add, decide)

    both_decide = asyncio.Barrier(2)
    async with Journals.open(log_url, settings=JournalSettings(no_progress_ms=1_000)) as journals:
        results = await asyncio.gather(update("a", "b"), update("b", "a"), return_exceptions=True)

    assert {type(each) for each in results if isinstance(each, Retriable)} == {JournalBusyError}
