"""A topic of each kind. All of them hold the same two payments, and most also hold records that must not count."""

import json
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from typing import NamedTuple

import pyarrow as pa

from exactlog.core.group.share.dead_letter_format import GROUP_HEADER, REDRIVE_HEADER, redrive_header
from exactlog.eos import Processor
from exactlog.errors import RegionLogChangedError
from exactlog.journal import Journals
from exactlog.pipeline import read_arrow
from exactlog.pipeline.typed.encode import encode_rows
from exactlog.pipeline.typed.types_header_format import types_header
from exactlog.wal import Wal
from tests.http.support import transact
from tests.registry.support import Api
from tests.support.generated_schemas import avro, record

CENTS = [100, 250]
PAYMENT = record("Payment", cents="long", fee="long")


def write_all(broker):
    address = broker.bootstrap_servers
    _write_journal_and_outbox(broker)
    with Wal.open_sync(address) as wal:
        region = wal.open_region(1, create=True)
        for cents in (999, *CENTS):
            region.write(1, [b"%d" % cents])
        region.mark_deleted(1, 1, durable=True)
    Processor(address, group="billing", topics=["outbox"], handle=_fail, dead_letter_topic="letters").run(follow=False)
    _write_typed_rows(broker)
    broker.produce("orders", "tea")
    broker.produce("orders", "tea", headers=redriven_headers("orders"))
    schema_id = Api(broker.registry_url).register("payments-value", PAYMENT)
    for cents in CENTS:
        broker.produce("payments", avro(PAYMENT, {"cents": cents, "fee": 1}, schema_id))


def redriven_headers(topic):
    """The headers of a record that was redriven in `topic`, and similar ones that a copy must leave alone."""
    return (
        ("note", b"orders:billing"),
        (REDRIVE_HEADER, None),
        (REDRIVE_HEADER, b"orders-eu:billing"),
        redrive_header(group_id="orders:bücher", topic=topic),
    )


def _write_journal_and_outbox(broker):
    def publish(event, transaction):
        transaction.send("outbox", json.dumps(event.record.event))

    broker.create_topic("outbox")
    transact(broker, "failed", "outbox", '{"cents": 999}', end="abort")
    with Journals.open_sync(broker.bootstrap_servers) as journals:
        for cents in CENTS:
            journals["accounts", "ann"].append([{"cents": cents}])
        journals.projection("outbox", "accounts", publish).run(follow=False)
        journals["accounts", "bo"].append([{"cents": 999}])
        journals["accounts", "bo"].purge()


def _fail(_record, _transaction):
    raise ValueError("the card was declined")


def _write_typed_rows(broker):
    """Encode rows as the sink does. Only their header says that the numbers are decimals."""
    rows = pa.record_batch({"cents": pa.array(map(Decimal, CENTS), pa.decimal128(9, 2))})
    values = encode_rows(rows, key_column=None)["value"].to_pylist()
    for value, headers in zip(values, types_header(rows).to_pylist(), strict=True):
        broker.produce("rows", value, headers=[(each["name"], each["value"]) for each in headers])


def _events(broker, kind):
    with Journals.open_sync(broker.bootstrap_servers) as journals:
        return [each.record.event["cents"] for each in journals.subscribe(kind.topic, follow=False)]


def _entries(broker, _kind):
    """Follow the hint of a region whose topics were replaced."""
    with Wal.open_sync(broker.bootstrap_servers) as wal:
        with suppress(RegionLogChangedError):
            return [int(entry.payload) for entry in wal.open_region(1, read_only=True).scan()]
        return [int(entry.payload) for entry in wal.open_region(1, flushed={1: 1}, accept_loss=True).scan()]


def _letters(broker, kind):
    letters = [each for each in broker.records(kind.topic) if dict(each.headers)[GROUP_HEADER] == b"billing"]
    return [json.loads(each.value)["cents"] for each in letters]


def _column(broker, kind):
    rows = read_arrow(bootstrap=broker.bootstrap_servers, topics=[kind.topic], columns=["cents"], **kind.options)
    return rows.read_all()["cents"].to_pylist()


class Kind(NamedTuple):
    """`options` make a read decode the values, and `read` is the direct route to the payments."""

    topic: str
    options: dict
    read: Callable = _column
    other_topics: tuple = ()
    number_type: type = int

    @property
    def topics(self):
        return [self.topic, *self.other_topics]


KINDS = {
    "journal": Kind("accounts", {"schema": "infer", "unwrap": "journal"}, _events),
    "wal": Kind("wal_data_1", {}, _entries, other_topics=("wal_meta_1",)),
    "outbox": Kind("outbox", {"schema": "infer"}),
    "letters": Kind("letters", {"schema": "infer"}, _letters),
    "typed": Kind("rows", {"schema": "infer"}, number_type=Decimal),
    "registry": Kind("payments", {"schema": "registry"}),
}
