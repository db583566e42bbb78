"""The promises of a processor. Each message begins with the kind of failure, and a colon."""

import json
from collections import Counter, defaultdict
from itertools import zip_longest

from exactlog.core.group.retry_format import decode_retry_headers
from tests.simulation.processor.model import Invoice
from tests.simulation.processor.plan import EXPIRED, INVOICES, LETTERS, RETURNS

_EXAMPLES_MAX = 4


def check_offsets(committed, placed, finished):
    """Check that no offset has passed an unfinished order. This holds at every moment."""
    for number, (topic, partition, offset) in enumerate(placed):
        is_passed = offset < committed.get((topic, partition), 0)
        assert finished[number] or not is_passed, f"an offset passed an unfinished record: {placed[number]}"


def check_rows(tables, orders):
    """Check a snapshot of the database by itself. This holds at every moment, and a restore could hide a failure."""
    rows = [Invoice(*row) for row in tables["billed"]]
    ends = {(row.topic, row.partition): row.offset for row in sorted(rows)}
    earlier = {
        (topic, partition, offset)
        for number, (topic, partition, offset) in enumerate(orders.placed)
        if offset < ends.get((topic, partition), 0) and number not in orders.poison and number not in orders.retried
    }
    sources = [row.source for row in rows]
    _check_same("rows", found=sources, expected=earlier.union(sources))
    assert tables["total"] == [(len(rows),)], f"an update was lost: {len(rows)} rows have the total {tables['total']}"
    for key, own in _grouped(sorted(rows), lambda row: row.key).items():
        counts = [row.nth for row in own]
        assert sorted(counts) == list(range(1, len(own) + 1)), f"an update was lost: {key} has {counts}"
        counts = [row.nth for row in own if row.number not in orders.retried]
        assert counts == sorted(counts), f"a key was handled out of order: {key} has {counts}"


def check_results(plan, broker, orders, tables):
    """Check that each input has one letter, or one invoice and its row. The group must have committed everything."""
    inputs = [(topic, record.partition, record.offset) for topic in orders.topics for record in broker.records(topic)]
    invoices = _invoices(broker)
    letters = [dict(record.headers) for record in broker.records(LETTERS)]
    _check_same("results", found=[*(each.source for each in invoices), *map(_source_of, letters)], expected=inputs)
    reasons = {letter["__dlq.errors.message"] for letter in letters if not _is_foreign(letter)}
    assert reasons <= {b"ValueError: poison"}, f"a good record became a letter: {reasons}"
    for partition, own in _grouped(invoices, lambda each: (each.topic, each.partition)).items():
        offsets = [each.offset for each in own if each.number not in orders.retried]
        assert offsets == sorted(offsets), f"output is out of order: {partition} has {offsets}"
    timeouts = [each.number for each in invoices if plan.sets_timeout(each.number)]
    _check_same("timeouts", found=[int(each.value) for each in broker.records(EXPIRED)], expected=timeouts)
    _check_steps(plan, broker, orders)
    if tables is not None:
        width = (
            -1 if plan.retry_topics else None
        )  # a refill can put a retry at another place among the records of its key
        _check_same("rows", found=[row[:width] for row in tables["billed"]], expected=[row[:width] for row in invoices])
        _check_same("rows of timeouts", found=[number for number, _ in tables["expired"]], expected=timeouts)
        # A refill has only timestamps, so it cannot know when an order from the future really arrived.
        paid = {int(each.value) for each in broker.records(EXPIRED) if each.key != b"0"} - orders.early
        changed = [number for number, rows in tables["expired"] if number in paid and not rows]
        assert not changed, f"a refill put timeouts before their orders: {changed[:_EXAMPLES_MAX]}"


def _is_foreign(letter):
    """Return whether a letter is for a retry that reached a release without its topic."""
    return letter["__dlq.errors.topic"] == RETURNS.encode() and b"group redrive" in letter["__dlq.errors.message"]


def _check_steps(plan, broker, orders):
    """Check that a record passes each step at most once and waits there, and that a letter has passed all steps."""
    letters = [(_source_of(dict(each.headers)), each) for each in broker.records(LETTERS)]
    invoices = [(Invoice(*json.loads(each.value)).source, each) for each in broker.records(INVOICES)]
    next_ms = {source: each.timestamp_ms for source, each in [*letters, *invoices]}
    failed = {source for source, each in letters if not _is_foreign(dict(each.headers))}
    later = set()
    # A release without the added step ends a record's calls before it, and gives its retries another delay.
    for topic, delay_s in reversed([*zip_longest(plan.retry_topics, plan.steps_s)]):
        if delay_s is not None:
            later |= failed
        retries = [(decode_retry_headers(each.headers)[0][:3], each.timestamp_ms) for each in orders.retries(topic)]
        sources = [source for source, _ in retries]
        later.update(sources)
        _check_same("retries", found=sources, expected=later)
        for source, timestamp_ms in retries:
            assert next_ms[source] >= timestamp_ms + (delay_s or 0) * 1000, f"a retry was early: {source} in {topic}"
        next_ms.update(retries)


def check_all_billed(broker, order_count):
    """Check that each order has one invoice, once the handler is fixed and all letters are redriven."""
    _check_same("invoices", found=[each.number for each in _invoices(broker)], expected=range(order_count))


def check_counted_once(broker, topics, counted):
    """Check the workers' metrics. A kill or an unknown outcome can lose a count, but nothing may add one."""
    inputs = sum(len(broker.records(topic)) for topic in topics)
    assert counted <= inputs, f"a record counted twice: the metrics have {counted} of {inputs}"


def _check_same(what, *, found, expected):
    balance = Counter(found)
    balance.subtract(expected)
    missing = sorted(-balance)[:_EXAMPLES_MAX]
    extra = sorted(+balance)[:_EXAMPLES_MAX]
    assert not missing, f"{what} are missing: {missing}"
    assert not extra, f"{what} are doubled: {extra}"


def _invoices(broker):
    return [Invoice(*json.loads(record.value)) for record in broker.records(INVOICES)]


def _source_of(letter):
    topic, partition, offset = (letter[f"__dlq.errors.{name}"] for name in ("topic", "partition", "offset"))
    return topic.decode(), int(partition), int(offset)


def _grouped(items, key):
    groups = defaultdict(list)
    for item in items:
        groups[key(item)].append(item)
    return groups
