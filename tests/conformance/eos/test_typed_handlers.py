"""A handler's annotation decides what it gets, and each topic may have its own function."""

import functools
import json
from collections.abc import Sequence
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict
from unittest.mock import Mock

import msgspec
import pydantic
import pytest
import wrapt
from confluent_kafka import Message
from sqlalchemy import create_engine, select
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from exactlog.eos import ConfigError, Processor, RecordFailedError
from exactlog.eos.processing.calls.handlers import InvalidValueError, combined
from tests.conformance.eos import outboxes, processors
from tests.conformance.eos.processors import KINDS, ORDERS, invoices, of_kind, processor

if TYPE_CHECKING:
    import confluent_kafka as kafka
    from confluent_kafka import Message as KafkaMessage
    from shop import OrderMessage

broker, url = processors.broker, outboxes.url


@dataclass
class Line:
    price: Decimal


class LineStruct(msgspec.Struct, tag=True):
    price: Decimal


class Refund(msgspec.Struct, tag=True):
    cents: int


class LineModel(pydantic.BaseModel):
    price: Decimal


class LineDict(TypedDict):
    price: Decimal


@dataclass
class FakeMessage:
    def value(self):
        return b""


type Sale = Line | None
LINE = b'{"price": 1.50}'
PRICE = Decimal("1.50")


def shown_to(annotation, value=LINE, *, takes_lists=False):
    def handle(line, _transaction):
        return line

    handle.__annotations__ = {"line": annotation}
    message = Message("orders", 0, 0, value=value)
    return combined(handle, takes_lists=takes_lists)([message] if takes_lists else message, None)


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        (Line, Line(PRICE)),
        ("Line | None", Line(PRICE)),
        (Sale, Line(PRICE)),
        (LineStruct, LineStruct(PRICE)),
        (LineModel, LineModel(price=PRICE)),
        (LineDict, {"price": PRICE}),
        (dict, {"price": 1.5}),
        (dict[str, Any], {"price": 1.5}),
    ],
)
def test_annotated_handler_gets_the_value(kind, expected):
    lists = [f"list[{kind}]"] if isinstance(kind, str) else [list[kind], Sequence[kind]]
    for content in (LINE, b"\0\0\0\0\7" + LINE):
        assert repr(shown_to(kind, content)) == repr(expected)
        assert all(shown_to(each, content, takes_lists=True) == [expected] for each in lists)


def test_tagged_union_gets_the_class_of_the_tag():
    assert shown_to(LineStruct | Refund, b'{"type": "Refund", "cents": 3}') == Refund(3)


@pytest.mark.parametrize("kind", [Line, LineModel, dict])
def test_tombstone_needs_an_optional_annotation(kind):
    assert shown_to(kind | None, None) is None
    with pytest.raises(InvalidValueError, match="has no value"):
        shown_to(kind, None)


@pytest.mark.parametrize("kind", [Line, LineModel, dict, Line | None])
def test_malformed_json_does_not_fit(kind):
    for value in (b"", b"\0", b"\xff", b'{"price": "\xff"}', b"[]", b'{"x":' * 100_000, b'{"price": NaN}'):
        with pytest.raises(InvalidValueError):
            shown_to(kind, value)


@pytest.mark.parametrize("kind", [Message, "Message", "KafkaMessage", "kafka.Message", FakeMessage, Any, bytes, None])
def test_any_other_handler_gets_the_message(kind):
    assert type(shown_to(kind)) is Message
    assert type(shown_to(list[kind], takes_lists=True)[0]) is Message


def test_annotation_is_found_in_each_kind_of_callable():
    class Service:
        def __call__(self, line: "Line", _transaction: kafka.Unknown):
            return line

        def bill(self, line: Line, _transaction: KafkaMessage):
            return line

    def with_rate(_rate, line: Line, _transaction):
        return line

    def passing_on(function):
        return functools.wraps(function)(lambda *arguments: function(*arguments))  # noqa: PLW0108

    traced = wrapt.decorator(lambda function, _instance, arguments, _keywords: function(*arguments))  # as agents do
    decorated = passing_on(Service().bill), functools.partial(traced(with_rate), 1)
    for each in (Service(), Service().bill, functools.partial(with_rate, 1), *decorated):
        assert combined(each, takes_lists=False)(Message("orders", 0, 0, value=LINE), None) == Line(PRICE)
    assert combined(mock := Mock(), takes_lists=False) is mock


