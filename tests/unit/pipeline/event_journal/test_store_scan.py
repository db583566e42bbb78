"""Key ranges divide a store's journals among tasks. A store that tasks cannot open is rejected beforehand."""

from datetime import date

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.segments import SEGMENTS
from exactlog.core.model.errors import ConfigError, NotFoundError
from exactlog.journal.stores.errors import StoreUrlError
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.pipeline.event_journal.store_scan import KeyRange, key_ranges_of, open_key_range, reachable_url
from exactlog.testing.journal_store_contract.action_script import ActionScript, apply
from tests.support.missing_packages import skip_without

TOPIC = "flights"
IDS = [f"Flight-{number}" for number in range(60)] + ["", "İ", "polygenelubricants", "\U0001f6e9"]
SECOND = ExpireAfter(1_000_000_000)
LATER = date(2100, 1, 1)


@given(st.integers(1, 12_000))
def test_key_ranges_cover_each_segment_once(count):
    shares = key_ranges_of(count)

    assert len(shares) == min(count, SEGMENTS)
    segments = [segment for share in shares for segment in share.segments()]
    assert sorted(segments) == list(range(SEGMENTS))


@pytest.fixture
async def url(tmp_path):
    async with SqliteJournalStore(tmp_path / "journals.db") as store:
        for offset, key_id in enumerate(IDS):
            expire_after = SECOND if offset % 2 else None
            script = ActionScript(JournalKey(TOPIC, key_id), offset=offset)
            await apply(store, script.append(1, expire_after=expire_after))
    return reachable_url(f"sqlite:{tmp_path / 'journals.db'}", master="local[2]")


@pytest.mark.sample(2)
@pytest.mark.parametrize("count", [1, 2, 7, 500])
async def test_each_journal_and_due_journal_is_in_one_key_range(url, count):
    ids, due = [], []
    for share in key_ranges_of(count):
        async with open_key_range(url, share) as store:
            ids += [key_id async for key_id in store.ids(TOPIC)]
            due += [found.key.id async for found in store.due(TOPIC, through=LATER)]

    assert sorted(ids) == sorted(IDS)
    assert sorted(due) == sorted(IDS[1::2])


async def test_key_range_can_look_up_any_journal(url):
    async with open_key_range(url, KeyRange(0, 500)) as store:
        for key_id in IDS:
            assert (await store.head(JournalKey(TOPIC, key_id))).seq_nr == 1


def test_sqlite_url_is_made_absolute(url, tmp_path, monkeypatch):
    absolute = f"sqlite:{tmp_path / 'journals.db'}"
    monkeypatch.chdir(tmp_path)

    for given_url in ("sqlite:journals.db", "sqlite:///journals.db", f"sqlite:///{tmp_path}/journals.db", absolute):
        assert reachable_url(given_url, master="local[*]") == absolute


@pytest.mark.parametrize("url", ["memory:", "file:journals.db", "sqlite:", "cassandra://", "nonsense"])
def test_url_that_tasks_cannot_open_is_rejected(url):
    with pytest.raises(StoreUrlError):
        reachable_url(url, master="local")


def test_sqlite_store_is_rejected_on_a_cluster(url):
    with pytest.raises(ConfigError, match="spark://host:7077"):
        reachable_url(url, master="spark://host:7077")


def test_cassandra_store_is_accepted_on_a_cluster():
    skip_without("cassandra")
    cassandra = "cassandra://host/keyspace"
    assert reachable_url(cassandra, master="spark://host:7077") == cassandra


def test_missing_file_is_not_created(tmp_path):
    with pytest.raises(NotFoundError, match=r"nosuch\.db"):
        reachable_url(f"sqlite:{tmp_path}/nosuch.db", master="local")

    told = reachable_url(f"sqlite:{tmp_path}/nosuch.db", master="local", must_exist=False)
    assert told == f"sqlite:{tmp_path}/nosuch.db"
    assert list(tmp_path.iterdir()) == []
