"""The indexes of ids stay within their limits, and a large one stays while small ones come and go."""

from operator import add
from sys import getsizeof
from unittest.mock import patch
from uuid import uuid4

import pytest

from exactlog.client import TopicPartition
from exactlog.core.journal.keys import JournalKey
from exactlog.journal import Journals, Retriable
from exactlog.journal.append.event_ids import _Index
from exactlog.journal.append.index_cache import LARGE_BYTES_MAX, LARGE_FROM_BYTES, SMALL_BYTES_MAX, IndexCache
from exactlog.testing.journal_store_contract.action_script import WHOLE
from tests.unit.journal import rivals
from tests.unit.journal.interleaving import replicate

journals = rivals.journals


def misses(cache, sizes):
    """Use an index of each size in turn, and return the names of those that were not cached."""
    missed = []
    for name, size_bytes in sizes.items():
        key = JournalKey("accounts", name)
        if cache.pop(key) is None:
            missed.append(name)
        cache.put(key, name, size_bytes)
    return missed


def cached(cache, names):
    return [name for name in names if cache.get(JournalKey("accounts", name))]


@pytest.mark.parametrize(
    ("size_bytes", "fitting"),
    [
        (8_192, SMALL_BYTES_MAX // 8_192),
        (LARGE_FROM_BYTES - 1, SMALL_BYTES_MAX // LARGE_FROM_BYTES),
        (LARGE_FROM_BYTES, LARGE_BYTES_MAX // LARGE_FROM_BYTES),
        (LARGE_BYTES_MAX, 1),
        (2 * LARGE_BYTES_MAX, 1),
    ],
)
@pytest.mark.parametrize("times", [1, 3])
def test_newest_indexes_within_the_limit_stay_and_so_does_the_largest(size_bytes, fitting, times):
    cache, names = IndexCache(), [str(number) for number in range(times * fitting)]

    misses(cache, {"shop": 3 * LARGE_BYTES_MAX} | dict.fromkeys(names, size_bytes))

    assert cached(cache, ["shop", *names]) == ["shop", *names[-fitting:]]


def test_small_indexes_evict_no_large_one_and_no_small_one_in_use():
    cache, large = IndexCache(), {"shop": LARGE_BYTES_MAX, "bank": LARGE_BYTES_MAX}
    misses(cache, large | {"ann": 1_000})

    for name in map(str, range(500)):
        assert misses(cache, {name: LARGE_FROM_BYTES - 1, "ann": 1_000}) == [name]

    assert misses(cache, large) == []


@pytest.fixture
def indexed(monkeypatch):
    """The numbers of the events that have been added to an index."""
    numbers, index = [], _Index.add

    def recording(self, row, codec):
        numbers.append(row.seq_nr)
        index(self, row, codec)

    monkeypatch.setattr(_Index, "add", recording)
    return numbers


async def transfer(journals, payer, payee):
    async with journals.transaction(idempotency_key=uuid4()) as transaction:
        await transaction.update(payer, int, add, lambda _: [-1])
        transaction.append(payee, [1])


@pytest.mark.slow
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize(
    ("count", "length"), [(1_200, 60_000), (250_000, 8), pytest.param(1_000_000, 8, marks=pytest.mark.long)]
)
async def test_transfer_to_a_large_account_indexes_only_new_events(journals, topic, indexed, count, length):
    shop, step = journals[topic, "shop"], min(2_000, 600_000 // length)
    for first in range(0, count, step):
        await shop.append([1] * step, event_ids=[str(number).zfill(length) for number in range(first, first + step)])
    assert journals.parts.appender.event_ids._indexes.get(shop.key).size_bytes > SMALL_BYTES_MAX
    indexed.clear()

    for payer in range(3):
        await transfer(journals, journals[topic, payer], shop)

    assert len(indexed) <= 6


async def test_index_fetches_only_the_new_part_of_an_unreplicated_journal(journals, journal, topic):
    for number in range(5):
        last = await journal.append([1], event_ids=[str(number)])
    log = journals.parts.log

    for payer in range(3):
        await journal.append([1])
        with patch.object(log, "actions", wraps=log.actions) as fetches:
            await transfer(journals, journals[topic, payer], journal)

        starts = [call.args[1].start for call in fetches.call_args_list if call.args[2] == journal.key.id]
        assert min(starts) > last.offset + payer


async def test_failed_read_and_a_trim_of_another_topic_keep_the_index(journals, journal, indexed):
    async def failing(*arguments):
        async for row in read_view(*arguments):
            if row.seq_nr == 3:
                break
            yield row
        raise Retriable("the store is down")

    read_view = journals.parts.reader.read_view
    await journal.append([1, 2, 3])
    with patch.object(journals.parts.reader, "read_view", failing), pytest.raises(Retriable):
        await journal.append([4], event_ids=["a"])
    for on_trim in journals.parts.topics.trims.listeners:
        on_trim(TopicPartition("other", 0))

    await journal.append([4], event_ids=["a"])

    assert indexed == [1, 2, 3, 4]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "length"), [("id", 8), ("id", 5_000), ("key", 8), ("key", 5_000), ("transfer", 0)])
async def test_size_of_an_index_is_close_to_its_memory(log_url, topic, tmp_path, kind, length):
    async with Journals.open(log_url, store=f"sqlite:///{tmp_path}/store.db") as journals:
        shop = journals[topic, "shop"]
        for text in (str(number).zfill(length) for number in range(100)):
            if kind == "transfer":
                await transfer(journals, journals[topic, "ann"], shop)
            else:
                identity = {"event_ids": [text]} if kind == "id" else {"idempotency_key": text}
                await shop.update(int, add, lambda _: [1], **identity)
        await replicate(journals, topic)
        index = _Index(None)
        async for row in journals.parts.reader.read(shop.key, WHOLE):
            index.add(row, journals.parts.codec)

    assert index.size_bytes / 2 < memory_of(vars(index), set()) <= index.size_bytes


def memory_of(value, seen):
    if id(value) in seen:
        return 0
    seen.add(id(value))
    members = [*value, *value.values()] if isinstance(value, dict) else value if isinstance(value, tuple) else ()
    return getsizeof(value) + sum(memory_of(member, seen) for member in members)
