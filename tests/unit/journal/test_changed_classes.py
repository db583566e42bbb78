"""A stored event whose class or field was renamed is read correctly, or not at all."""

import json
from dataclasses import dataclass, make_dataclass

import msgspec
import pydantic
import pytest

from exactlog.core.journal.payload import JsonPayload
from exactlog.errors import DecodeError
from exactlog.journal import JournalInputError, Journals, TypedEvents, UnreadableEventError


@pytest.fixture(params=["dataclass", "struct", "model"])
def define(request):
    """Return a function that defines a class from `name=(type, default)` arguments."""

    def define(name, **fields):
        listed = [(field, *declared) for field, declared in fields.items()]
        if request.param == "model":
            return pydantic.create_model(name, **fields)
        return (
            make_dataclass(name, listed) if request.param == "dataclass" else msgspec.defstruct(name, listed, tag=True)
        )

    return define


def decode(kind, **members):
    return TypedEvents([kind]).decode(JsonPayload(json.dumps({"type": kind.__name__, **members})))


def test_renamed_field_is_rejected_until_it_is_declared_as_removed(define):
    with pytest.raises(DecodeError, match=r"amount.*cents"):
        decode(define("Paid", cents=(int, 0)), amount=15)

    paid = define("Paid", cents=(int, 0))
    paid.__removed_fields__ = ("amount",)
    assert decode(paid, amount=15).cents == 0


def test_renamed_field_of_a_nested_class_is_rejected(define):
    ordered = define("Ordered", lines=(dict[str, list[define("Line", cents=(int, 0))]] | None, None))

    with pytest.raises(DecodeError, match="Line"):
        decode(ordered, lines={"tea": [{"cents": 1}, {"amount": 15}]})


def test_field_may_be_added_or_removed(define):
    paid = define("Paid", cents=(int, 7))

    assert (decode(paid).cents, decode(paid, cents=1, note="removed").cents) == (7, 1)


def test_field_that_is_renamed_with_an_alias_is_read_although_another_was_added():
    class Paid(pydantic.BaseModel):
        cents: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("cents", "amount"))
        note: str = ""

    assert decode(Paid, amount=15).cents == 15


@dataclass
class Total:
    amount: int = 0


def load(journals, topic):
    def evolve(total, event):
        return total if isinstance(event, dict) else Total(total.amount + event.amount)

    with journals[topic, "a"].for_writing(Total, evolve) as entity:
        return entity.state.amount


def test_renamed_class_fails_a_load_until_it_lists_its_former_name(define, log_url, topic, caplog):
    old, new = define("Deposited", amount=(int, 0)), define("Credited", amount=(int, 0))
    with Journals.open_sync(log_url, events=[old]) as journals:
        journals[topic, "a"].append([old(amount=15)])

    with Journals.open_sync(log_url, events=[new, Total]) as journals:
        with pytest.raises(UnreadableEventError):
            load(journals, topic)
        assert list(journals.subscribe(topic, types=[new], follow=False)) == []
    assert "__former_names__" in caplog.text

    new.__former_names__ = ("Deposited",)
    with Journals.open_sync(log_url, events=[new, Total]) as journals:
        assert load(journals, topic) == 15


def test_entity_takes_a_dict_with_the_fields_of_a_listed_class_only_if_dict_is_listed(log_url, topic):
    def append(journals):
        with journals[topic, "a"].for_writing(Total, lambda total, _: total) as entity:
            entity.append({"type": "noted", "amount": 1})

    credited = make_dataclass("Credited", [("amount", int)])
    with Journals.open_sync(log_url, events=[credited]) as journals, pytest.raises(JournalInputError):
        append(journals)
    for events in ([Total], [credited, dict]):
        with Journals.open_sync(log_url, events=events) as journals:
            append(journals)
            assert load(journals, topic) == 0
