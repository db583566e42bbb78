"""Blocks, projections, the outbox and the test broker send objects as a processor does, and reads infer their types."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum

import pytest
from aiokafka import AIOKafkaProducer
from confluent_kafka import Producer, SerializingProducer

from exactlog.eos import Outbox, transaction, transaction_sync
from exactlog.journal import Journals
from exactlog.pipeline import read_arrow
from exactlog.testing import Broker


@dataclass
class Invoice:
    total: Decimal


INVOICE = Invoice(Decimal("1.50"))
TYPES = ("exactlog.types", b'{"v":1,"fields":{"total":"decimal(20,2)"}}')
SENT = (b"7", b'{"total":"1.50"}', (TYPES, ("by", b"ada")))
BY = [("by", b"ada")]


@pytest.fixture
def broker():
    with Broker() as broker:
        broker.create_topic("invoices")
        yield broker


def sent(broker):
    return [(each.key, each.value, each.headers) for each in broker.records("invoices")]


def described(value, _context=None):
    return repr(value).encode()


class OwnProducer(Producer):
    def produce(self, topic, value, key, **options):
        super().produce(topic, described(value), described(key), **options)


def test_test_broker_sends_an_object(broker):
    broker.produce("invoices", INVOICE, key=7, headers=BY)

    assert sent(broker) == [SENT]


def test_outbox_sends_an_object(broker, tmp_path):
    outbox = Outbox(f"sqlite:///{tmp_path}/shop.db", name="shop")
    outbox.create_tables()
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db, db:
        assert outbox.send(db, "invoices", INVOICE, key=7, headers=BY, id="w1")
        assert not outbox.send(db, "invoices", INVOICE, key="7", id="w1")

    broker.run(outbox.relay(), timeout_s=120)

    assert sent(broker) == [SENT]


def test_projection_sends_an_object(broker):
    def bill(_event, transaction):
        transaction.send("invoices", INVOICE, key=7, headers=BY)

    with Journals.open_sync(broker.bootstrap_servers) as journals:
        journals["orders", "ann"].append([{"item": "tea"}])
        journals.projection("billing", "orders", bill).run(follow=False)

    assert sent(broker) == [SENT]


@pytest.mark.parametrize(
    ("kind", "serializers", "expected"),
    [
        (Producer, {}, SENT),
        (SerializingProducer, {"key.serializer": lambda key, _: bytes([key])}, (b"\7", *SENT[1:])),
        (SerializingProducer, {"value.serializer": described}, (b"7", described(INVOICE), tuple(BY))),
        (OwnProducer, {}, (b"7", described(INVOICE), tuple(BY))),
    ],
)
def test_block_encodes_what_its_producer_does_not_serialize(broker, kind, serializers, expected):
    with transaction_sync(kind({**broker.client_config(), **serializers, "transactional.id": "shop"})) as txn:
        txn.send("invoices", INVOICE, key=7, headers=BY)

    assert sent(broker) == [expected]


@pytest.mark.parametrize(
    ("serializers", "expected"),
    [
        ({}, SENT),
        (
            {"key_serializer": lambda key: bytes([key]), "value_serializer": described},
            (b"\7", described(INVOICE), (*BY,)),
        ),
    ],
)
async def test_block_of_aiokafka_encodes_what_its_producer_does_not_serialize(broker, serializers, expected):
    producer = AIOKafkaProducer(bootstrap_servers=broker.bootstrap_servers, transactional_id="shop", **serializers)
    async with producer, transaction(producer) as txn:
        await txn.send("invoices", INVOICE, key=7, headers=BY)

    assert sent(broker) == [expected]


def test_block_sends_the_value_of_a_text_enum_and_not_its_name(broker):
    region = Enum("Region", {"EUROPE": "eu"}, type=str).EUROPE
    with transaction_sync(Producer({**broker.client_config(), "transactional.id": "shop"})) as txn:
        txn.send("invoices", region, key=region)

    assert sent(broker) == [(b"eu", b"eu", ())]


def test_read_infers_the_types_that_were_sent(broker):
    values = [
        {
            "total": Decimal(text),
            "at": datetime(2027, 1, 2, 3, tzinfo=UTC),
            "day": date(2027, 1, 2),
            "zip": "01067",
            "lines": [{"item": "tea", "price": Decimal(text)}],
        }
        for text in ("12.5", "3", "-0.125", "1E+3", "0E-8", "1.5E-7")
    ]
    for value in values:
        broker.produce("invoices", value)

    table = read_arrow(bootstrap=broker.bootstrap_servers, topics=["invoices"], schema="infer").read_all()

    assert table["value"].to_pylist() == values
