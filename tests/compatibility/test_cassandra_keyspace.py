"""A Cassandra keyspace that `write_cassandra_fixture.py` wrote in an earlier release is complete and accepts writes."""

from pathlib import Path

import pytest
from cassandra.cluster import Cluster

from exactlog.journal import Journals, StoreMismatch
from exactlog.journal.stores.store_url import journal_store
from tests.support.archives import ARCHIVES, unpack
from tests.unit.journal.replicating import pointer_at

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.xdist_group("cassandra")]

FIXTURES = Path(__file__).parent


@pytest.fixture
def store_url(apache_cassandra):
    with Cluster(port=apache_cassandra.port) as cluster:
        session = cluster.connect()
        for statement in (FIXTURES / "format_1.cql").read_text().splitlines():
            session.execute(statement, timeout=120)
    return f"cassandra://127.0.0.1:{apache_cassandra.port}/released"


@pytest.fixture
def log_url(tmp_path):
    unpack(ARCHIVES / "format_1.tar.gz", tmp_path)
    return f"embedded:{tmp_path / 'events' / 'log'}"


async def stored_events(journals):
    return {
        key: [record.event async for record in journals["orders", key].read_replicated()]
        for key in ("order-7", "trimmed", "purged")
    }


async def test_released_keyspace_is_read_continued_and_bound_to_its_log(store_url, log_url):
    async with journal_store(store_url) as store:
        async with Journals.open(log_url, store=store) as journals:
            assert await stored_events(journals) == {
                "order-7": [{"placed": 3}, {"paid": True}],
                "trimmed": [{"n": 2}],
                "purged": [],
            }
            snapshot = await journals["orders", "trimmed"].latest_snapshot()
            assert (snapshot.seq_nr, snapshot.state) == (2, {"sum": 3})

        async with Journals.open(log_url, store=store, replicate=("orders",)) as journals:
            await journals["orders", "trimmed"].snapshot({"sum": 4}, seq_nr=2)
            assert (await journals["orders", "trimmed"].latest_snapshot()).state == {"sum": 4}
            await journals["orders", "trimmed"].purge()
            await journals["orders", "purged"].append([{"n": 9}])
            last = await journals["orders", "order-7"].append([{"shipped": True}], 2)
            await pointer_at(store, "orders", last.offset)
            assert await stored_events(journals) == {
                "order-7": [{"placed": 3}, {"paid": True}, {"shipped": True}],
                "trimmed": [],
                "purged": [{"n": 9}],
            }

        async with Journals.open("memory:", store=store) as journals:
            await journals.parts.client.create_topic("orders", partitions=1)
            with pytest.raises(StoreMismatch, match=await store.setting("exactlog-topic-id:orders")):
                await journals["orders", "order-7"].pointer()
