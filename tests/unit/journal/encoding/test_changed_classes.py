"""A stored event whose class has changed is read correctly, or not at all."""

import json
from dataclasses import dataclass, make_dataclass

import msgspec
import pydantic
import pytest

from exactlog.core.journal.payload import JsonPayload
from exactlog.errors import DecodeError
from exactlog.journal import (
    NO_STREAM,
    Conflict,
    EventIdReused,
    JournalInputError,
    Journals,
    TypedEvents,
    UnreadableEventError,
)
from exactlog.journal.encoding.state_shape import shape_of
from tests.support.waiting import wait_until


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


def test_renamed_class_fails_a_load_until_it_lists_its_former_name(define, log_url, topic):
    old, new = define("Deposited", amount=(int, 0)), define("Credited", amount=(int, 0))
    with Journals.open_sync(log_url, events=[old]) as journals:
        journals[topic, "a"].append([old(amount=15)])

    with Journals.open_sync(log_url, events=[new, Total]) as journals:
        with pytest.raises(UnreadableEventError) as raised:
            load(journals, topic)
        assert "__former_names__" in raised.value.hint

    new.__former_names__ = ("Deposited",)
    with Journals.open_sync(log_url, events=[new, Total]) as journals:
        assert load(journals, topic) == 15


def test_reader_need_not_list_a_class_that_has_the_fields_of_a_listed_one(define, log_url, topic, caplog):
    deposited, withdrawn = define("Deposited", amount=(int, 0)), define("Withdrawn", amount=(int, 0))
    with Journals.open_sync(log_url, events=[deposited, withdrawn]) as journals:
        journals[topic, "a"].append([deposited(amount=15), withdrawn(amount=5)])

    with Journals.open_sync(log_url, events=[deposited]) as journals:
        assert [type(record.event) for record in journals[topic, "a"].read()] == [deposited, dict]
        (found,) = journals.subscribe(topic, types=[deposited], follow=False)

    assert found.record.event == deposited(amount=15)
    assert "__former_names__" in caplog.text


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


def revised(kind, *upcasters):
    kind.__revision__, kind.__upcasters__ = len(upcasters) + 1, dict(enumerate(upcasters, 1))
    return kind


def to_cents(fields):
    return {"amount": fields["amount"] * 100}


def with_fee(fields):
    return {"amount": fields["amount"] - 1}


def test_upcasters_convert_each_revision_on_every_read_path(define, log_url, topic, tmp_path):
    first = define("Paid", amount=(int, 0))
    second = revised(define("Paid", amount=(int, 0)), to_cents)
    third = revised(define("Settled", amount=(int, 0)), to_cents, with_fee)
    third.__former_names__ = ("Paid",)
    for kind, amount in ((first, 2), (second, 300), (third, 7)):
        with Journals.open_sync(log_url, events=[kind]) as journals:
            last = journals[topic, "a"].append([kind(amount=amount)])

    wanted = [third(amount=199), third(amount=299), third(amount=7)]
    store = f"sqlite:///{tmp_path}/store.db"
    with Journals.open_sync(log_url, store=store, events=[third, Total], replicate=[topic]) as journals:
        journal = journals[topic, "a"]
        assert [record.event for record in journal.read()] == wanted
        assert [each.record.event for each in journals.subscribe(topic, types=[third], follow=False)] == wanted
        assert load(journals, topic) == 505
        with pytest.raises(Conflict) as conflict:
            journal.append([third(amount=1)], NO_STREAM)
        assert [record.event for record in conflict.value.events] == wanted
        wait_until(lambda: len(list(journal.read_replicated())) == last.seq_nr)
        assert [record.event for record in journal.read_replicated()] == wanted


def test_event_of_a_newer_revision_is_unreadable(define):
    newer = revised(define("Paid", amount=(int, 0)), to_cents)
    payload = TypedEvents([newer]).encode(newer(amount=500))

    assert json.loads(payload.content) == {"type": "Paid", "amount": 500, "exactlog.revision": 2}
    with pytest.raises(DecodeError, match="revision 2"):
        TypedEvents([define("Paid", amount=(int, 0))]).decode(payload)


@pytest.mark.parametrize(
    "upcaster",
    [
        lambda fields: fields["missing"],
        lambda fields: fields.update(cents=1),
        lambda fields: fields,
        lambda fields: {"cents": "many"},
        lambda fields: {"type": "Refunded", "cents": 1},
    ],
)
def test_faulty_upcaster_is_an_error(define, upcaster):
    with pytest.raises(DecodeError, match="upcast"):
        decode(revised(define("Paid", cents=(int, 0)), upcaster), amount=15)


@pytest.mark.parametrize(
    ("revision", "upcasters"),
    [(2, {}), (1, {1: dict}), (2, {2: dict}), (3, {2: dict}), ("2", {1: dict}), (0, {}), (2, [dict]), (2, {1: None})],
)
def test_class_without_one_upcaster_for_each_earlier_revision_is_rejected(revision, upcasters):
    paid = make_dataclass("Paid", [], namespace={"__revision__": revision, "__upcasters__": upcasters})

    with pytest.raises(JournalInputError):
        TypedEvents([paid])


def test_errors_of_a_changed_class_point_to_upcasters(define):
    for kind in (define("Paid", cents=(int, 0)), define("Paid", amount=(str, ""))):
        with pytest.raises(DecodeError) as raised:
            decode(kind, amount=15)
        assert "__upcasters__" in raised.value.hint


def test_field_that_an_upcaster_changes_counts_as_set():
    old = pydantic.create_model("Paid", amount=(int, 1), note=(str, ""))
    new = revised(pydantic.create_model("Paid", amount=(int, 1), note=(str, "")), lambda old: old | to_cents(old))

    assert TypedEvents([new]).decode(TypedEvents().encode(old())).model_dump(exclude_unset=True) == {"amount": 100}


def test_retry_with_event_ids_is_recognized_after_a_new_revision(log_url, topic):
    old, new = make_dataclass("Paid", [("amount", int)]), revised(make_dataclass("Paid", [("amount", int)]), to_cents)
    with Journals.open_sync(log_url, events=[old]) as journals:
        original = journals[topic, "a"].append([old(2)], event_ids=["x"])

    with Journals.open_sync(log_url, events=[new]) as journals:
        assert journals[topic, "a"].append([new(200)], event_ids=["x"]) == original
        with pytest.raises(EventIdReused):
            journals[topic, "a"].append([new(2)], event_ids=["x"])


def test_revision_of_a_nested_class_is_rejected_in_an_event_and_outdates_a_snapshot(log_url, topic):
    def classes(line):
        return line, make_dataclass("Order", [("lines", list[line])])

    line, order = classes(make_dataclass("Line", [("amount", int)]))
    with Journals.open_sync(log_url, events=[order]) as journals:
        journals[topic, "a"].append([order([line(2)])])

    new_line, new_order = classes(revised(make_dataclass("Line", [("amount", int)]), to_cents))
    with Journals.open_sync(log_url, events=[new_order]) as journals:
        with pytest.raises(UnreadableEventError, match="Line"):
            list(journals[topic, "a"].read())
        with pytest.raises(JournalInputError, match="Line"):
            journals[topic, "a"].append([new_order([new_line(2)])])
    assert shape_of(new_order) != shape_of(order)
