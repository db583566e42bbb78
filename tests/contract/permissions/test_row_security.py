"""Under row-level security, a PostgreSQL store gives the right result or an error that names it."""

from datetime import date, timedelta
from functools import partial
from types import SimpleNamespace

import pytest

from exactlog.cli.main import main
from exactlog.core.journal.keys import JournalKey
from exactlog.journal import Journals
from exactlog.journal.stores.postgres_format import TABLES
from exactlog.journal.stores.store_url import journal_store
from exactlog.sql.errors import StoreAccessError
from exactlog.testing import Broker
from tests.security.least_privilege import new_name
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer

APPEND_ONLY = ("FOR SELECT USING (true)", "FOR INSERT WITH CHECK (true)", "FOR UPDATE USING (true)")
rejected = partial(pytest.raises, StoreAccessError, match="row-level security")


@pytest.fixture
def shop(postgresql):
    """A store with the journals ann and ben, and a role that has every privilege on it."""

    def secure(*policies, tables=TABLES):
        for table in tables:
            for policy in policies:
                execute(f"CREATE POLICY {new_name()} ON exactlog.{table} {policy}")
            execute(f"ALTER TABLE exactlog.{table} ENABLE ROW LEVEL SECURITY")

    def stored_ids():
        return [key_id for (key_id,) in execute("SELECT id FROM exactlog.journal ORDER BY id")]

    name = new_name()
    owner = postgresql.create_database(name)
    execute = partial(postgresql.execute, url=owner)
    with Broker() as broker:
        with Journals.open_sync(broker.bootstrap_servers, store=owner, replicate=["accounts"]) as journals:
            for key_id in ("ann", "ben"):
                journals["accounts", key_id].append([1], expire_after=timedelta(days=2))
            wait_until(lambda: execute('SELECT 1 FROM exactlog.pointer2 WHERE "offset" >= 1'))
        execute(f"CREATE ROLE {name} LOGIN PASSWORD 'secret'")
        execute(f"GRANT USAGE ON SCHEMA exactlog TO {name}; GRANT ALL ON ALL TABLES IN SCHEMA exactlog TO {name}")
        url = postgresql.url(name, user=name, password="secret")
        journals = partial(Journals.open_sync, broker.bootstrap_servers, store=url)
        yield SimpleNamespace(broker=broker, url=url, journals=journals, secure=secure, stored_ids=stored_ids)
    postgresql.execute(f"DROP DATABASE {name} WITH (FORCE)")


def events(journals, key_id):
    return [record.event for record in journals["accounts", key_id].read()]


@pytest.mark.parametrize("policies", [(), ("TO admin USING (true)",), ("AS RESTRICTIVE USING (true)",)])
def test_table_that_the_role_has_no_policy_to_read_is_rejected(shop, policies):
    shop.secure(*policies, tables=["metajournal"])

    with rejected(), shop.journals() as journals:
        events(journals, "ann")


async def test_open_store_notices_that_a_table_was_secured(shop, monkeypatch):
    monkeypatch.setattr("exactlog.journal.stores.postgres_connection.POLICY_CHECK_S", 0)
    async with journal_store(shop.url) as store:
        shop.secure(tables=["metajournal"])
        with rejected():
            await store.head(JournalKey("accounts", "ann"))


def test_policy_by_topic_works_and_warns_once_for_each_table(shop, caplog):
    shop.secure("USING (topic ~ '^accounts?$')", tables=["journal", "metajournal"])

    with shop.journals(replicate=["accounts"]) as journals:
        journals["accounts", "ben"].erase(allow_remnants=True)
        assert events(journals, "ann") == [1]

    assert shop.stored_ids() == ["ann"]
    assert sum("row-level security" in each for each in caplog.messages) == 2


def test_append_only_store_works_without_a_warning_and_its_deletions_change_nothing(shop, caplog):
    shop.secure(*APPEND_ONLY)

    with shop.journals(replicate=["accounts"]) as journals:
        for erase in (
            journals["accounts", "ann"].erase,
            partial(journals["accounts", "ann"].erase, to=1),
            partial(journals.purge_expired, today=date(2999, 1, 1), erase=True),
        ):
            with rejected():
                erase(allow_remnants=True)
        journals["accounts", "ann"].append([2])
        wait_until(lambda: shop.stored_ids() == ["ann", "ann", "ben"])
        assert "row-level security" not in caplog.text
        retire = ["journal", "retire", "accounts", "--store", shop.url, "--yes"]
        assert main(["-b", shop.broker.bootstrap_servers, *retire]) != 0

        assert events(journals, "ann") == [1, 2]


async def test_statement_that_would_skip_one_of_its_rows_fails(shop):
    shop.secure(APPEND_ONLY[0], "FOR DELETE USING (id = 'ann')", tables=["metajournal"])
    async with journal_store(shop.url) as store:
        await store.put_setting("key", "old")
        shop.secure(APPEND_ONLY[0], tables=["setting"])

        with rejected():
            await store.drop_topic("accounts")
        with rejected():
            await store.swap_setting("key", old="old", new="new")

        assert [each async for each in store.ids("accounts")] == ["ann", "ben"]
