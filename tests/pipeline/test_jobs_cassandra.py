"""Maintenance jobs on an Apache Cassandra store. Each task queries its own segments, and together they cover all."""

import asyncio
import itertools
from datetime import UTC, datetime, timedelta

import pytest

from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.keys import JournalKey
from exactlog.core.model.errors import NotFoundError
from exactlog.journal.stores.cassandra_location import CassandraLocation
from exactlog.journal.stores.cassandra_session import CassandraSession
from exactlog.journal.stores.cassandra_store import CassandraJournalStore
from exactlog.journal.stores.errors import NewerSchemaError
from exactlog.journal.stores.store_url import cassandra_place, journal_store
from exactlog.pipeline.event_journal.export import export_journals
from exactlog.pipeline.event_journal.purge import purge_expired
from exactlog.pipeline.event_journal.store_scan import key_ranges_of, open_key_range
from exactlog.pipeline.event_journal.verify import verify_store
from exactlog.testing import Broker
from exactlog.testing.journal_store_contract.action_script import ActionScript, apply
from tests.support.journal_zones import Zone, check_two_zones, create_topic
from tests.support.replicated_store import replicate, write_journals

pytestmark = [pytest.mark.peer, pytest.mark.slow]

TOPIC = "flights"
SOON = datetime.now(UTC).date() + timedelta(days=2)
OVER = {f"over-{number}" for number in range(12)}
KEPT = {"long", "ever"}
keyspaces = (f"maintenance_{number}" for number in itertools.count(1))


@pytest.fixture
def new_store(apache_cassandra):
    return lambda: f"cassandra://127.0.0.1:{apache_cassandra.port}/{next(keyspaces)}"


@pytest.fixture
def store(new_store):
    return new_store()


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic(TOPIC, partitions=3)
        yield running


@pytest.fixture
def filled(broker, store):
    async def write(journals):
        for key_id in sorted(OVER):
            await journals[TOPIC, key_id].append(["x", b"y"], expire_after="1 minute")
        await journals[TOPIC, "long"].append(["x"], expire_after="30 days")
        await journals[TOPIC, "ever"].append(["x"])

    write_journals(broker, store, write)
    replicate(broker, store, TOPIC)


@pytest.fixture
def purge(spark, broker, store):
    given = {"store": store, "bootstrap": broker.bootstrap_servers, "through": SOON, "share_count": 4}
    return lambda **more: purge_expired(spark, **given | more)


def ids_in(url):
    async def read():
        async with journal_store(url) as store:
            return {key_id async for key_id in store.ids(TOPIC)}

    return asyncio.run(read())


def test_purge_removes_due_journals_unless_an_append_comes_first(purge, filled, spark, broker, store):
    assert purge(dry_run=True).due == 12
    assert ids_in(store) == OVER | KEPT

    async def extend(journals):
        await journals[TOPIC, "over-3"].append(["z"], expire_after="30 days")

    write_journals(broker, store, extend)
    told = []
    first = purge(progress=told.append, is_stopping=lambda: len(told) >= 1)
    second = purge()
    replicate(broker, store, TOPIC)

    assert (first.is_stopped, first.shares) == (True, 2)
    assert second.purges == 12
    assert ids_in(store) == {*KEPT, "over-3"}
    assert purge().due == 0
    report = verify_store(spark, store=store, bootstrap=broker.bootstrap_servers)
    assert (report.journals, report.equal, report.damage) == (3, 3, 0)


def test_purge_in_two_zones_removes_only_expired_journals(spark, new_store):
    with Broker() as broker:
        create_topic(broker)
        check_two_zones(broker, *(Zone(spark, broker, store=new_store()) for _ in range(2)))


def test_export_is_complete_and_verify_finds_a_deleted_row(filled, spark, broker, store, tmp_path):
    assert verify_store(spark, store=store, bootstrap=broker.bootstrap_servers).equal == 14
    exported = export_journals(spark, store=store, target=tmp_path / "t", share_count=4)
    assert exported.rows == 26

    async def damage():
        place = cassandra_place(store)
        session = await CassandraSession.connect(place)
        try:
            await session.execute_once(
                f"DELETE FROM {place.keyspace}.journal "
                "WHERE id = 'over-5' AND topic = %s AND segment = 0 AND seq_nr = 2",
                (TOPIC,),
            )
        finally:
            await session.close()

    asyncio.run(damage())

    report = verify_store(spark, store=store, bootstrap=broker.bootstrap_servers)
    (finding,) = [finding for part in report.partitions for finding in part.findings]
    assert (str(finding.kind), finding.id, finding.seq_nr) == ("event-missing", "over-5", 2)


async def test_key_ranges_cover_each_journal_once_including_old_segments(apache_cassandra):
    keyspace = next(keyspaces)
    points = (("127.0.0.1", apache_cassandra.port),)
    expected = set()
    for segments in ((100, 100), (10_000, 100)):  # kafka-journal's old segment count, then its new one
        place = CassandraLocation(contact_points=points, keyspace=keyspace, segments=segments)
        async with CassandraJournalStore(place) as store:
            for number in range(40):
                key_id = f"{segments[0]}-{number}"
                await apply(store, ActionScript(JournalKey(TOPIC, key_id), offset=number).append(1))
                expected.add(key_id)

    found = []
    for share in key_ranges_of(7):
        async with open_key_range(f"cassandra://127.0.0.1:{apache_cassandra.port}/{keyspace}", share) as store:
            found += [key_id async for key_id in store.ids(TOPIC)]

    assert sorted(found) == sorted(expected)


def test_unreachable_missing_or_newer_store_is_reported(purge, filled, store):
    with pytest.raises(Retriable, match=r"cassandra://127\.0\.0\.1:1/journal"):
        purge(store="cassandra://127.0.0.1:1/journal")

    nowhere = store.replace("maintenance_", "nosuch_")
    for _ in range(2):  # the first attempt must not create the keyspace
        with pytest.raises(NotFoundError, match="cassandra://"):
            purge(store=nowhere)

    async def make_newer():
        place = cassandra_place(store)
        session = await CassandraSession.connect(place)
        try:
            await session.execute_once(
                f"INSERT INTO {place.keyspace}.setting (key, value) VALUES ('schema-version', '99')", ()
            )
        finally:
            await session.close()

    asyncio.run(make_newer())
    with pytest.raises(NewerSchemaError, match="schema version 99"):
        purge()
