"""Concurrent commands share their requests, and each one still has its own outcome."""

import asyncio

import pytest

from exactlog.client import TopicPartition
from exactlog.errors import KafkaError, OutcomeUnknownError
from exactlog.journal import NO_STREAM, Conflict
from exactlog.journal.log.partition_requests import GROUP_BYTES_MAX, GROUP_RECORDS_MAX
from tests.support.waiting import async_wait_until
from tests.unit.journal.interleaving import after_next_call


class HeldWrites:
    """Records the keys of each Produce request, and holds it until it is released."""

    def __init__(self, journals, topic):
        self.requests = []
        self.error = None
        self._journals = journals
        self._topic = topic
        self._releases = asyncio.Semaphore(0)
        self._produce = journals.parts.client.produce
        self._write = journals.parts.log.write
        self._writes = 0
        journals.parts.client.produce = self._held
        journals.parts.log.write = self._counted

    async def start(self, name, event=1, *expect):
        """Start an append, and return its task once it waits for a request."""
        before = self._writes
        task = asyncio.create_task(self._journals[self._topic, name].append([event], *expect))
        while self._writes == before and not task.done():  # noqa: ASYNC110
            await asyncio.sleep(0)
        return task

    def release(self, count=100):
        for _ in range(count):
            self._releases.release()

    async def _counted(self, *arguments, **options):
        self._writes += 1
        return await self._write(*arguments, **options)

    async def _held(self, topic, records, **options):
        self.requests.append([record.key.decode() for record in records])
        await self._releases.acquire()
        if self.error is not None:
            raise self.error
        return await self._produce(topic, records, **options)


@pytest.fixture
def writes(journals, topic):
    return HeldWrites(journals, topic)


async def pointers(journals, topic, names):
    return [await journals[topic, name].pointer() for name in names]


@pytest.mark.parametrize(
    ("count", "event", "sizes"),
    [(GROUP_RECORDS_MAX + 3, 1, [1, GROUP_RECORDS_MAX, 2]), (4, bytes(GROUP_BYTES_MAX // 3), [1, 2, 1])],
    ids=["records", "bytes"],
)
async def test_appends_that_arrive_during_a_request_share_the_next_up_to_its_limit(writes, count, event, sizes):
    tasks = [await writes.start(number, event) for number in range(count)]
    writes.release()

    assert [appended.offset for appended in await asyncio.gather(*tasks)] == list(range(count))
    assert [len(keys) for keys in writes.requests] == sizes


async def set_limit(journals, topic, size_bytes):
    await journals.parts.client.alter_topic_configs(topic, {"max.message.bytes": str(size_bytes)})


@pytest.mark.parametrize("is_limit_known", [True, False])
async def test_append_that_is_too_large_fails_alone(journals, topic, is_limit_known):
    if not is_limit_known:
        await journals[topic, "a"].pointer()  # which reads the earlier limit
    await set_limit(journals, topic, 2_000)
    writes = HeldWrites(journals, topic)
    tasks = [await writes.start(name, bytes(3_000 if name in "ce" else 10)) for name in "abcdef"]
    writes.release()

    results = await asyncio.gather(*tasks, return_exceptions=True)

    assert [isinstance(each, KafkaError) for each in results] == [False, False, True, False, True, False]
    assert await pointers(journals, topic, "abcdef") == [1, 1, None, 1, None, 1]
    assert await journals.parts.log.end(TopicPartition(topic, 0)) == 4


async def test_lost_response_leaves_no_outcome_unknown_at_the_size_limit(broker, journals, topic):
    await set_limit(journals, topic, 2_000)
    writes = HeldWrites(journals, topic)
    first, *tasks = [await writes.start(name, bytes(3_000 if name == "b" else 900)) for name in "abcde"]
    writes.release(1)
    await first

    with broker.faults.drop_response("Produce", topic=topic, times=1):
        writes.release()
        rejected, *others = await asyncio.gather(*tasks, return_exceptions=True)

    assert (type(rejected), rejected.kafka_error.name) == (KafkaError, "MESSAGE_TOO_LARGE")
    assert [appended.offset for appended in others] == [1, 2, 3]


async def test_transaction_that_is_too_large_is_rejected_despite_a_lost_response(broker, journals, journal, topic):
    await set_limit(journals, topic, 2_000)

    with broker.faults.drop_response("Produce", topic=topic, times=1), pytest.raises(KafkaError):
        async with journals.transaction() as transaction:
            transaction.append(journal, [bytes(3_000)])

    assert await journal.pointer() is None


async def test_raised_size_limit_applies_to_the_next_append(journals, journal, topic):
    await set_limit(journals, topic, 2_000)
    await journal.append([1])
    await set_limit(journals, topic, 9_000)

    assert (await journal.append([bytes(3_000)])).seq_nr == 2


async def test_append_with_a_conflict_fails_alone(journals, topic):
    await journals[topic, "c"].append([1])
    writes = HeldWrites(journals, topic)
    tasks = [await writes.start(name, 1, NO_STREAM) for name in "abcd"]
    writes.release()

    results = await asyncio.gather(*tasks, return_exceptions=True)

    assert [isinstance(each, Conflict) for each in results] == [False, False, True, False]
    assert await pointers(journals, topic, "abcd") == [1, 1, 1, 1]


@pytest.mark.parametrize("cancelled", ["a", "b", "c", "bc", "abc"])
async def test_append_that_is_cancelled_before_it_is_sent_writes_nothing(journals, topic, writes, cancelled):
    tasks = {name: await writes.start(name) for name in "abc"}
    for name in cancelled:
        tasks[name].cancel()
    tasks["d"] = await writes.start("d")
    writes.release()
    await asyncio.wait(tasks.values())

    assert [name for name, task in tasks.items() if task.cancelled()] == list(cancelled)
    assert await pointers(journals, topic, "abcd") == [None if name in cancelled else 1 for name in "abcd"]


async def test_request_goes_on_when_one_of_its_callers_is_cancelled(writes):
    first, second, third = [await writes.start(name) for name in "abc"]
    writes.release(1)
    await first
    await async_wait_until(lambda: len(writes.requests) == 2)
    second.cancel()
    await asyncio.wait([second])
    writes.release()

    assert (await third).seq_nr == 1
    assert writes.requests == [["a"], ["b", "c"]]


async def test_request_with_an_unknown_outcome_is_not_sent_again(writes):
    tasks = [await writes.start(name) for name in "abc"]
    writes.error = OutcomeUnknownError("the response was lost")
    writes.release()

    assert await asyncio.gather(*tasks, return_exceptions=True) == [writes.error] * 3
    assert writes.requests == [["a"], ["b", "c"]]


async def test_barrier_never_joins_a_request_that_was_sent_before_it_began(journals, journal, topic):
    await journal.append([1])
    client, log, partition = journals.parts.client, journals.parts.log, TopicPartition(topic, 0)
    ends = []

    async def append_and_ask():
        await journal.append([2])
        ends.append(await log.end(partition))

    async def ask_twice():
        after_next_call(client, "list_offsets", append_and_ask)
        ends.extend(await asyncio.gather(log.end(partition), log.end(partition)))

    after_next_call(client, "list_offsets", ask_twice)
    ends.append(await log.end(partition))

    assert ends == [2, 1, 1, 1]
