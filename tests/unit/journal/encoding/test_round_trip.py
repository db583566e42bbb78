"""An event, a snapshot or metadata is read back equal, or its write is rejected."""

import pickle
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import StrEnum
from functools import cached_property
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic.alias_generators import to_camel

from exactlog.core.journal.payload import BinaryPayload, JsonPayload, TextPayload
from exactlog.journal import Conflict, Envelope, JournalInputError, Journals, TypedEvents, UnreadableEventError
from exactlog.journal.encoding.round_trip import event_payload, state_payload

BERLIN = ZoneInfo("Europe/Berlin")


class Status(StrEnum):
    PAID = "paid"


@dataclass
class Deposited:
    amount: int


@dataclass
class Bonus(Deposited):
    reason: str


@dataclass
class Audited:
    deposit: Deposited


@dataclass
class Weighed:
    kilograms: float
    by_shelf: dict[int, Decimal] = field(default_factory=dict)

    @cached_property
    def grams(self):
        return self.kilograms * 1000


@dataclass
class Scheduled:
    at: datetime


@dataclass
class EqualById:
    id: int
    note: Any = field(compare=False)


@dataclass
class Either:
    choice: Deposited | Scheduled


class Numbered(msgspec.Struct, tag=7):
    count: int


class NumberedChild(Numbered):
    extra: int = 0


class Discounted(pydantic.BaseModel):
    percent_off: int = pydantic.Field(0, alias="percentOff")


class Ordered(pydantic.BaseModel, alias_generator=to_camel, strict=True, extra="forbid"):
    order_id: UUID
    discount: Discounted

    @pydantic.computed_field
    def label(self) -> str:
        return str(self.order_id)


class KeyIssued(pydantic.BaseModel):
    key: pydantic.SecretStr


class Hidden(pydantic.BaseModel):
    pin: int = pydantic.Field(0, exclude=True)


class Private(pydantic.BaseModel):
    _count: int = 0


class Recent(pydantic.BaseModel):
    last: deque[int] = pydantic.Field(default_factory=lambda: deque(maxlen=2))


def changed(value, **attributes):
    for name, attribute in attributes.items():
        setattr(value, name, attribute)
    return value


CLASSES = [Deposited, Audited, Weighed, Scheduled, EqualById, Either, Numbered, Discounted, Ordered, KeyIssued, Hidden]
CODEC = TypedEvents([*CLASSES, Private])


@pytest.mark.parametrize(
    "event",
    [
        Discounted(percentOff=15),
        Ordered(orderId=UUID(int=1), discount=Discounted(percentOff=15)),
        Numbered(3),
        Weighed(2, {17: Decimal("9.90")}),
        changed(Weighed(2.5), grams=2500.0),
        Scheduled(datetime(2026, 7, 1, 12, tzinfo=BERLIN)),
        {"status": Status.PAID, "big": 2**80},
        {"type": ["not", "a", "name"]},
        Counter(a=1),
    ],
    ids=repr,
)
def test_supported_event_is_read_back_equal(event):
    assert CODEC.decode(event_payload(CODEC, event)) == event


def test_time_in_the_repeated_hour_is_accepted_and_keeps_its_instant():
    at = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=BERLIN)

    assert CODEC.decode(event_payload(CODEC, Scheduled(at))).at == datetime(2026, 10, 25, 1, 30, tzinfo=UTC)