def test_decorator_that_decodes_gets_the_message():
    def bill(line: dict, _transaction):
        return line

    @functools.wraps(bill)
    def decoding(line, transaction):
        return bill(json.loads(line.value()), transaction)

    class Decoding:
        def __call__(self, line, transaction):
            return decoding(line, transaction)

    for each in (decoding, functools.update_wrapper(Decoding(), bill)):
        assert combined(each, takes_lists=False) is each


def test_decorator_that_passes_its_own_first_argument_gets_the_message():
    def bill(_prices: dict, order: Message, _transaction):
        return order

    with_prices = functools.wraps(bill)(lambda *arguments: bill({}, *arguments))

    assert combined(with_prices, takes_lists=False) is with_prices


def test_class_that_cannot_be_resolved_or_decoded_fails_at_the_start():
    def bill(_order: OrderMessage, _transaction): ...
    def bill_all(_orders: list[OrderMessage], _transaction): ...

    for handler in ({"handle": bill}, {"handle_batch": bill_all}):
        with pytest.raises(ConfigError, match="OrderMessage"):
            Processor(group="billing", topics=["orders"], **handler)
    for kind in (Line | FakeMessage, Line | Message, make_dataclass("File", [("path", Path)])):
        with pytest.raises(ConfigError, match="cannot decode"):
            shown_to(kind)


@pytest.mark.parametrize("kind", [Line, LineModel, Sale, dict[str, int]])
def test_function_for_the_other_argument_fails_at_the_start(kind):
    with pytest.raises(ConfigError, match="handle_batch= passes a list"):
        shown_to(kind, takes_lists=True)
    for each in (list[kind], Sequence[kind]):
        with pytest.raises(ConfigError, match="handle= passes one record"):
            shown_to(each)


def bill(line: Line, transaction):
    transaction.send("invoices", {"cents": int(line.price * 100), "for": transaction.record.key().decode()})


def bill_all(lines: list[Line], transaction):
    for line, record in zip(lines, transaction.records, strict=True):
        transaction.send("invoices", {"cents": int(line.price * 100), "for": record.key().decode()})


@pytest.mark.parametrize("kind", [*KINDS, "lists"])
def test_value_that_does_not_fit_is_a_letter_without_a_retry(broker, tmp_path, kind):
    broker.produce("orders", Line(Decimal("1.10")), key="ada")
    broker.produce("orders", b'{"price": []}', key="ada")
    broker.produce("orders", b'{"price": 2.20}', key="bob")
    options = {"handle": None, "handle_batch": bill_all} if kind == "lists" else of_kind(kind, bill, tmp_path)
    if options["handle"] not in {None, bill}:
        options["handle"].__annotations__ = {"order": Line}
    limits = {"retries": 10**6, "retry_delays_s": [600], "wait_on": Exception}

    processor(broker, **options, **limits, dead_letter_topic="failed").run(follow=False)

    assert invoices(broker) == [b'{"cents":110,"for":"ada"}', b'{"cents":220,"for":"bob"}']
    letters = broker.records("failed")
    assert [each.value for each in letters] == [*ORDERS, b'{"price": []}']
    assert any(b"at `$.price`" in value for _, value in letters[-1].headers)


def test_value_that_does_not_fit_stops_a_run_without_a_dead_letter_topic(broker):
    with pytest.raises(RecordFailedError, match="not a valid Line"):
        processor(broker, bill, retries=10**6).run(follow=False)


def test_each_call_gets_a_fresh_value_and_send_encodes_immediately(broker):
    def take_one(basket: dict, transaction):
        calls.append(basket["items"].pop())
        transaction.send("invoices", basket, key=7)
        basket.clear()
        if len(calls) == 1:
            raise ValueError("try again")

    calls = []
    broker.create_topic("baskets")
    broker.produce("baskets", {"items": ["tea", "jam"]})

    processor(broker, take_one, topics="baskets").run(follow=False)

    assert calls == ["jam", "jam"]
    assert [(each.key, each.value) for each in broker.records("invoices")] == [(b"7", b'{"items":["tea"]}')]


@pytest.mark.parametrize("concurrency", [1, 4])
def test_each_topic_has_its_own_function(broker, concurrency):
    async def price(line: Line, transaction):
        transaction.send("invoices", line)

    broker.create_topic("lines")
    broker.produce("lines", {"price": "3"})
    functions = {"^(lin|ord)": price, "orders": processors.copy}

    processor(broker, functions, topics=(), concurrency=concurrency).run(follow=False)

    assert sorted(invoices(broker)) == [*ORDERS, b'{"price":"3"}']


