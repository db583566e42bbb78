"""A snapshot is skipped once the class of its state, or the revision, has changed."""

from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from enum import Enum
from typing import Annotated, Optional

import msgspec
import pydantic
import pytest
from msgspec.structs import replace

from exactlog.core.journal.snapshot_metadata_format import (
    SnapshotMetadata,
    decode_snapshot_metadata,
    encode_snapshot_metadata,
)
from exactlog.core.model.errors import DecodeError
from exactlog.journal import JournalInputError, Journals, SnapshotMissing
from exactlog.journal.encoding.state_shape import shape_of

Before = msgspec.defstruct("Account", [("balance", int, 0)])
After = msgspec.defstruct("Account", [("balance", int, 0), ("deposits", int, 0)])


def deposit(account, amount):
    if isinstance(account, After):
        return After(account.balance + amount, account.deposits + 1)
    return Before(account.balance + amount)


async def load(journal, initial, evolve=deposit, **options):
    async with journal.for_writing(initial, evolve, **options) as entity:
        return entity.state


@pytest.fixture
async def old(log_url, store, topic):
    """The journal in the old program, with a snapshot whose balance shows that it was used."""
    async with Journals.open(log_url, store=store, events=[Before]) as journals:
        await journals[topic, "a"].append([5, 7])
        await journals[topic, "a"].snapshot(Before(1000), seq_nr=2, metadata={"by": "test"})
        yield journals[topic, "a"]


@pytest.fixture
async def new(log_url, store, topic):
    async with Journals.open(log_url, store=store, events=[After]) as journals:
        yield journals[topic, "a"]


async def as_written_by_format_0(journal, store):
    record_id = (await journal._parts.views.load(journal.key)).state.record_id
    row = await store.latest_snapshot(journal.key, record_id=record_id)
    await store.save_snapshot(journal.key, replace(row, metadata='{"by":"test"}'))


async def test_snapshot_is_used_until_its_class_gains_a_field(old, new):
    assert await load(old, Before) == Before(1000)
    assert (await old.latest_snapshot()).metadata == {"by": "test"}

    assert await load(new, After) == After(12, 2)
    assert await new.latest_snapshot() is None


async def test_outdated_snapshot_of_deleted_events_is_an_error_until_it_is_converted(old, new):
    await old.delete(2)
    with pytest.raises(SnapshotMissing):
        await load(new, After)

    outdated = await new.latest_snapshot(include_outdated=True)
    await new.snapshot(After(outdated.state.balance, 2), seq_nr=outdated.seq_nr)
    assert await load(new, After) == After(1000, 2)


async def test_snapshot_is_used_only_with_its_revision(old):
    assert await load(old, Before, revision=2) == Before(12)
    await old.snapshot(Before(2000), seq_nr=2)  # takes the revision of that load

    assert [await load(old, Before, revision=number) for number in (2, 3, None)] == [Before(2000), *[Before(12)] * 2]
    assert await old.latest_snapshot() is None
    assert (await old.latest_snapshot(revision=2)).revision == 2


async def test_unchecked_snapshot_is_used_only_for_deleted_events_and_an_unchanged_class(old, new, store):
    await as_written_by_format_0(old, store)
    assert (await old.latest_snapshot()).metadata == {"by": "test"}
    assert await load(old, Before) == Before(12)

    await old.delete(1)
    assert await load(old, Before) == Before(1000)
    with pytest.raises(SnapshotMissing):
        await load(new, After)


async def test_dict_snapshot_that_lacks_an_initial_key_is_skipped(journal):
    def count(state, _):
        return {name: number + 1 for name, number in state.items()}

    await journal.append([5, 7])
    await journal.snapshot({"a": 100}, seq_nr=2)

    assert await load(journal, lambda: {"a": 0}, count) == {"a": 100}
    assert await load(journal, lambda: {"a": 0, "b": 0}, count) == {"a": 2, "b": 2}


@pytest.mark.parametrize("has_events", [False, True])
async def test_loaded_state_is_rejected_under_the_number_of_the_blocks_own_append(new, has_events):
    if has_events:
        await new.append([1])
    async with new.for_writing(After, deposit) as entity:
        entity.append(5)

    with pytest.raises(JournalInputError):
        await new.snapshot(entity.state, seq_nr=entity.appended.seq_nr)
    entity.state.balance += 5
    entity.state.deposits += 1
    assert await new.snapshot(entity.state, seq_nr=entity.appended.seq_nr) == 1 + has_events


