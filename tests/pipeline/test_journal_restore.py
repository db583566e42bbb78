"""A store that Spark fills notices a restore that aborts a transaction whose records it has."""

import asyncio
from contextlib import closing

import pytest

from exactlog.client import TopicPartition
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.journal import Journals, StoreMismatch
from exactlog.pipeline import replicate_journals
from exactlog.testing.journal_store_contract.action_script import NOON_MS, ActionScript
from tests.contract.positions.logs import ChangingLog
from tests.support.waiting import async_wait_until

pytestmark = [pytest.mark.peer, pytest.mark.slow]

TOPIC = "orders"


def test_restore_that_loses_a_commit_marker_after_the_batch_is_noticed(spark, store, tmp_path):
    with closing(ChangingLog(tmp_path)) as log:
        log.create([TOPIC])

        async def write(client):
            """Leave the committed record at offset 0, an open one at 1, and the first one's marker at 2."""
            partition = TopicPartition(TOPIC, 0)
            first, second = (client.transactional_producer(name, timeout_ms=900_000) for name in "ab")
            async with first, second:
                for producer, key in ((first, JournalKey(TOPIC, "a")), (second, JournalKey(TOPIC, "b"))):
                    await producer.begin()
                    record = encode_action(key, ActionScript(key).append(1).action, timestamp_ms=NOON_MS)
                    await producer.produce(TOPIC, [record], partition=0)
                restore = log.back_up()
                await first.commit()
                await async_wait_until(
                    lambda: client.describe_histories([partition]),
                    accept=lambda found: found[partition].end_offset == 3,
                )
                report = await asyncio.to_thread(
                    replicate_journals,
                    spark,
                    store=store,
                    bootstrap=log.broker.bootstrap_servers,
                    checkpoint=tmp_path / "checkpoint",
                )
                assert report.pointers == {"orders/0": 0}
                await second.abort()
            return restore

        log.run(write)()

        with Journals.open_sync(log.url, store=store) as journals, pytest.raises(StoreMismatch):
            journals[TOPIC, "a"].pointer()