@pytest.mark.parametrize("argument", ["handle", "handle_batch"])
def test_retry_and_timeout_reach_their_topics_function(broker, argument):
    def price(lines: list[Line], transaction):
        if errors:
            raise errors.pop()
        transaction.send("timeouts", {"late": str(lines[0].price)})

    def expire(timeouts: list[dict], transaction):
        transaction.send("invoices", timeouts[0]["late"])

    def price_one(line: Line, transaction):
        price([line], transaction)

    def expire_one(timeout: dict, transaction):
        expire([timeout], transaction)

    errors = [ValueError("no price")]
    for topic in ("lines", "timeouts"):
        broker.create_topic(topic)
    broker.produce("lines", {"price": "3"})
    functions = (price_one, expire_one) if argument == "handle" else (price, expire)
    handlers = {argument: dict(zip(("lines", "timeouts"), functions, strict=True))}
    worker = Processor(group="billing", **handlers, retry_delays_s=[60], delays_s={"timeouts": 600})

    for seconds, expected in ((0, []), (60, []), (600, [b"3"])):
        broker.clock.advance_ms(seconds * 1000)
        broker.run(worker, timeout_s=120)
        assert invoices(broker) == expected


def test_functions_and_topics_must_agree():
    Processor(group="billing", topics="orders", handle={"orders": bill})
    for arguments in ({"topics": ["lines"], "handle": {"orders": bill}}, {"handle": {}}, {"handle": {"orders": 1}}):
        with pytest.raises(ConfigError):
            Processor(group="billing", **arguments)


@pytest.mark.parametrize("config", [None, {"log_level": 0}])
def test_address_defaults_to_the_variable_and_then_to_the_local_broker(broker, monkeypatch, config):
    monkeypatch.delenv("EXACTLOG_BOOTSTRAP", raising=False)
    unused = Processor(config, group="billing", handle={"orders": bill})
    assert unused._job.options.settings.consumer["bootstrap.servers"] == "127.0.0.1:9092"

    monkeypatch.setenv("EXACTLOG_BOOTSTRAP", broker.bootstrap_servers)
    Processor(config, group="billing", handle={"orders": processors.copy}).run(follow=False)

    assert invoices(broker) == ORDERS


class Base(DeclarativeBase):
    pass


class Row(Base):
    __tablename__ = "rows"
    number: Mapped[int] = mapped_column(primary_key=True)
    earlier: Mapped[int] = mapped_column(unique=True)


def add_row(order, session):
    """Fail in order 1 before any flush, in order 2 after one, and in order 3 at the flush that follows the call."""
    number = int(order.value())
    session.add(Row(number=number, earlier=0 if number == 3 else len(session.scalars(select(Row)).all())))
    if number == 2:
        session.flush()
    if number in {1, 2}:
        raise ValueError("no price")


def with_session(order, transaction):
    processors.copy(order, transaction)
    add_row(order, transaction.session)


def with_session_in_lists(orders, transaction):
    for order in orders:
        with_session(order, transaction)


async def with_async_session(order, transaction):
    processors.copy(order, transaction)
    await transaction.session.run_sync(functools.partial(add_row, order))


@pytest.mark.parametrize("handle", [with_session, with_session_in_lists, with_async_session])
def test_session_sends_the_changes_of_each_call_that_returns(broker, url, handle):
    engine = create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
    Base.metadata.create_all(engine)
    is_async = handle is with_async_session
    async_url = url.replace("sqlite:", "sqlite+aiosqlite:").replace("postgresql:", "postgresql+asyncpg:")
    database = create_async_engine(async_url) if is_async else engine
    handlers = {"handle": None, "handle_batch": handle} if handle is with_session_in_lists else {"handle": handle}

    processor(broker, **handlers, database=database, retries=0, dead_letter_topic="failed").run(follow=False)

    with engine.connect() as db:
        assert db.execute(select(Row.number, Row.earlier).order_by(Row.number)).all() == [(0, 0), (4, 1)]
    engine.dispose()
    assert invoices(broker) == [b"0", b"4"]
    assert [each.value for each in broker.records("failed")] == [b"1", b"2", b"3"]


def test_session_needs_an_engine(broker, tmp_path):
    with pytest.raises(RecordFailedError, match="needs a SQLAlchemy engine"):
        processor(broker, with_session, database=f"sqlite:///{tmp_path}/shop.db", retries=0).run(follow=False)
