"""A projection holds a bounded number of decoded events, whatever their size."""

import pytest

from exactlog.journal.projections.partition_feed import _BYTES_MAX, _RECORDS_MAX, PartitionFeed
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
