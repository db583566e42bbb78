"""The edge cases of `Journals.copy`. tests/property/test_journal_copy.py has the general one."""

import pytest

from exactlog.core.model.errors import KafkaError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.journal import JournalInputError, Journals, Repartitioned, Retriable
from tests.support.waiting import async_wait_until


async def test_new_topic_rejects_added_partitions_and_a_grown_one_can_be_copied(journals, log_url):
    client = journals.parts.client
    for number in range(10):
        for event in "ab":
            await journals["grown", str(number)].append([event])
    with pytest.raises(KafkaError, match="exactlog journal copy"):
        await client.create_partitions("grown", 4)
    await client.alter_topic_configs("grown", {"partitions.fixed": None})
    await client.create_partitions("grown", 4)
    async with Journals.open(log_url) as later:
        with pytest.raises(Repartitioned):
            await later["grown", "0"].pointer()
        await later.copy("grown", "repaired")
        assert [await later["repaired", str(number)].pointer() for number in range(10)] == [2] * 10


async def test_copy_rejects_a_target_with_records_and_a_source_with_a_writer(journals, journal, topic):
    await journal.append([1])
    with pytest.raises(JournalInputError):
        await journals.copy(topic, topic)
    producer = journals.parts.client.transactional_producer("writer")
    await producer.init()
    await producer.begin()
    await producer.produce(topic, [NewRecord(b"")])
    with pytest.raises(Retriable):
        await journals.copy(topic, "unwritten")
    assert not await journals.parts.topics.exists("unwritten")


async def test_incarnation_at_the_source_position_does_not_get_the_copied_snapshot(journals, journal, topic):
    for mark in "ab":
        await journal.mark(mark)
    original = await journal.append([1])
    await journal.snapshot(1)
    async with Journals.open("memory:") as new:
        await journals.copy(topic, topic, to=new)
        await new[journal.key].purge()
        assert await new[journal.key].append([2]) == original
        assert await new[journal.key].latest_snapshot() is None


async def test_partial_erasure_of_a_copy_covers_its_earlier_incarnation(journals, journal, topic):
    for event in "ab":
        await journal.append([event])
    await journal.purge(expect=2)
    for event in "cd":
        await journal.append([event])
    await journals.copy(topic, "erased")
    copied = journals["erased", journal.key.id]
    assert await copied.erase(to=1) == 3
    assert [record.event async for record in copied.read()] == ["d"]


async def test_copy_keeps_appends_near_the_size_limit(journals, journal, topic):
    events = [bytes(400_000), bytes(1_040_000)]
    for event in events:
        await journal.append([event])
    await journals.copy(topic, "large")
    assert [record.event async for record in journals["large", journal.key.id].read()] == events


async def test_erasure_in_a_copy_reports_a_source_that_exists_and_cleans_up_a_deleted_one(tmp_path, caplog):
    def stored():
        return b"".join(path.read_bytes() for path in tmp_path.glob("store.db*"))

    store = f"sqlite:///{tmp_path}/store.db"
    async with Journals.open("memory:", store=store, replicate=["first", "third"]) as journals:
        for name in ("ann", "ben"):
            await journals["first", name].append([f"{name}@example.org"])
            await journals["first", name].snapshot(f"state of {name}")
        await async_wait_until(lambda: journals.parts.store.head(journals["first", "ben"].key))
        await journals.copy("first", "second", partitions=2)
        await journals.copy("second", "third", partitions=3)

        await journals["third", "ann"].erase()
        assert "copied from first" in caplog.text
        assert [record.event async for record in journals["first", "ann"].read()] == ["ann@example.org"]

        for source in ("first", "second"):
            await journals.parts.client.delete_topic(source)
        caplog.clear()
        await journals["third", "ann"].erase()
        assert "copied from" not in caplog.text
        assert b"ann@example.org" not in stored()
        assert b"state of ann" not in stored()
        assert (await journals["third", "ben"].latest_snapshot()).state == "state of ben"
