"""Reads a topic of invoices, and compares it with the orders. The workers themselves report nothing."""

import json
from collections import Counter
from collections.abc import Hashable, Iterable, Sequence
from typing import NamedTuple

from exactlog.client import LATEST, Client, IsolationLevel, TopicPartition
from exactlog.core.model.ids import Offset


class Comparison(NamedTuple):
    """The differences between the sent and the received records, compared as multisets."""

    duplicates: int
    missing: int
    unexpected: int


class Invoice(NamedTuple):
    order_id: int
    dollars: int


class Counts(NamedTuple):
    """A worker's output, as a `read_committed` consumer sees it."""

    invoices: list[Invoice]
    errors: Comparison
    aborted_offsets: list[int]
    has_open_transaction: bool


def compare(sent: Iterable[Hashable], received: Iterable[Hashable]) -> Comparison:
    """Count the records that are duplicated, missing or unexpected."""
    sent_counts, received_counts = Counter(sent), Counter(received)
    surplus = received_counts - sent_counts
    return Comparison(
        duplicates=sum(count for record, count in surplus.items() if record in sent_counts),
        missing=(sent_counts - received_counts).total(),
        unexpected=sum(count for record, count in surplus.items() if record not in sent_counts),
    )


def dollars(invoices: Iterable[Invoice]) -> int:
    return sum(invoice.dollars for invoice in invoices)


async def count_invoices(client: Client, topic: str, expected: Sequence[Invoice]) -> Counts:
    """Read a topic up to its first open transaction. A record that only `read_uncommitted` returns is aborted."""
    partition = TopicPartition(topic, 0)

    async def end(isolation: IsolationLevel) -> Offset:
        listed = await client.list_offsets({partition: LATEST}, isolation=isolation)
        return Offset(listed[partition].offset or 0)

    async def read(isolation: IsolationLevel) -> dict[int, bytes]:
        records = client.consume({partition: Offset(0)}, ends={partition: stable_end}, isolation=isolation)
        return {each.record.offset: each.record.value or b"" async for each in records}

    stable_end = await end(IsolationLevel.READ_COMMITTED)
    committed = await read(IsolationLevel.READ_COMMITTED)
    written = await read(IsolationLevel.READ_UNCOMMITTED)
    invoices = [Invoice(value["order_id"], value["dollars"]) for value in map(json.loads, committed.values())]
    return Counts(
        invoices,
        errors=compare(expected, invoices),
        aborted_offsets=[offset for offset in written if offset not in committed],
        has_open_transaction=stable_end < await end(IsolationLevel.READ_UNCOMMITTED),
    )