@pytest.mark.parametrize("codec", [CODEC, TypedEvents()], ids=["listed", "unlisted"])
@pytest.mark.parametrize(
    ("event", "where"),
    [
        (Deposited(19.99), "amount"),
        (Deposited(None), "amount"),
        (Audited(Bonus(5, "new")), r"event\.deposit"),
        (changed(Deposited(1), note="no field"), r"event\.note"),
        (EqualById(1, (2, 3)), r"event\.note"),
        (EqualById(1, Status.PAID), r"event\.note"),
        (Scheduled(datetime(2026, 10, 25, 2, 30, fold=1)), r"event\.at"),  # noqa: DTZ001
        (Either(Deposited(1)), "Either"),
        (KeyIssued(key="made-up"), r"event\.key"),
        (Hidden(pin=1234), r"event\.pin"),
        (changed(Private(), _count=3), "_count"),
        ({17: 7}, "a key"),
        ({"lines": [{"price": Decimal("9.90")}]}, r"\['lines'\]\[0\]\['price'\]"),
        ({"at": datetime(2026, 1, 1, tzinfo=UTC)}, "at"),
        ({"pair": (1, 2)}, "pair"),
        ([Deposited(1)], r"event\[0\]"),
        (UUID(int=1), "UUID"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_event_that_would_change_is_rejected_with_the_place(codec, event, where):
    with pytest.raises(JournalInputError, match=where) as rejected:
        event_payload(codec, event)
    assert "made-up" not in str(rejected.value)


@pytest.mark.parametrize(
    "event", [NumberedChild(1, 2), {"type": "Deposited", "amount": 1}, JsonPayload('{"type":"Deposited"}')], ids=repr
)
def test_event_that_would_be_taken_for_a_listed_class_is_rejected(event):
    with pytest.raises(JournalInputError):
        event_payload(CODEC, event)


@pytest.mark.parametrize(
    "state",
    [Recent(), {"a": defaultdict(int)}, {"status": Status.PAID}, Scheduled(datetime(2026, 7, 1, tzinfo=BERLIN))],
    ids=repr,
)
def test_state_that_would_be_equal_but_behave_differently_is_rejected(state):
    event_payload(CODEC, state)
    with pytest.raises(JournalInputError):
        state_payload(CODEC, state)


def test_state_may_have_an_integer_in_a_float_field():
    assert CODEC.decode(state_payload(CODEC, Weighed(0))) == Weighed(0.0)


def test_aliased_field_that_an_earlier_release_stored_is_read():
    assert CODEC.decode(JsonPayload('{"type":"Discounted","percent_off":15}')).percent_off == 15


class Address(pydantic.BaseModel):
    city: str | None = None
    street: str | None = None


class Changed(pydantic.BaseModel, extra="forbid"):
    name: str | None = None
    addresses: dict[str, list[Address]] = {}


def test_model_keeps_which_fields_were_set_at_any_depth():
    event = Changed(addresses={"home": [Address(city=None), Address(street="High St")]})
    payload = event_payload(TypedEvents([Changed]), event)

    assert TypedEvents([Changed]).decode(payload).model_dump(exclude_unset=True) == event.model_dump(exclude_unset=True)
    assert TypedEvents().decode(payload) == {"type": "Changed", **event.model_dump()}


def test_stored_list_of_unset_fields_is_read():
    stored = (
        '{"type":"Changed","name":null,"addresses":{"home":[{"city":"Oslo","street":null}]},'
        '"exactlog.unset":{"":["name"],"/addresses/0/0":["street"]}}'
    )

    event = TypedEvents([Changed]).decode(JsonPayload(stored))

    assert event.model_dump(exclude_unset=True) == {"addresses": {"home": [{"city": "Oslo"}]}}


class Plain:
    def __init__(self, amount):
        self.amount = amount


class Pickling:
    def encode(self, event):
        return BinaryPayload(pickle.dumps(event))

    def decode(self, payload):
        return pickle.loads(payload.content)


class Rounding:
    def encode(self, event):
        return TextPayload(str(round(event.amount)))

    def decode(self, payload):
        return Plain(int(payload.content))


def test_custom_codec_is_checked_by_attribute_when_the_class_has_no_equality():
    assert Pickling().decode(event_payload(Pickling(), Plain(1.5))).amount == 1.5
    assert event_payload(Rounding(), Plain(2)) == TextPayload("2")
    with pytest.raises(JournalInputError, match="amount"):
        event_payload(Rounding(), Plain(1.5))


async def test_every_write_call_checks_the_round_trip_before_it_writes(journals, journal):
    await journal.append(["first"])
    with pytest.raises(JournalInputError):
        await journal.append(["fine", Envelope({17: 7})])
    with pytest.raises(JournalInputError):
        await journal.append(["fine"], metadata={17: 7})
    with pytest.raises(JournalInputError):
        await journal.snapshot({17: 7}, seq_nr=1)
    async with journal.for_writing(list, lambda state, _: state) as entity, journals.transaction() as transaction:
        with pytest.raises(JournalInputError):
            entity.append("fine", {17: 7})
        with pytest.raises(JournalInputError):
            transaction.append(journal, [{17: 7}])

    assert ([record.event async for record in journal.read()], await journal.latest_snapshot()) == (["first"], None)


@pytest.fixture
def with_unreadable_event(log_url, topic):
    """Open journals in which the second event of journal "a" does not match its class."""
    with Journals.open_sync(log_url) as journals:
        journals[topic, "a"].append([Numbered(1), {"type": "Deposited", "amount": 19.99}, Numbered(2)])
        journals[topic, "b"].append([Envelope(Deposited(5), frozenset({"new"}))])
    with Journals.open_sync(log_url, events=CLASSES) as journals:
        yield journals


def test_unreadable_event_does_not_stop_those_who_do_not_need_it(with_unreadable_event, topic):
    journals = with_unreadable_event

    def subscribed(**filters):
        return [one.record.event for one in journals.subscribe(topic, follow=False, **filters)]

    assert subscribed(types=[Numbered]) == [Numbered(1), Numbered(2)]
    assert subscribed(tags=["new"]) == [Deposited(5)]
    assert [record.event for record in journals[topic, "a"].read(3)] == [Numbered(2)]
    with pytest.raises(Conflict) as conflict:
        journals[topic, "a"].append([Numbered(3)], 1)
    assert (conflict.value.actual, conflict.value.events) == (3, ())


def test_subscription_delivers_up_to_an_unreadable_event_and_resumes_after_it(with_unreadable_event, topic):
    delivered = []
    with pytest.raises(UnreadableEventError) as stopped:
        delivered.extend(one.record.event for one in with_unreadable_event.subscribe(topic, follow=False))
    resumed = with_unreadable_event.subscribe(topic, after=stopped.value.cursor, follow=False)

    assert (stopped.value.key_id, stopped.value.seq_nr, delivered) == ("a", 2, [Numbered(1)])
    assert [one.record.event for one in resumed] == [Numbered(2), Deposited(5)]
