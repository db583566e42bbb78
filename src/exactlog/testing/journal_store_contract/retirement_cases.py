"""Contract tests for `RetiringStore`, which is optional."""

import pytest

from exactlog.core.journal.keys import JournalKey
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.store_positions import StorePositions, record_applied_end, record_snapshot_end
from exactlog.journal.store_ports import RetiringStore
from exactlog.testing.journal_store_contract.action_script import ActionScript, apply
from exactlog.testing.journal_store_contract.opened_store import Opened, OpenedStore
from exactlog.testing.journal_store_contract.snapshot_cases import LIFE, snapshot


class RetirementCases(Opened):
    """Dropping a topic."""

    async def test_dropped_topic_leaves_nothing_and_its_name_can_be_reused(
        self, opened: OpenedStore, key: JournalKey
    ) -> None:
        store = opened.store
        if not isinstance(store, RetiringStore):
            pytest.skip("the store cannot drop a topic")
        other = JournalKey(f"{key.topic}-v2", key.id)
        await _fill(opened, key)
        await _fill(opened, other)
        positions = await StorePositions.read(store, other.topic)

        await store.drop_topic(key.topic)

        assert await _contents(opened, key) == (False, 0, False, False)
        assert (await StorePositions.read(store, key.topic, partition_count=1)).of(0).offset == 0
        assert await _contents(opened, other) == (True, 2, True, True)
        assert await StorePositions.read(store, other.topic) == positions
        await _fill(opened, key)
        assert await _contents(opened, key) == (True, 2, True, True)


async def _fill(opened: OpenedStore, key: JournalKey) -> None:
    store = opened.store
    await apply(store, ActionScript(key).append(1, 2))
    await store.save_snapshot(key, snapshot(2))
    await record_applied_end(store, TopicPartition(key.topic, 0), 9)
    await record_snapshot_end(store, TopicPartition(key.topic, 0), 9)
    await store.topic(key.topic).partition(0).create_pointer(8, now_ms=0)


async def _contents(opened: OpenedStore, key: JournalKey) -> tuple[bool, int, bool, bool]:
    return (
        await opened.store.head(key) is not None,
        len(await opened.stored_events(key)),
        await opened.store.latest_snapshot(key, record_id=LIFE) is not None,
        key.topic in await opened.store.topics(),
    )