async def test_loaded_state_is_rejected_for_the_next_incarnation(new):
    await new.append([5])
    loaded = await load(new, After)
    await new.purge()
    await new.append([7])

    with pytest.raises(JournalInputError):
        await new.snapshot(loaded, seq_nr=1)


async def test_state_with_a_shared_list_is_rejected_only_if_evolve_changes_it_in_place(journal):
    def in_place(state, event):
        state["by_name"] = state.setdefault("current", [])
        state["current"].append(event)
        return state

    def copying(state, event):
        shared = [*state.get("current", ()), event]
        return {"current": shared, "by_name": shared}

    await journal.append([1, 2])
    with pytest.raises(JournalInputError, match="by_name"):
        await journal.snapshot(await load(journal, dict, in_place), seq_nr=2)
    assert await journal.snapshot(await load(journal, dict, copying), seq_nr=2) == 2


async def test_delete_is_rejected_if_only_a_snapshot_in_the_default_store_covers_the_events(log_url, topic):
    async with Journals.open(log_url) as journals:
        journal = journals[topic, "a"]
        await journal.append([5, 7, 9])
        await journal.delete(1)
        await journal.snapshot(12, seq_nr=2)
        with pytest.raises(JournalInputError, match="default store"):
            await journal.delete(2)
        assert [each.event async for each in journal.read()] == [7, 9]
        await journal.delete(3)  # no snapshot replaces these events
        assert [each async for each in journal.read()] == []


@pytest.mark.parametrize("where", ["store", "log"])
async def test_delete_relies_on_a_snapshot_in_memory_if_the_caller_chose_that(log_url, topic, where):
    async with Journals.open(log_url, store="memory:") if where == "store" else Journals.open("memory:") as journals:
        journal = journals[topic, "a"]
        await journal.append([5, 7])
        await journal.snapshot(12, seq_nr=2)
        await journal.delete(2)
        assert [each async for each in journal.read()] == []


class Colour(Enum):
    RED = 1


@dataclass
class Tree:
    colour: Colour
    children: list["Tree"] = field(default_factory=list)
    prices: dict[str, Decimal | None] = field(default_factory=dict)


def shape(**fields):
    return shape_of(make_dataclass("State", fields.items()))


def test_shape_is_stable_because_stored_snapshots_hold_it():
    assert shape_of(Tree) == "03e7d68b9ed954dc"


def test_shape_ignores_order_spelling_and_the_kind_of_class():
    model = pydantic.create_model("Other", b=(Optional[str], None), a=(Annotated[int, "cents"], 0))  # noqa: UP045
    struct = msgspec.defstruct("Third", [("a", int), ("b", None | str)])

    assert shape(a=int, b=str | None) == shape_of(model) == shape_of(struct)


def test_shape_changes_with_a_name_or_type_at_any_depth():
    shapes = [shape(a=int), shape(b=int), shape(a=float), shape(a=list[Before]), shape(a=list[After]), shape_of(dict)]

    assert len(set(shapes)) == len(shapes)


def test_shape_changes_when_a_struct_stores_a_field_under_another_name_or_position():
    fields = [("on_hand", int, 0), ("on_order", int, 0)]
    structs = [
        msgspec.defstruct("Stock", fields),
        msgspec.defstruct("Stock", fields, rename="camel"),
        msgspec.defstruct("Stock", fields, array_like=True),
        msgspec.defstruct("Stock", fields[::-1], array_like=True),
    ]

    assert len(set(map(shape_of, structs))) == len(structs)


@pytest.mark.parametrize("data", [None, "[1.50]", '{"exactlog.snapshot":9}'])
def test_metadata_column_round_trips(data):
    metadata = SnapshotMetadata(shape="ab", revision=0, data=data)

    assert decode_snapshot_metadata(encode_snapshot_metadata(metadata)) == metadata


def test_metadata_column_of_a_newer_version_is_rejected():
    with pytest.raises(DecodeError):
        decode_snapshot_metadata('{"exactlog.snapshot":2}')
