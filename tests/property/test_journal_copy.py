"""A copy of a journal topic reads like its source, whatever the history and the partition counts."""

import json

import pytest

from exactlog.core.model.ids import TopicPartition
from exactlog.journal import HeadLost, Journals
from exactlog.testing import Broker
from tests.support.archives import ARCHIVES, released_archives, unpack
from tests.support.journal_histories import content_of, write_history
from tests.unit.journal.replicating import pointer_at, replicating


async def replicate(url, journals, topic, partitions):
    """Fill the store, and return the end of each partition that has records."""
    ends = {}
    async with replicating(url, journals.parts.store, topic):
        for number in range(partitions):
            if end := await journals.parts.log.end(TopicPartition(topic, number)):
                await pointer_at(journals.parts.store, topic, end - 1, partition=number)
                ends[TopicPartition(topic, number)] = end
    return ends


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("is_trimmed", [False, True])
async def test_copy_reads_and_continues_like_its_source(seed, is_trimmed):
    before, after = [(1, 3), (3, 1), (2, 5), (4, 3)][seed % 4]
    with Broker(config={"in.memory": True, "num.partitions": before}) as broker:
        url = f"kafka://{broker.bootstrap_servers}"
        async with Journals.open(url, store="memory:") as journals:
            await write_history(journals, "old", seed)
            ends = await replicate(url, journals, "old", before)
            await write_history(journals, "old", seed + 100, steps=15)
            expected = await content_of(journals, "old")
            if is_trimmed:
                await journals.parts.client.delete_records(ends)
                async with Journals.open(url) as without_store:
                    with pytest.raises(HeadLost):
                        await without_store.copy("old", "new")

            await journals.copy("old", "new", partitions=after)
            assert await content_of(journals, "new") == expected
            await replicate(url, journals, "new", after)
            assert await content_of(journals, "new") == expected

            continued = []
            for topic in ("old", "new"):
                await write_history(journals, topic, seed + 200, steps=15)
                continued.append(await content_of(journals, topic, without=("partition", "offset", "timestamp")))
            assert continued[0] == continued[1]


@pytest.mark.parametrize("name", ["journal_1.tar.gz", "journal_2.tar.gz", *released_archives("journal")])
async def test_stored_topic_is_read_and_copied_to_another_log(tmp_path, name):
    unpack(ARCHIVES / name, tmp_path)
    expected = json.loads((tmp_path / "content.json").read_text())
    async with (
        Journals.open(f"embedded:{tmp_path}/log", store=f"sqlite:///{tmp_path}/store.db") as old,
        Journals.open("memory:") as new,
    ):
        await old.copy("accounts", "accounts", partitions=3, to=new)
        assert await content_of(old, "accounts") == await content_of(new, "accounts") == expected
