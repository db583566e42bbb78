"""Generated event and state classes give the same result with and without snapshots, replication and a restart."""

import asyncio
import dataclasses
import itertools
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic.alias_generators import to_camel

from exactlog.journal import JournalInputError, Journals
from exactlog.testing import Broker
from tests.support.broker_fixtures import NO_RETENTION
from tests.unit.journal.replicating import pointer_at, replicating

_numbers = itertools.count()


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


@dataclasses.dataclass
class Price:
    cents: int


@dataclasses.dataclass
class TaxedPrice(Price):
    tax: int


VALUES_BY_TYPE = {
    int: st.integers(-(2**70), 2**70),
    float: st.floats(allow_nan=False, allow_infinity=False),
    str: st.text(max_size=5),
    bool: st.booleans(),
    Decimal: st.decimals(-(10**20), 10**20, places=2),
    UUID: st.uuids(),
    date: st.dates(),
    datetime: st.datetimes(timezones=st.just(UTC)),
    Colour: st.sampled_from(Colour),
    Price: st.builds(Price, st.integers(0, 99)),
    int | None: st.none() | st.integers(0, 9),
    tuple[int, str]: st.tuples(st.integers(0, 9), st.text(max_size=2)),
    set[int]: st.sets(st.integers(0, 99), max_size=3),
    dict[int, Decimal]: st.dictionaries(st.integers(0, 99), st.decimals(0, 99, places=1), max_size=3),
    list[Price]: st.lists(st.builds(Price, st.integers(0, 99)), max_size=2),
    Any: st.lists(st.integers(0, 9), max_size=2),
}
AWKWARD = st.sampled_from(
    [19.99, None, "7", True, (1, 2), {17: 7}, TaxedPrice(5, 1), float("nan"), b"\xff", pydantic.SecretStr("key")]
)
STYLES = ["dataclass", "slots", "struct", "renamed struct", "numbered struct", "model", "aliased model", "strict model"]


class ClassSpec(NamedTuple):
    style: str
    types: dict

    def build(self, name, number=0):
        fields = list(self.types.items())
        match self.style:
            case "dataclass" | "slots":
                return dataclasses.make_dataclass(name, fields, slots=self.style == "slots")
            case "struct":
                return msgspec.defstruct(name, fields)
            case "renamed struct":
                return msgspec.defstruct(name, fields, rename="camel", tag=True, tag_field="kind")
            case "numbered struct":
                return msgspec.defstruct(name, fields, tag=number)
        config = {"aliased model": {"alias_generator": to_camel}, "strict model": {"strict": True}}.get(self.style, {})
        return pydantic.create_model(name, __config__=config, **{field: (kind, ...) for field, kind in fields})


def new(kind, values):
    """Build an object without validation, as a program can by assigning to its fields."""
    return kind.model_construct(**values) if issubclass(kind, pydantic.BaseModel) else kind(**values)


@st.composite
def programs(draw):
    """Return field types, event classes, the state's style, its first values, and the events to append."""
    kinds = draw(st.lists(st.sampled_from(list(VALUES_BY_TYPE)), min_size=1, max_size=4))
    types = {f"field_{letter}": kind for letter, kind in zip("abcd", kinds, strict=False)}
    names = st.lists(st.sampled_from(list(types)), min_size=1, unique=True)
    specs = [
        ClassSpec(draw(st.sampled_from(STYLES)), {name: types[name] for name in draw(names)})
        for _ in range(draw(st.integers(1, 3)))
    ]
    steps = []
    for _ in range(draw(st.integers(2, 6))):
        number, is_awkward = draw(st.integers(0, len(specs) - 1)), draw(st.integers(0, 3)) == 3
        values = {name: draw(VALUES_BY_TYPE[kind]) for name, kind in specs[number].types.items()}
        if is_awkward:
            values[next(iter(values))] = draw(AWKWARD)
        steps.append((number, values, is_awkward))
    first = {name: draw(VALUES_BY_TYPE[kind]) for name, kind in types.items()}
    return types, specs, draw(st.sampled_from(STYLES)), first, steps


class Release:
    """One release of a program. Its state has the last value of each field, and some counts of the events."""

    def __init__(self, event_classes, spec, first, counters):
        self.state_class = spec._replace(types=spec.types | dict.fromkeys(counters, int)).build("State", 99)
        self.classes = [*event_classes, self.state_class]
        self._first, self._counters = first | dict.fromkeys(counters, 0), counters

    def initial(self):
        return new(self.state_class, self._first)

    def evolve(self, state, event):
        values = {name: getattr(event, name, getattr(state, name)) for name in self._first}
        return new(self.state_class, values | {name: values[name] + 1 for name in self._counters})

    def fields_after(self, events):
        state = self.initial()
        for event in events:
            state = self.evolve(state, event)
        return self._fields(state)

    async def load(self, journal):
        async with journal.for_writing(self.initial, self.evolve) as entity:
            return entity

    async def check(self, journals, topic, events):
        for key_id in ("plain", "snapshots"):
            assert [record.event async for record in journals[topic, key_id].read()] == events
            assert self._fields((await self.load(journals[topic, key_id])).state) == self.fields_after(events)
        delivered = [one async for one in journals.subscribe(topic, follow=False)]
        assert [one.record.event for one in delivered if one.key_id == "plain"] == events

    def _fields(self, state):
        return {name: getattr(state, name) for name in self._first}


@pytest.fixture(scope="module")
def broker():
    with Broker(config={"in.memory": True, **NO_RETENTION}) as running:
        yield running


async def append_all(journals, topic, release, steps):
    """Append each event to two journals, and take a snapshot of one. Return the accepted events and the last offset."""
    accepted, offset = [], None
    for number, values, is_awkward in steps:
        event = new(release.classes[number], values)
        try:
            await journals[topic, "plain"].append([event])
        except JournalInputError:
            assert is_awkward, "a value of the declared type must be accepted"
            continue
        offset = (await journals[topic, "snapshots"].append([event])).offset
        accepted.append((event, is_awkward))
        entity = await release.load(journals[topic, "snapshots"])
        try:
            await journals[topic, "snapshots"].snapshot(entity.state, seq_nr=entity.seq_nr)
        except JournalInputError:
            assert any(was_awkward for _, was_awkward in accepted)
    return [event for event, _ in accepted], offset


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@given(program=programs())
def test_events_and_state_do_not_depend_on_snapshots_replication_or_a_restart(broker, tmp_path_factory, program):
    types, specs, state_style, first, steps = program
    event_classes = [spec.build(f"Event{number}", number) for number, spec in enumerate(specs)]
    old = Release(event_classes, ClassSpec(state_style, types), first, ["count"])
    changed = Release(event_classes, ClassSpec(state_style, types), first, ["count", "added_count"])
    topic, log = f"classes-{next(_numbers)}", f"kafka://{broker.bootstrap_servers}"
    store = f"sqlite:{tmp_path_factory.mktemp('store') / 'journals.db'}"

    async def run():
        async with Journals.open(log, store=store, events=old.classes) as journals:
            events, offset = await append_all(journals, topic, old, steps)
            await old.check(journals, topic, events)
            if events:
                async with replicating(log, journals.parts.store, topic):
                    await pointer_at(journals.parts.store, topic, offset)
        for release in (old, changed):
            async with Journals.open(log, store=store, events=release.classes) as journals:
                await release.check(journals, topic, events)

    asyncio.run(run())
