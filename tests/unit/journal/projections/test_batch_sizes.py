"""A projection holds a bounded number of decoded events, whatever their size and however many partitions have them."""

import time

import pytest

from exactlog.client.wire.partitioner import partition_of_key
from exactlog.journal.projections.partition_feed import _BYTES_MAX, _LARGE_FEEDS_MAX, _RECORDS_MAX, PartitionFeed
from tests.unit.journal.test_sizes import around, produce_appends

pytestmark = pytest.mark.slow


@around(_RECORDS_MAX, _BYTES_MAX)
async def test_backlog_is_decoded_in_parts(journals, topic, monkeypatch, *, count, size, fill):
    async def recording(feed):
        await decode(feed)
        held.append(len(feed.steps))

    held, handled, decode = [], [], PartitionFeed.fill
    monkeypatch.setattr(PartitionFeed, "fill", recording)
    await produce_appends(journals, topic, [(name, 1) for name in range(count)], size)

    await journals.projection(topic, topic, lambda event, _: handled.append(int(event.key_id))).run(follow=False)

    assert handled == list(range(count))
    assert len(held) == fill
    assert max(held) <= count // fill + 1


async def test_only_a_few_partitions_keep_a_response_or_many_steps(journals, topic, monkeypatch):
    async def recording(feed):
        await decode(feed)
        feeds.add(feed)
        reading.append(sum(bool(each._records) for each in feeds))
        large.append(sum(len(each.steps) > _RECORDS_MAX // 2 for each in feeds))

    def handle(event, _):
        handled.setdefault(event.key_id, []).append(event.record.seq_nr)
        if event.record.seq_nr == 1:
            time.sleep(0.25)  # this ends the batch, so its other steps stay

    partitions, seq_nrs = _LARGE_FEEDS_MAX + 3, list(range(1, _RECORDS_MAX + 100))
    feeds, reading, large, handled, decode = set(), [], [], {}, PartitionFeed.fill
    monkeypatch.setattr(PartitionFeed, "fill", recording)
    topic = f"{topic}-wide"
    await journals.parts.client.create_topic(topic, partitions=partitions, config={"retention.ms": "-1"})
    names = {partition_of_key(str(each).encode(), partition_count=partitions): str(each) for each in range(1_000)}
    for name in names.values():
        await produce_appends(journals, topic, [(name, seq_nr) for seq_nr in seq_nrs], 1)

    await journals.projection(topic, topic, handle).run(follow=False)

    assert handled == dict.fromkeys(names.values(), seq_nrs)
    assert (max(reading), max(large)) == (_LARGE_FEEDS_MAX, _LARGE_FEEDS_MAX)
